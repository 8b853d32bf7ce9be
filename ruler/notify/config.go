package notify

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/prometheus/common/config"

	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/internal/settings/secret"
)

// Config holds the settings for sending alerts to Alertmanagers. RegisterFlags documents each
// setting.
type Config struct {
	URLs         secret.URLs   `yaml:"alertmanager_urls"`
	ClientFile   string        `yaml:"alertmanager_client_file"`
	Timeout      time.Duration `yaml:"notification_timeout"`
	TenantLabel  string        `yaml:"alertmanager_tenant_label"`
	ExternalURL  string        `yaml:"external_url"`
	GeneratorURL string        `yaml:"generator_url"`

	// UnlabeledTenant is a tenant whose alerts do not get TenantLabel, or "". It is not a setting.
	UnlabeledTenant string `yaml:"-"`
}

// RegisterFlags registers the notifier's flags with f and sets their defaults. The flag names have
// the prefix "ruler.".
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.Var(&c.URLs, "ruler.alertmanager-urls",
		"Comma-separated Alertmanager URLs, such as http://alertmanager:9093. Alerts are sent to every IP address of "+
			"each host. For basic authentication, put user:password@ before the host. limits.alertmanager_urls "+
			"overrides this list per tenant. If both are empty, the built-in Alertmanager receives the alerts.")
	f.StringVar(&c.ClientFile, "ruler.alertmanager-client-file", "",
		"Path of a YAML file with HTTP client settings for Alertmanagers, in the format of Prometheus' alerting "+
			"section: basic_auth, authorization, tls_config, http_headers, proxy_url. A tenant's own Alertmanager, "+
			"which is not in ruler.alertmanager_urls, gets only the proxy, CA and TLS version settings. The file is "+
			"read at startup. Files that it references are reloaded when they change.")
	duration.Var(f, &c.Timeout, "ruler.notification-timeout", 10*time.Second,
		"Timeout for a request to an Alertmanager. After a timeout, the alerts are sent again.")
	f.StringVar(&c.TenantLabel, "ruler.alertmanager-tenant-label", "",
		"Name of the label that is set to the tenant ID on every alert, so that a shared Alertmanager keeps the "+
			"alerts of tenants apart. If empty, the label is tenant, and without tokens the alerts of the default "+
			"tenant keep their labels, as in Prometheus.")
	f.StringVar(&c.ExternalURL, "ruler.external-url", "",
		"External URL of the web UI, such as https://metrics.example.net. It is used for links in notifications, and "+
			"is available to rule templates as $externalURL. If empty, the host name and the port of the HTTP "+
			"server are used.")
	f.StringVar(&c.GeneratorURL, "ruler.generator-url", "",
		"URL template for the source link (generatorURL) of alerts, such as a Grafana Explore URL. The placeholders "+
			"are {expr} (the rule's expression), {expr_json} (the expression, JSON-escaped) and {tenant}. If empty, "+
			"alerts link to the Query page under ruler.external_url.")
}

// Validate returns an error that lists all invalid settings.
func (c *Config) Validate() error {
	var errs []error
	if _, err := c.URLs.Parse(); err != nil {
		errs = append(errs, fmt.Errorf("alertmanager_urls has the invalid value %s: %w", c.URLs, err))
	}
	if c.Timeout <= 0 {
		errs = append(errs, fmt.Errorf("notification_timeout is %s; must be a positive duration such as 10s",
			duration.Text(c.Timeout)))
	}
	for _, u := range []struct{ name, value string }{
		{"external_url", c.ExternalURL}, {"generator_url", expandURL(c.GeneratorURL, "up", "a")},
	} {
		if parsed, err := url.Parse(u.value); u.value != "" &&
			(err != nil || parsed.Scheme == "" || parsed.Host == "") {
			errs = append(errs, fmt.Errorf("%s is %q; must be an absolute URL such as https://metrics.example.net",
				u.name, u.value))
		}
	}
	return errors.Join(errs...)
}

// CheckFiles loads the Alertmanager client file and the files that it references, and returns the
// first error.
func (c *Config) CheckFiles() error {
	_, err := c.loadClient()
	return err
}

// loadClient returns the HTTP client settings for Alertmanagers.
func (c *Config) loadClient() (config.HTTPClientConfig, error) {
	if c.ClientFile == "" {
		return config.DefaultHTTPClientConfig, nil
	}
	client, _, err := config.LoadHTTPConfigFile(c.ClientFile)
	if err == nil {
		_, err = config.NewClientFromConfig(*client, "alertmanager") // Reads certificates.
	}
	if err != nil {
		return config.HTTPClientConfig{}, fmt.Errorf("alertmanager_client_file %s: %w", c.ClientFile, err)
	}
	return *client, nil
}

// withoutCredentials returns the client settings for a tenant's own Alertmanager. The tenant can read
// these requests, so they must not carry the operator's passwords, tokens, headers or client
// certificate. Proxy credentials remain, because only the proxy receives them.
//
// The function lists the fields to keep, so that a field from a newer library version is dropped.
func withoutCredentials(c config.HTTPClientConfig) config.HTTPClientConfig {
	return config.HTTPClientConfig{
		ProxyConfig: c.ProxyConfig,
		EnableHTTP2: c.EnableHTTP2,
		TLSConfig: config.TLSConfig{
			CA: c.TLSConfig.CA, CAFile: c.TLSConfig.CAFile,
			MinVersion: c.TLSConfig.MinVersion, MaxVersion: c.TLSConfig.MaxVersion,
		},
	}
}

// queryPagePath is the default template for an alert's generator URL, the link to the alert's
// expression. The path is relative to the external URL.
const queryPagePath = "/query?g0.expr={expr}&tenant={tenant}"

// alertsPagePath is the generator URL template for alerts that the ruler itself raises, which have
// no expression. It is relative to the external URL.
const alertsPagePath = "/alerts?tenant={tenant}"

// generatorURL returns the source link for the alerts of a rule with the expression expr. If expr
// is empty, the link leads to the Alerts page.
func (n *Notifier) generatorURL(expr, tenantID string) string {
	if expr == "" || len(expr) > maxLinkedExpr {
		return expandURL(n.ExternalURL()+alertsPagePath, "", tenantID)
	}
	return expandURL(cmp.Or(n.cfg.GeneratorURL, n.ExternalURL()+queryPagePath), expr, tenantID)
}

// expandURL replaces the placeholders in a generator URL template with URL-escaped values.
func expandURL(template, expr, tenantID string) string {
	quoted, err := json.Marshal(expr)
	if err != nil { // Marshaling a string cannot fail.
		quoted = []byte(`""`)
	}
	return strings.NewReplacer("{expr}", url.QueryEscape(expr), "{tenant}", url.QueryEscape(tenantID),
		"{expr_json}", url.QueryEscape(string(quoted[1:len(quoted)-1]))).Replace(template)
}
