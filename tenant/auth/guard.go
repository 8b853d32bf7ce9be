// Package auth authenticates HTTP requests and decides what they may do.
//
// A client sends a token. The credentials file maps the hash of the token to a Credential, which
// lists tenants and permissions. A Guard wraps each route with a check for the route's permission,
// and adds the credential and the tenant to the request context.
//
// A JWT or a client certificate identifies a Principal instead, who can match several credentials.
//
// Without a credentials file, every client may read and write every tenant. The remaining
// permissions need the operator token of the process, or the setting server.enable_admin_api.
package auth

import (
	"context"
	"flag"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/time/rate"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/settings/livefile"
	"github.com/duramendb/duramen/tenant/auth/oidc"
)

// Config is the auth section of the configuration.
type Config struct {
	CredentialsFile string `yaml:"credentials_file"`
	External        bool   `yaml:"external"`
}

// RegisterFlags registers the flags and sets c to the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.CredentialsFile, "auth.credentials-file", "",
		"Path of a YAML file that lists the tokens of clients, with their tenants and permissions. If set, requests "+
			"need a token. The file is reloaded at runtime. An invalid file is rejected as a whole, and the previous "+
			"credentials stay in effect. If empty, a server on a loopback address needs no token, and a new "+
			"installation on another address generates its tokens.")
	f.BoolVar(&c.External, "auth.external", false,
		"Declare that a proxy or the network authenticates all clients and cluster members. Duramen then listens on "+
			"any address without tokens, and a cluster needs no key. Without a credentials file, any client that "+
			"reaches the server can read and write any tenant.")
}

// Validate returns nil. The file is validated when it is loaded.
func (c *Config) Validate() error { return nil }

// Enabled reports whether requests need a token.
func (c *Config) Enabled() bool { return c.CredentialsFile != "" }

// Options holds the settings of other configuration sections that a Guard depends on.
type Options struct {
	// ReloadPeriod is the interval between reloads of the credentials file.
	ReloadPeriod time.Duration
	// Now returns the current time. CheckClock returns an error if that time may be wrong.
	Now        func() time.Time
	CheckClock func(time.Time) error
	// ClusterKeys are the decoded keys of memberlist.encryption_keys. Each key has a RolloutToken.
	ClusterKeys [][]byte
	// KeysDir stores the last keys of the JWT issuers. If it is empty, they are not saved.
	KeysDir string
	// OnRejectedWrite is called for each rejected request to a route that needs Write. It may be nil.
	OnRejectedWrite func(RejectedWrite)

	// Operator describes the operator token of this process.
	Operator Operator

	// The remaining fields apply only without a credentials file.

	// DefaultTenant is the tenant of requests without a tenant header, or "" if the header is required.
	DefaultTenant string
	// AdminAPI grants all permissions to all clients.
	AdminAPI bool
}

// Guard authenticates and authorizes HTTP requests. It is safe for concurrent use.
type Guard struct {
	// File reloads the credentials file. The Guard rejects all tokens until the first load.
	*livefile.File

	cfg     Config
	opts    Options
	log     *slog.Logger
	secrets atomic.Pointer[secrets]
	rollout map[TokenHash]*Credential
	removed removedTokens
	expect  atomic.Pointer[map[string]Expectation]

	issuers   *oidc.Manager
	directory atomic.Pointer[directory]

	anonymous *Credential // of all clients, if there is no credentials file
	operator  *localOperator

	rejected *prometheus.CounterVec
	logLimit map[string]*rate.Limiter // by reason, so that a flood of one reason does not hide the others
}

// NewGuard returns a Guard. It does not read the credentials file.
func NewGuard(cfg Config, opts Options, log *slog.Logger, reg prometheus.Registerer) *Guard {
	f := promauto.With(reg)
	g := &Guard{
		cfg: cfg, opts: opts, log: log, rollout: rolloutCredentials(opts.ClusterKeys),
		anonymous: &Credential{Tenants: []string{"*"}, May: Write | Read | Rules | Silence | Monitor},
		operator:  newLocalOperator(opts.Operator),
		logLimit:  map[string]*rate.Limiter{},
		rejected: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_auth_rejected_requests_total",
			Help: "Total number of HTTP requests that were rejected because of their token, their permissions or " +
				"their tenant.",
		}, []string{"reason"}),
	}
	if opts.AdminAPI {
		g.anonymous.May = ^Permission(0)
	}
	for _, reason := range reasons {
		g.rejected.WithLabelValues(reason)
		g.logLimit[reason] = rate.NewLimiter(rate.Every(10*time.Second), 10)
	}

	g.issuers = oidc.NewManager(oidc.Options{
		ConfigDir: filepath.Dir(cfg.CredentialsFile), KeysDir: opts.KeysDir, Now: opts.Now,
	}, log, reg)
	g.directory.Store(newDirectory(identities{}, g.issuers.Configure(nil)))
	g.secrets.Store(&secrets{})
	g.File = livefile.New(livefile.Options{
		Path: cfg.CredentialsFile, Setting: "auth.credentials_file", Period: opts.ReloadPeriod,
		Empty: `"credentials: []"`, Apply: g.apply,
		Failures: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_auth_reload_failures_total",
			Help: "Total number of failed reloads of the credentials file. After a failure, the previous " +
				"credentials stay in effect.",
		}),
		Hash: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_auth_credentials_hash",
			Help: "Hash of the credentials file in effect. Instances with different values may accept different " +
				"tokens.",
		}),
	}, log)
	return g
}

// apply puts a new version of the credentials file into effect.
func (g *Guard) apply(data []byte) error {
	parsed, err := parseFile(data)
	if err != nil {
		return err
	}
	g.carryOver(*g.secrets.Load(), parsed.secrets)
	g.directory.Store(newDirectory(parsed.identities, g.issuers.Configure(parsed.issuers)))
	g.secrets.Store(&parsed.secrets)
	g.expect.Store(&parsed.expect)
	g.log.Info("credentials loaded", "file", g.cfg.CredentialsFile, "tokens", len(parsed.secrets),
		"issuers", len(parsed.issuers))
	return nil
}

// Expectation returns the setting "expect" of a credential, and whether the credential exists.
func (g *Guard) Expectation(name string) (e Expectation, exists bool) {
	if all := g.expect.Load(); all != nil {
		e, exists = (*all)[name]
	}
	return e, exists
}

// Service returns a service that loads the credentials file, and then keeps the file and the keys of
// its issuers up to date. An unreachable issuer does not delay the start.
func (g *Guard) Service() *service.Service {
	return service.NewService("auth.credentials_file", service.Phases{
		Starting: func(context.Context) error { return g.Reload() },
		Running: func(ctx context.Context) error {
			var wg sync.WaitGroup
			defer wg.Wait()
			wg.Go(func() { g.issuers.Run(ctx) })
			return g.Run(ctx)
		},
	})
}

// CheckKeys is the health check of the keys of all issuers.
func (g *Guard) CheckKeys() error { return g.issuers.Check() }

// CheckLogins is the health check of single sign-on.
func (g *Guard) CheckLogins() error { return g.issuers.CheckLogins() }

// CheckIssuerFiles loads the files that the issuers refer to. A reload does not depend on these files,
// because a missing file must not block the revocation of a token.
func (g *Guard) CheckIssuerFiles(ctx context.Context) error { return g.issuers.CheckFiles(ctx) }
