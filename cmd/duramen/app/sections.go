package app

import (
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"

	"github.com/grafana/regexp"

	"github.com/duramendb/duramen/alertmanager"
	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/internal/settings/bytesize"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/internal/settings/tlsfiles"
	"github.com/duramendb/duramen/ruler"
	"github.com/duramendb/duramen/ruler/notify"
	"github.com/duramendb/duramen/tenant"
)

// serverConfig is the server section of the configuration. It configures the HTTP and gRPC
// listeners.
type serverConfig struct {
	HTTPListenAddress string        `yaml:"http_listen_address"`
	GRPCListenAddress string        `yaml:"grpc_listen_address"`
	ShutdownDelay     time.Duration `yaml:"shutdown_delay"`
	ShutdownTimeout   time.Duration `yaml:"shutdown_timeout"`

	MaxConnections   int   `yaml:"max_connections"`
	MaxInflightBytes int64 `yaml:"max_inflight_bytes"`

	WebConfigFile  string            `yaml:"web_config_file"`
	CORSOrigin     string            `yaml:"cors_origin"`
	EnableAdminAPI settings.AutoBool `yaml:"enable_admin_api"`

	GRPCTLS tlsfiles.ServerConfig `yaml:"grpc_tls"`
}

func (c *serverConfig) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.HTTPListenAddress, "server.http-listen-address", "127.0.0.1:9009",
		"Listen address of the HTTP server, which serves remote write, queries, metrics, health checks and the web "+
			"UI. Use :9009 for all interfaces. On an address other than loopback, clients must authenticate.")
	f.StringVar(&c.GRPCListenAddress, "server.grpc-listen-address", "127.0.0.1:9095",
		"Listen address of the gRPC server, which runs only on cluster members. If the cluster spans several hosts, "+
			"the default is :9095. An address other than loopback requires memberlist.encryption_keys.")
	duration.Var(f, &c.ShutdownDelay, "server.shutdown-delay", 0,
		"Time to keep serving requests after SIGTERM, while /ready returns 503. To restart without failed requests, "+
			"allow enough time for your load balancer to stop sending traffic, such as 10s.")
	duration.Var(f, &c.ShutdownTimeout, "server.shutdown-timeout", 30*time.Second,
		"Maximum time to wait for running requests during shutdown. Their connections are closed afterwards.")
	f.IntVar(&c.MaxConnections, "server.max-connections", 20_000,
		"Maximum number of open HTTP connections, and of requests in flight. At most half of the open file limit is "+
			"used. At the limit, the longest idle connection is closed. One client may have half of the requests. "+
			"Further requests are rejected with 503.")
	bytesize.Var(f, &c.MaxInflightBytes, "server.max-inflight-bytes", 0,
		"Memory limit in bytes for the bodies of all HTTP requests in flight, including decoded write requests. One "+
			"client may use half of it. Further requests are rejected with 503. If 0, it is derived from "+
			"memory.limit_bytes, up to 1 GiB. Applies to distributors, queriers and rulers.")
	f.StringVar(&c.WebConfigFile, "server.web-config-file", "",
		"Path of a web configuration file in the format of Prometheus' --web.config.file. It configures TLS, basic "+
			"authentication, response headers and a rate limit. It applies to every path, including /ready "+
			"and /metrics.")
	f.StringVar(&c.CORSOrigin, "server.cors-origin", "",
		"Regular expression for the origins that may call the Prometheus API from a browser (CORS), like Prometheus' "+
			"--web.cors.origin. It must match the whole origin, such as https://(grafana|perses)\\.example\\.com. "+
			"Use .* to allow all origins. Empty allows none. Matching host names are also exempt from DNS rebinding "+
			"protection.")
	c.EnableAdminAPI = settings.Auto
	f.Var(&c.EnableAdminAPI, "server.enable-admin-api",
		`Allow all clients to list tenants, delete data and operate the process without a token. "auto" means `+
			`false. It has no effect if requests need a token.`)
	c.GRPCTLS.RegisterFlags("server.grpc-tls", f)
}

func (c *serverConfig) Validate() error {
	var errs []error
	for _, a := range []struct{ field, value, example string }{
		{"http_listen_address", c.HTTPListenAddress, ":9009"},
		{"grpc_listen_address", c.GRPCListenAddress, ":9095"},
	} {
		if err := settings.ValidateAddress(a.value); err != nil {
			errs = append(errs, fmt.Errorf("%s is %q: %w; must be host:port or :port, such as %s",
				a.field, a.value, err, a.example))
		}
	}
	if c.HTTPListenAddress == c.GRPCListenAddress && !strings.HasSuffix(c.HTTPListenAddress, ":0") {
		errs = append(errs, fmt.Errorf("grpc_listen_address is %q, the same as http_listen_address; use another "+
			"port, such as :9095", c.GRPCListenAddress))
	}
	if _, err := c.corsOrigin(); err != nil {
		errs = append(errs, fmt.Errorf("cors_origin is %q: %w; must be a regular expression such as "+
			"https://grafana\\.example\\.com", c.CORSOrigin, err))
	}
	if c.MaxConnections < 16 {
		errs = append(errs, fmt.Errorf("max_connections is %d; must be at least 16", c.MaxConnections))
	}
	if c.MaxInflightBytes != 0 && c.MaxInflightBytes < 2<<20 {
		errs = append(errs, fmt.Errorf("max_inflight_bytes is %d; must be at least 2MiB, or 0", c.MaxInflightBytes))
	}
	if c.ShutdownDelay < 0 {
		errs = append(errs, fmt.Errorf("shutdown_delay is %v; must not be negative", duration.Text(c.ShutdownDelay)))
	}
	if c.ShutdownTimeout <= 0 {
		errs = append(errs, fmt.Errorf("shutdown_timeout is %v; must be positive, such as 30s",
			duration.Text(c.ShutdownTimeout)))
	}
	return errors.Join(append(errs, settings.InSection("grpc_tls", c.GRPCTLS.Validate()))...)
}

// adminAPI reports whether clients without a token have all permissions. The server cannot distinguish
// a local client from a local proxy, so no address or header enables the admin API.
func (c *serverConfig) adminAPI() bool { return c.EnableAdminAPI.Or(false) }

// rulerConfig is the ruler section of the configuration. It combines rule evaluation, alert
// notifications and rule files.
type rulerConfig struct {
	Evaluation   ruler.Config        `yaml:",inline"`
	Notify       notify.Config       `yaml:",inline"`
	Alertmanager alertmanager.Config `yaml:",inline"`

	RuleFiles []string `yaml:"rule_files"`
}

func (c *rulerConfig) RegisterFlags(f *flag.FlagSet) {
	c.Evaluation.RegisterFlags(f)
	c.Notify.RegisterFlags(f)
	c.Alertmanager.RegisterFlags(f)
	f.Var(settings.NewList(&c.RuleFiles), "ruler.rule-files",
		"Comma-separated paths or glob patterns of Prometheus rule files for the default tenant, such as "+
			"rules/*.yml. Files are reloaded when they change. Supported only on a single node. In a cluster, upload "+
			"rules with POST /prometheus/config/v1/rules.")
}

func (c *rulerConfig) Validate() error {
	return errors.Join(c.Evaluation.Validate(), c.Notify.Validate(), c.Alertmanager.Validate())
}

// tenancyConfig is the tenancy section of the configuration. It determines the tenant of requests
// without an X-Scope-OrgID header.
type tenancyConfig struct {
	HeaderRequired settings.AutoBool `yaml:"header_required"`
	DefaultTenant  string            `yaml:"default_tenant"`
}

func (c *tenancyConfig) RegisterFlags(f *flag.FlagSet) {
	c.HeaderRequired = settings.Auto
	f.Var(&c.HeaderRequired, "tenancy.header-required",
		`Reject requests without the X-Scope-OrgID header with status 401. If false, such requests use the tenant in `+
			`tenancy.default_tenant. "auto" means true in a cluster and false on a single node. It has no effect `+
			`if auth.credentials_file is set.`)
	f.StringVar(&c.DefaultTenant, "tenancy.default-tenant", tenant.Anonymous,
		`Tenant ID of requests without the X-Scope-OrgID header. Set it to "fake" to use the bucket of a Cortex `+
			`installation that ran without authentication.`)
}

func (c *tenancyConfig) Validate() error {
	if err := tenant.ValidateID(c.DefaultTenant); err != nil {
		return fmt.Errorf("default_tenant is %q, which is invalid: %w", c.DefaultTenant, err)
	}
	if c.DefaultTenant == tenant.System {
		return fmt.Errorf("default_tenant is %q, which is reserved for Duramen's own metrics", c.DefaultTenant)
	}
	return nil
}

// corsOrigin compiles server.cors_origin to a regular expression that must match the whole origin.
func (c *serverConfig) corsOrigin() (*regexp.Regexp, error) {
	return regexp.Compile("^(?s:" + c.CORSOrigin + ")$")
}
