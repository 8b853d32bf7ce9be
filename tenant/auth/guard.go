// Package auth authenticates HTTP requests and decides what they may do.
//
// A client sends a token. The credentials file maps the hash of the token to a Credential, which
// lists tenants and permissions. A Guard wraps each route with a check for the route's permission,
// and adds the credential and the tenant to the request context.
//
// Without a credentials file, every client may read and write every tenant. The remaining
// permissions then depend on the setting server.enable_admin_api.
package auth

import (
	"flag"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/time/rate"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/settings/livefile"
)

// Config is the auth section of the configuration.
type Config struct {
	CredentialsFile string `yaml:"credentials_file"`
}

// RegisterFlags registers the flags and sets c to the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.CredentialsFile, "auth.credentials-file", "",
		"Path of a YAML file that lists the tokens of clients, with their tenants and permissions. If set, requests "+
			"need a token. The file is reloaded at runtime. An invalid file is rejected as a whole, and the previous "+
			"credentials stay in effect. If empty, any client can read and write any tenant.")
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
	// OnRejectedWrite is called for each rejected request to a route that needs Write. It may be nil.
	OnRejectedWrite func(RejectedWrite)

	// The remaining fields apply only without a credentials file.

	// DefaultTenant is the tenant of requests without a tenant header, or "" if the header is required.
	DefaultTenant string
	// AdminAPI reports whether the admin API is enabled for a request.
	AdminAPI func(*http.Request) bool
	// AdminAPISetting is the value of server.enable_admin_api, for error messages.
	AdminAPISetting string
}

// Values of the reason label of the metric for rejected requests.
const (
	reasonNoToken      = "no_token"
	reasonUnknownToken = "unknown_token"
	reasonExpiredToken = "expired_token"
	reasonPermission   = "permission"
	reasonTenant       = "tenant"
)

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

	// The credentials of all clients if there is no credentials file.
	anonymous, anonymousOperator *Credential

	rejected *prometheus.CounterVec
	logLimit map[string]*rate.Limiter // by reason, so that a flood of one reason does not hide the others
}

// NewGuard returns a Guard. It does not read the credentials file.
func NewGuard(cfg Config, opts Options, log *slog.Logger, reg prometheus.Registerer) *Guard {
	f := promauto.With(reg)
	g := &Guard{
		cfg: cfg, opts: opts, log: log, rollout: rolloutCredentials(opts.ClusterKeys),
		anonymous:         &Credential{Tenants: []string{"*"}, May: Write | Read | Rules | Silence | Monitor},
		anonymousOperator: &Credential{Tenants: []string{"*"}, May: ^Permission(0)},
		logLimit:          map[string]*rate.Limiter{},
		rejected: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_auth_rejected_requests_total",
			Help: "Total number of HTTP requests that were rejected because of their token, their permissions or " +
				"their tenant.",
		}, []string{"reason"}),
	}
	for _, reason := range []string{
		reasonNoToken, reasonUnknownToken, reasonExpiredToken, reasonPermission, reasonTenant,
	} {
		g.rejected.WithLabelValues(reason)
		g.logLimit[reason] = rate.NewLimiter(rate.Every(10*time.Second), 10)
	}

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
	g.carryOver(*g.secrets.Load(), parsed)
	g.secrets.Store(&parsed)
	g.log.Info("credentials loaded", "file", g.cfg.CredentialsFile, "tokens", len(parsed))
	return nil
}

// client is an authenticated request's credential, and its user name if it uses basic authentication.
type client struct {
	*Credential

	user string
}

// authenticate returns the client that sent r. It does not read the body.
func (g *Guard) authenticate(r *http.Request) (client, error) {
	if token := r.Header.Get(RolloutHeader); token != "" {
		if c, ok := g.rollout[HashToken(token)]; ok {
			return client{Credential: c}, nil
		}
		return client{}, g.reject(r, reasonUnknownToken, errkind.Unauthenticated,
			"the rollout token does not match a key in memberlist.encryption_keys")
	}
	if !g.cfg.Enabled() {
		if g.opts.AdminAPI(r) {
			return client{Credential: g.anonymousOperator}, nil
		}
		return client{Credential: g.anonymous}, nil
	}

	token, user := requestToken(r)
	if token == "" {
		return client{}, g.reject(r, reasonNoToken, errkind.Unauthenticated,
			`missing token: send it in the header "Authorization: Bearer TOKEN", or as the basic auth password`)
	}
	// The lookup time depends only on the hash, which reveals nothing about a valid token.
	s, ok := (*g.secrets.Load())[HashToken(token)]
	if !ok {
		return client{}, g.reject(r, reasonUnknownToken, errkind.Unauthenticated, "unknown token")
	}
	now := g.opts.Now()
	if s.until.IsZero() || now.Before(s.until) {
		s.recordUse(now)
		return client{s.credential, user}, nil
	}
	// Prometheus drops its samples after a 401, so a wrong clock must cause a 503 instead.
	if err := g.opts.CheckClock(now); err != nil {
		return client{}, errkind.New(errkind.Unavailable, "cannot check the expiry of the token: %w", err)
	}
	return client{}, g.reject(r, reasonExpiredToken, errkind.Unauthenticated,
		"the token of credential %q expired at %s", s.credential.Name, s.until.Format(time.RFC3339))
}

// reject counts a rejected request, logs it unless there are too many, and returns its error.
func (g *Guard) reject(r *http.Request, reason string, kind errkind.Kind, format string, args ...any) error {
	err := errkind.New(kind, format, args...)
	g.rejected.WithLabelValues(reason).Inc()
	if g.logLimit[reason].Allow() {
		g.log.WarnContext(r.Context(), "request rejected by access control",
			append(requestAttrs(r), "reason", reason, "err", loggable(err.Error()))...)
	}
	return rejection{err, reason}
}

// requestAttrs returns the log attributes that describe a request and its sender.
func requestAttrs(r *http.Request) []any {
	attrs := []any{"method", r.Method, "path", loggable(r.URL.Path), "client", r.RemoteAddr}
	if forwarded := r.Header.Values("X-Forwarded-For"); len(forwarded) > 0 {
		attrs = append(attrs, "forwarded_for", loggable(strings.Join(forwarded, ", ")))
	}
	return attrs
}

// loggable shortens text that a client controls. It also removes tokens, because a misconfigured
// client may send its token as a tenant ID or in the URL.
func loggable(text string) string {
	return fmt.Sprintf("%.500s", tokenPattern.ReplaceAllString(text, "<token>"))
}
