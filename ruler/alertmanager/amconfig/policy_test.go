package amconfig

import (
	"fmt"
	"maps"
	"net/url"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/alertmanager/config"
	"github.com/stretchr/testify/require"
)

func TestEveryUpstreamFieldIsReviewed(t *testing.T) {
	found := map[string]bool{}
	var visit func(reflect.Type)
	visit = func(typ reflect.Type) {
		switch typ.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Map:
			visit(typ.Elem())
		case reflect.Struct:
			for field := range typ.Fields() {
				key := yamlName(field)
				line := fmt.Sprintf("%s.%s %s", typ, field.Name, key)
				rejected := forbidden(key) != "" || key == "event_recorder"
				if rejected {
					line += " REJECTED"
				}
				if line = strings.TrimSpace(line); found[line] || !field.IsExported() {
					continue
				}
				found[line] = true
				if !rejected && key != "tracing" && field.Type != reflect.TypeFor[*url.URL]() {
					visit(field.Type)
				}
			}
		}
	}
	visit(reflect.TypeFor[config.Config]())

	reviewed, err := os.ReadFile("testdata/fields.txt")
	require.NoError(t, err)
	require.Equal(t, strings.Split(strings.TrimSpace(string(reviewed)), "\n"), slices.Sorted(maps.Keys(found)),
		"check whether each new field reads files, opens connections, compiles patterns or holds a secret; "+
			"then update forbidden, fields.go and testdata/fields.txt")
}

func TestTenantCannotUseTheServer(t *testing.T) {
	client := func(s string) string { return "webhook_configs: [{url: 'http://a', http_config: {" + s + "}}]" }
	sns := func(s string) string { return "sns_configs: [{topic_arn: a, " + s + "}]" }
	oauth := func(s string) string { return client("oauth2: {client_id: a, token_url: b, " + s + "}") }
	for want, settings := range map[string]string{
		"password_file is not":          client("basic_auth: {password_file: /f}"),
		"password_ref is not":           client("basic_auth: {password_ref: f}"),
		"credentials_file is not":       client("bearer_token_file: /f"),
		"X.files is not":                client("http_headers: {X: {files: [/f]}}"),
		"ca_file is not":                client("tls_config: {<<: {ca_file: /f}}"),
		"proxy_from_environment is not": client("proxy_from_environment: true"),
		"http_config.proxy_url is not":  client("proxy_url: 'http://127.0.0.1:3128'"),
		"oauth2.proxy_url is not":       oauth("proxy_url: 'socks5://a'"),
		"client_secret_file is not":     oauth("client_secret_file: /f"),
		"7000 bytes":                    oauth("client_certificate_key: " + strings.Repeat("a", 7001)),
		"api_key_file is not":           "opsgenie_configs: [{api_key_file: /f}]",
		"url_file is not":               "webhook_configs: [{url_file: /f}]",
		"smtp_auth_password_file is":    "labels: {}\nglobal: {smtp_auth_password_file: /f}",
		"event_recorder: ":              "labels: {}\nevent_recorder: {file_outputs: [{path: /f}]}",
		"requires sigv4.access_key":     sns("sigv4: {role_arn: a}"),
		"profile is not":                sns("sigv4: {access_key: a, secret_key: b, profile: c}"),
		"use_aws_http_client is not":    sns("sigv4: {access_key: a, secret_key: b}, use_aws_http_client: true"),
	} {
		t.Run(want, func(t *testing.T) { require.Regexp(t, `^line \d+: .*`+want, rejection(t, withReceiver(settings))) })
	}
	mustParse(t, withReceiver("pagerduty_configs: [{routing_key: a, details: {log_file: b, proxy: [null]}}]"))
}
