package app

import (
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/grafana/regexp"

	"github.com/duramendb/duramen/internal/duration"
	"github.com/duramendb/duramen/internal/httpserver"
	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/internal/tlsfiles"
	"github.com/duramendb/duramen/querier"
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

	WebConfigFile  string            `yaml:"web_config_file"`
	CORSOrigin     string            `yaml:"cors_origin"`
	EnableAdminAPI settings.AutoBool `yaml:"enable_admin_api"`

	GRPCTLS tlsfiles.ServerConfig `yaml:"grpc_tls"`
}

func (c *serverConfig) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.HTTPListenAddress, "server.http-listen-address", ":9009",
		"Address of the HTTP server: writes, queries, metrics, health and this process' pages.")
	f.StringVar(&c.GRPCListenAddress, "server.grpc-listen-address", ":9095",
		"Address on which members of a cluster and store-gateways answer other processes. There are no passwords: keep it inside "+
			"your network, or demand certificates (server.grpc_tls.client_ca_file). A process that is neither does not listen.")
	duration.Var(f, &c.ShutdownDelay, "server.shutdown-delay", 0,
		"How long after SIGTERM requests are still served while /ready says 503 and each answer asks for its connection to be "+
			"closed. Behind a load balancer set it to more than the time in which that notices, such as 10s; then a restart "+
			"fails no request.")
	duration.Var(f, &c.ShutdownTimeout, "server.shutdown-timeout", 30*time.Second,
		"How long requests that are running may go on after SIGTERM before their connections are closed.")
	f.StringVar(&c.WebConfigFile, "server.web-config-file", "",
		"File that says how the HTTP server is protected, as Prometheus' --web.config.file: TLS, passwords, headers, a limit of "+
			"requests. It goes for every path, /ready and /metrics included.")
	f.StringVar(&c.CORSOrigin, "server.cors-origin", "",
		"Web pages of which other origins may read answers of the Prometheus API, as Prometheus' --web.cors.origin: a regular "+
			"expression for the whole origin, such as https://(grafana|perses)\\.example\\.com; .* is any. Empty: none. Where "+
			"server.http_listen_address is on loopback, browsers may also open this server by the names that it matches.")
	c.EnableAdminAPI = settings.Auto
	f.Var(&c.EnableAdminAPI, "server.enable-admin-api",
		"Answer requests that destroy data: to delete series or a tenant, and to forget an ingester whose samples may be lost by "+
			"it. Otherwise they get 403. auto: true when server.http_listen_address is on loopback, for URLs that name localhost or "+
			"a loopback address. Behind a proxy on the same machine set it to false, or whoever reaches the proxy may delete.")
	c.GRPCTLS.RegisterFlags("server.grpc-tls", f)
}

func (c *serverConfig) Validate() error {
	var errs []error
	for _, a := range []struct{ field, value, example string }{
		{"http_listen_address", c.HTTPListenAddress, ":9009"},
		{"grpc_listen_address", c.GRPCListenAddress, ":9095"},
	} {
		if err := settings.ValidateAddress(a.value); err != nil {
			errs = append(errs, fmt.Errorf("%s is %q: %w; use host:port or :port, such as %s",
				a.field, a.value, err, a.example))
		}
	}
	if c.HTTPListenAddress == c.GRPCListenAddress && !strings.HasSuffix(c.HTTPListenAddress, ":0") {
		errs = append(errs, fmt.Errorf("grpc_listen_address is %q, as is http_listen_address; use another port, such as "+
			":9095", c.GRPCListenAddress))
	}
	if _, err := c.corsOrigin(); err != nil {
		errs = append(errs, fmt.Errorf("cors_origin is %q: %w; use a regular expression such as https://grafana\\.example\\.com", c.CORSOrigin, err))
	}
	if c.ShutdownDelay < 0 {
		errs = append(errs, fmt.Errorf("shutdown_delay is %v; use 0 or a positive duration such as 10s", duration.Text(c.ShutdownDelay)))
	}
	if c.ShutdownTimeout <= 0 {
		errs = append(errs, fmt.Errorf("shutdown_timeout is %v; use a positive duration such as 30s", duration.Text(c.ShutdownTimeout)))
	}
	return errors.Join(append(errs, settings.InSection("grpc_tls", c.GRPCTLS.Validate()))...)
}

// adminEnabled reports whether the admin API is enabled for a request whose Host header is address.
// In auto mode the host must be loopback too, because a web page could otherwise reach a loopback
// listener through DNS rebinding.
func (c *serverConfig) adminEnabled(address string) bool {
	return c.EnableAdminAPI.Or(httpserver.IsLoopback(c.HTTPListenAddress) && httpserver.IsLoopback(address))
}

// querierConfig is the querier section of the configuration. It adds the store-gateway addresses to
// querier.Config.
type querierConfig struct {
	querier.Config `yaml:",inline"`

	StoreGatewayAddresses []string `yaml:"store_gateway_addresses"`
}

func (c *querierConfig) RegisterFlags(f *flag.FlagSet) {
	c.Config.RegisterFlags(f)
	f.Var(settings.NewList(&c.StoreGatewayAddresses), "querier.store-gateway-addresses",
		"Store-gateways that read blocks for this process, host:port, separated by commas or given several times. The list is "+
			"fixed; a name stands for one member, whatever addresses it has. Empty means that it reads them itself or, in a "+
			"cluster and without the role store-gateway, that those of the ring do.")
}

func (c *querierConfig) Validate() error {
	errs := []error{c.Config.Validate()}
	for i, address := range c.StoreGatewayAddresses {
		err := settings.ValidateAddress(address)
		switch {
		case err == nil && strings.HasPrefix(address, ":"):
			err = errors.New("the host is missing")
		case err == nil && slices.Contains(c.StoreGatewayAddresses[:i], address):
			err = errors.New("it is there twice")
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("store_gateway_addresses has %q: %w; use host:port, such as gateway-1:9095",
				address, err))
		}
	}
	return errors.Join(errs...)
}

// rulerConfig is the ruler section of the configuration. It combines rule evaluation, alert
// notifications and rule files.
type rulerConfig struct {
	Evaluation ruler.Config  `yaml:",inline"`
	Notify     notify.Config `yaml:",inline"`

	RuleFiles []string `yaml:"rule_files"`
}

func (c *rulerConfig) RegisterFlags(f *flag.FlagSet) {
	c.Evaluation.RegisterFlags(f)
	c.Notify.RegisterFlags(f)
	f.Var(settings.NewList(&c.RuleFiles), "ruler.rule-files",
		"Files with rules in Prometheus' format, for tenancy.default_tenant: names, or patterns such as rules/*.yml, separated by commas or "+
			"given several times. They are read again when they change; one with a fault keeps the rules that it had. For a single node: "+
			"in a cluster store rules by POST /prometheus/config/v1/rules.")
}

func (c *rulerConfig) Validate() error {
	return errors.Join(c.Evaluation.Validate(), c.Notify.Validate())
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
		"Answer 401 to requests without the header X-Scope-OrgID. Otherwise they belong to tenancy.default_tenant. auto: "+
			"true in a cluster, false on a single node.")
	f.StringVar(&c.DefaultTenant, "tenancy.default-tenant", tenant.Anonymous,
		"The tenant of requests without the header X-Scope-OrgID. With the bucket of a Cortex that ran without "+
			"authentication it is \"fake\".")
}

func (c *tenancyConfig) Validate() error {
	if err := tenant.ValidateID(c.DefaultTenant); err != nil {
		return fmt.Errorf("default_tenant is %q: %w", c.DefaultTenant, err)
	}
	return nil
}

// corsOrigin compiles server.cors_origin to a regular expression that must match the whole origin.
func (c *serverConfig) corsOrigin() (*regexp.Regexp, error) {
	return regexp.Compile("^(?s:" + c.CORSOrigin + ")$")
}
