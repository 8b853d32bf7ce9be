package amconfig

import (
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"maps"
	"math/big"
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

func TestRoleNeedsTheRealSecurityTokenService(t *testing.T) {
	role := func(region, more string) string {
		return withReceiver("sns_configs: [{topic_arn: a, sigv4: {access_key: a, secret_key: b, role_arn: c, region: " +
			region + "}, " + more + "}]")
	}
	for _, region := range []string{"''", "eu-west-1", "us-gov-east-1", "eusc-de-east-1"} {
		mustParse(t, role(region, ""))
		mustParse(t, role(region, "http_config: {}"))
	}
	for _, text := range []string{
		role("lb.us-east-1.elb", ""), role("s3-website-us-east-1", ""),
		role("eu-west-1", "http_config: {tls_config: {insecure_skip_verify: true}}"),
		role("eu-west-1", "") + "\nglobal: {http_config: {http_headers: {Accept: {values: [application/json]}}}}",
	} {
		require.Contains(t, rejection(t, text), "role_arn requires")
	}
}

func TestHugeCertificateKeyIsRejected(t *testing.T) {
	ca := func(bits uint) string {
		template := &x509.Certificate{SerialNumber: big.NewInt(1)}
		der, err := x509.CreateCertificate(nil, template, template,
			&rsa.PublicKey{N: new(big.Int).Lsh(big.NewInt(1), bits-1), E: 3},
			ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)))
		require.NoError(t, err)
		return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	}
	for _, format := range []string{
		"webhook_configs: [{url: 'http://a', http_config: {tls_config: {<<: {ca: %q}}}}]",
		"webhook_configs: [{url: 'http://a', http_config: " +
			"{oauth2: {client_id: a, token_url: b, tls_config: {ca: %q}}}}]",
		"labels: {}\nglobal: {smtp_tls_config: {ca: %q}}",
	} {
		mustParse(t, withReceiver(fmt.Sprintf(format, ca(8192))))
		require.Contains(t, rejection(t, withReceiver(fmt.Sprintf(format, ca(2048)+ca(8193)))), "8192 bits")
	}
}

func TestLongReceiverLabelIsRejected(t *testing.T) {
	require.Contains(t, rejection(t, withReceiver("labels: {a: "+strings.Repeat("a", 4097)+"}")), "4096 bytes")
}
