package tenant

import (
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/internal/settings/livefile"
)

// LimitsConfig holds the default limits of all tenants and the settings for the per-tenant
// overrides file.
type LimitsConfig struct {
	Values        `yaml:",inline"`
	OverridesFile string        `yaml:"overrides_file"`
	ReloadPeriod  time.Duration `yaml:"reload_period"`
}

// RegisterFlags registers the flags and sets c to the defaults.
func (c *LimitsConfig) RegisterFlags(f *flag.FlagSet) {
	c.Values.RegisterFlags(f)
	f.StringVar(&c.OverridesFile, "limits.overrides-file", "",
		`Path of a YAML file with per-tenant limits, such as "overrides: {<tenant>: {max_global_series_per_user: `+
			`100000}}". The file is reloaded at runtime. An invalid file is rejected as a whole, and the previous `+
			`limits stay in effect.`)
	duration.Var(f, &c.ReloadPeriod, "limits.reload-period", 10*time.Second,
		"Interval between reloads of the overrides file and of auth.credentials_file.")
}

// Validate returns the joined errors for all invalid settings. Each error names the setting, its
// value and the allowed range.
func (c *LimitsConfig) Validate() error {
	err := c.Values.Validate()
	if c.ReloadPeriod <= 0 {
		err = errors.Join(err,
			fmt.Errorf("reload_period is %v; must be positive, such as 10s", duration.Text(c.ReloadPeriod)))
	}
	return err
}

// LiveLimits provides the current limits of each tenant, based on the defaults and the overrides file.
// All methods are safe for concurrent use.
type LiveLimits struct {
	// File reloads the overrides file.
	*livefile.File

	cfg     LimitsConfig
	log     *slog.Logger
	metrics *limitsMetrics

	state             atomic.Pointer[limitsState]
	expectSeriesLimit atomic.Bool
}

// limitsState is an immutable snapshot of the limits of all tenants. Each tenant's limits have a
// version number (epoch), so that callers can detect changes. A tenant that has never been in the
// overrides file has the default limits and their version.
type limitsState struct {
	defaults *Limits
	tenants  map[string]*Limits
	epoch    uint64 // highest epoch assigned so far
	loaded   bool   // false until the overrides file has been read
}

// NewLiveLimits validates cfg and returns LiveLimits with the default values. The overrides file takes
// effect when Service starts or Reload is called.
func NewLiveLimits(cfg LimitsConfig, log *slog.Logger, reg prometheus.Registerer) (*LiveLimits, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("limits: %w", err)
	}
	return newLiveLimits(cfg, log, reg), nil
}

// StaticLimits returns limits that are the same for all tenants and never change, for tests.
func StaticLimits(v Values) *LiveLimits {
	return newLiveLimits(LimitsConfig{Values: v}, slog.New(slog.DiscardHandler), nil)
}

func newLiveLimits(cfg LimitsConfig, log *slog.Logger, reg prometheus.Registerer) *LiveLimits {
	l := &LiveLimits{cfg: cfg, log: log, metrics: newLimitsMetrics(reg)}
	l.state.Store(&limitsState{
		defaults: resolve(cfg.Values, 1), epoch: 1,
		tenants: map[string]*Limits{System: resolve(defaultsOf(System, cfg.Values), 1)},
	})
	l.File = livefile.New(livefile.Options{
		Path: cfg.OverridesFile, Setting: "limits.overrides_file", Period: cfg.ReloadPeriod, Empty: "{}",
		Apply: l.apply, Failures: l.metrics.reloadFailures, Hash: l.metrics.hash,
	}, log)
	if cfg.OverridesFile == "" {
		l.warnAboutSystemLimits()
	}
	return l
}

// For implements LimitsSource. It takes no lock and allocates no memory.
func (l *LiveLimits) For(id string) *Limits { return l.state.Load().forTenant(id) }

// apply puts a new version of the overrides file into effect.
func (l *LiveLimits) apply(data []byte) error {
	overrides, err := ParseOverrides(data, l.cfg.Values)
	if err != nil {
		return err
	}
	before := l.state.Load()
	after := before.with(overrides)
	l.state.Store(after)
	if before.loaded {
		l.logRetentionChanges(before, after)
	}
	if err := settings.Summarize(errors.Join(overrides.Warnings...)); err != nil {
		l.log.Warn("overrides file has ambiguous entries", "file", l.cfg.OverridesFile, "err", err)
	}
	if !before.loaded || before.defaults != after.defaults {
		l.warnAboutDefaults()
	}
	l.warnAboutSystemLimits()
	l.log.Info("per-tenant limits loaded", "file", l.cfg.OverridesFile, "tenants", len(overrides.Tenants),
		"default_retention", duration.Text(overrides.Defaults.RetentionPeriod))
	return nil
}

// ExpectSeriesLimit makes l log a warning if the defaults have no series limit. Call it before the first reload.
func (l *LiveLimits) ExpectSeriesLimit() {
	l.expectSeriesLimit.Store(true)
	if l.cfg.OverridesFile == "" {
		l.warnAboutDefaults()
	}
}

// warnAboutDefaults logs a missing series limit, and the configured limits that the overrides file replaces. An
// operator who raises the retention with a flag would otherwise not notice that samples still expire.
func (l *LiveLimits) warnAboutDefaults() {
	defaults := l.state.Load().defaults.Values
	if l.expectSeriesLimit.Load() && defaults.MaxGlobalSeriesPerUser == 0 {
		l.log.Warn("no default series limit, one tenant can exhaust the memory of an ingester",
			"setting", "limits.max_global_series_per_user")
	}

	configured := differingKeys(l.cfg.Values, DefaultValues())
	replaced := slices.DeleteFunc(differingKeys(l.cfg.Values, defaults),
		func(key string) bool { return !slices.Contains(configured, key) })
	if len(replaced) > 0 {
		l.log.Warn("defaults of the overrides file replace configured limits", "file", l.cfg.OverridesFile,
			"limits", replaced)
	}
}

// differingKeys returns the YAML keys of the limits that differ between a and b.
func differingKeys(a, b Values) (keys []string) {
	first, second := reflect.ValueOf(a), reflect.ValueOf(b)
	for i := range first.NumField() {
		if !first.Field(i).Equal(second.Field(i)) {
			keys = append(keys, first.Type().Field(i).Tag.Get("yaml"))
		}
	}
	return keys
}

// logRetentionChanges logs each tenant whose retention differs between two snapshots. The change is easy to
// miss if a tenant is no longer in the file, and it deletes data.
func (l *LiveLimits) logRetentionChanges(before, after *limitsState) {
	logChange := func(id string, was, now Values) {
		rulesChanged := was.RetentionBySelector != now.RetentionBySelector
		if rulesChanged || was.RetentionPeriod != now.RetentionPeriod {
			l.log.Warn("retention of tenant changed", "tenant", id, "from", duration.Text(was.RetentionPeriod),
				"to", duration.Text(now.RetentionPeriod), "rules_changed", rulesChanged)
		}
	}
	logChange("(defaults)", before.defaults.Values, after.defaults.Values)
	for id, now := range after.tenants {
		logChange(id, before.forTenant(id).Values, now.Values)
	}
}

// The with method returns a new snapshot of all tenants' limits that uses the given per-tenant
// overrides. If a tenant's limits change, they get a new version number (epoch).
func (s *limitsState) with(overrides Overrides) *limitsState {
	next := &limitsState{
		defaults: s.defaults, tenants: make(map[string]*Limits, len(overrides.Tenants)),
		epoch: s.epoch, loaded: true,
	}
	if overrides.Defaults != s.defaults.Values {
		next.epoch++
		next.defaults = resolve(overrides.Defaults, next.epoch)
	}
	put := func(id string, v Values) {
		current := s.forTenant(id)
		if current.Values != v {
			next.epoch++
			current = resolve(v, next.epoch)
		}
		next.tenants[id] = current
	}

	// A tenant that was removed from the file stays in the map, with the default limits and a new
	// epoch. An epoch therefore never identifies two different sets of limits.
	for id := range s.tenants {
		if _, ok := overrides.Tenants[id]; !ok {
			put(id, defaultsOf(id, overrides.Defaults))
		}
	}
	for id, v := range overrides.Tenants {
		put(id, v)
	}
	return next
}

func (s *limitsState) forTenant(id string) *Limits {
	if t, ok := s.tenants[id]; ok {
		return t
	}
	return s.defaults
}

type limitsMetrics struct {
	reloadFailures prometheus.Counter
	hash           prometheus.Gauge
}

func newLimitsMetrics(reg prometheus.Registerer) *limitsMetrics {
	f := promauto.With(reg)
	return &limitsMetrics{
		reloadFailures: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_limits_reload_failures_total",
			Help: "Total number of failed reloads of the overrides file. After a failure, the previous limits stay " +
				"in effect and the log has the cause.",
		}),
		hash: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_limits_overrides_hash",
			Help: "Hash of the overrides file in effect. Instances with different values may apply different limits.",
		}),
	}
}
