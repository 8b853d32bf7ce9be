package notify

import (
	"encoding/json"
	"flag"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestValidate(t *testing.T) {
	for _, tt := range []struct{ name, value, wantErr string }{
		{"ruler.alertmanager-urls", "http://a:9093,https://b", ""},
		{
			"ruler.alertmanager-urls", "a:9093",
			"alertmanager_urls has the invalid value <secret>: URL 1 of 1 must start with http",
		},
		{"ruler.notification-timeout", "0s", "notification_timeout is 0s; must be a positive duration"},
		{"ruler.external-url", "metrics.example.net", `external_url is "metrics.example.net"; must be an absolute URL`},
		{"ruler.generator-url", "https://g/explore?left={expr_json}&orgId={tenant}", ""},
		{"ruler.generator-url", "/explore?{expr}", "generator_url is"},
	} {
		var c Config
		f := flag.NewFlagSet("", flag.ContinueOnError)
		c.RegisterFlags(f)
		require.NoError(t, c.Validate())
		require.NoError(t, f.Set(tt.name, tt.value))
		if tt.wantErr == "" {
			require.NoError(t, c.Validate())
		} else {
			require.ErrorContains(t, c.Validate(), tt.wantErr)
		}
	}
}

func TestGeneratorURL(t *testing.T) {
	const expr = `sum(rate(x{a="b&c"}[5m])) > 1`
	u, err := url.Parse(expandURL("http://d"+queryPagePath, expr, "team a"))
	require.NoError(t, err)
	require.Equal(t, url.Values{"g0.expr": {expr}, "tenant": {"team a"}}, u.Query())

	u, err = url.Parse(
		expandURL(`https://g/explore?panes=%7B%22a%22:%7B%22queries%22:%5B%7B%22expr%22:%22{expr_json}%22%7D%5D%7D%7D`,
			expr, "a"))
	require.NoError(t, err)
	var panes map[string]struct{ Queries []struct{ Expr string } }
	require.NoError(t, json.Unmarshal([]byte(u.Query().Get("panes")), &panes))
	require.Equal(t, expr, panes["a"].Queries[0].Expr)

	n := &Notifier{
		cfg:        Config{ExternalURL: "http://d/", GeneratorURL: "https://g/explore?{expr}"},
		defaultURL: func() string { return "" },
	}
	require.Equal(t, "https://g/explore?up", n.generatorURL("up", "a"))
	require.Equal(t, "http://d/alerts?tenant=a", n.generatorURL("", "a"),
		"an alert without an expression links to the Alerts page")
}

func TestClientFile(t *testing.T) {
	var c Config
	c.RegisterFlags(flag.NewFlagSet("", flag.ContinueOnError))
	c.ClientFile = filepath.Join(t.TempDir(), "client.yml")
	create := func(text string) (*Notifier, error) {
		require.NoError(t, os.WriteFile(c.ClientFile, []byte(text), 0o600))
		return New(c, nil, nil, nil, slog.New(slog.DiscardHandler), nil)
	}
	n, err := create("http_headers: {x-scope-orgid: {values: [all]}}\nproxy_url: http://proxy:3128\n")
	require.NoError(t, err)
	require.True(t, n.customTenantHeader)
	require.True(t, n.proxied)
	_, err = create("basic_auth: {user: x}\n")
	require.ErrorContains(t, err, "field user not found")
	_, err = create("tls_config: {ca_file: away.pem}\n")
	require.ErrorContains(t, err, "away.pem")
}
