// Package ruler evaluates recording and alerting rules. Each rule group is owned by one ruler in
// the cluster, which runs each scheduled evaluation once, in chronological order. If the owner
// fails, the next owner catches up on the missed evaluations. The ruler stores only the time up to
// which it has evaluated rules. Alert state is restored from the ALERTS_FOR_STATE series.
//
// New creates a Ruler, Ruler.Service runs it, and Ruler.Groups returns the state of its rule
// groups. Rule definitions come from package rulestore, and package notify sends the alerts.
package ruler

import (
	"context"
	"log/slog"
	"maps"
	"math"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/rules"
	"github.com/prometheus/prometheus/storage"
	"golang.org/x/time/rate"

	"github.com/duramendb/duramen/protocol/writestatus"
	"github.com/duramendb/duramen/ruler/crashloop"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/admission"
)

// Source provides the rule definitions of all tenants.
type Source interface {
	// Sets returns the latest rules of all tenants that have rules, keyed by tenant ID. If a
	// tenant's rules have not changed, Sets must return the same *Set as before. If the error is
	// non-nil, the map holds the rules known so far, and a missing tenant must not be treated as
	// deleted.
	Sets(ctx context.Context) (map[string]*rulestore.Set, error)
}

// Cluster gives access to the rulers and distributors of all processes.
type Cluster interface {
	// Owns reports whether this ruler is responsible for the rule group with the given key.
	Owns(key string) bool
	// EvaluatedUpTo returns the earliest progress that any other ruler has announced, including
	// rulers that are no longer running. All their evaluations before that time are complete. It
	// returns the zero time if there is no other ruler.
	EvaluatedUpTo() time.Time
	// Announce publishes the time before which all evaluations of this ruler's groups are complete.
	Announce(evaluatedUpTo time.Time)
	// CreatedAt returns when the server or cluster first started, or the zero time if that is
	// unknown. Rules are not evaluated for earlier times.
	CreatedAt() time.Time
	// WriteStatus returns the reports of all distributors that respond. Calls are never concurrent.
	WriteStatus(ctx context.Context, withTenants bool) []writestatus.Report
	// GroupProgress returns the union of Ruler.Progress of all rulers that respond, including this one.
	GroupProgress(ctx context.Context) map[string]time.Time
}

// Store gives rules read and write access to the samples of a tenant.
type Store interface {
	// QueryRule runs expr as an instant query at the given time. Errors carry an errkind.Kind,
	// which determines whether the evaluation is retried. If sources is not empty, expr reads these
	// tenants instead of tenantID. gaps holds the warnings about samples that may be missing.
	QueryRule(ctx context.Context, tenantID string, sources []string, expr string, at time.Time) (
		_ promql.Vector, gaps []string, _ error)
	// Queryable returns the tenant's storage. The ruler uses it to restore the state of alerts.
	Queryable(tenantID string) storage.Queryable
	// Appendable returns the storage to which rule results are written. A non-retryable error from
	// Commit means that results were discarded. The error wraps storage.ErrOutOfOrderSample if the
	// only cause is that the series already have later or conflicting samples.
	Appendable(tenantID string) storage.Appendable
}

// Notifier sends a tenant's alerts to its Alertmanagers. Notify must not block and cannot fail:
// alerts that cannot be delivered immediately are retried later. A firing alert expires at its
// ValidUntil time unless it is sent again.
type Notifier interface {
	Notify(tenantID, expr string, alerts ...*rules.Alert)
}

// Ruler evaluates the rule groups that are assigned to this process, for all tenants. It is safe
// for concurrent use.
type Ruler struct {
	*deps

	source  Source
	cluster Cluster
	changed chan struct{} // signals that rules have changed; capacity 1

	encodeLimiter *admission.Semaphore // admits one call of EncodeGroups per tenant

	// savedProgress is the time before which the previous process had no reason to wait for ingestion.
	// It is constant after the start.
	savedProgress time.Time
	// startedAt and restarted are also constant. See announcedProgress.restarted.
	startedAt time.Time
	restarted bool

	// These fields are accessed only by the service's goroutine.
	rules           map[string]*tenantRules // by tenant
	announced       announcedProgress
	lateAlertSentAt time.Time // when the alert lateAlertName was last sent

	crashingGroups               atomic.Int64 // number of groups that are skipped because of crashes
	disabledGroups, deniedGroups atomic.Int64

	mu     sync.Mutex
	groups map[string]*group // by groupKey
	wg     sync.WaitGroup    // counts the groups that have not exited, and the goroutines of startResending

	resending sync.Map // the IDs of the tenants that have such a goroutine
}

// deps holds the dependencies and state that all rule groups of a Ruler share.
type deps struct {
	cfg      Config
	opts     Options
	store    Store
	notifier Notifier
	limits   tenant.LimitsSource
	now      func() time.Time
	log      *slog.Logger
	metrics  *metrics
	outages  *outageTracker
	crashes  *crashloop.Detector

	failureLog *rate.Limiter

	// evalLimiter limits the number of concurrent rule evaluations, and throttledLimiter does the
	// same for throttled rules. Both share their capacity fairly between tenants.
	evalLimiter, throttledLimiter *admission.Semaphore
	// loadLimiter lets each tenant load one group at a time. parseLimiter enforces maxParsers.
	loadLimiter, parseLimiter *admission.Semaphore

	externalURL func() *url.URL // computed once and shared by all groups

	// libraryLog is the logger for Prometheus' rules package, and discards all output. That package
	// logs every rule failure with the full rule text, which floods the log during an outage. Users
	// see the failures in the rule's health instead.
	libraryLog     *slog.Logger
	libraryMetrics *rules.Metrics
}

const (
	// maxEvaluations limits the number of concurrent rule evaluations. Of these,
	// reservedEvaluations are reserved for tenants with no running evaluation. The limit can be
	// high because an evaluation mostly waits for its query, and queries have their own concurrency
	// limit.
	maxEvaluations      = 64
	reservedEvaluations = 16
	// maxThrottled limits the concurrent retries of rules that keep failing slowly, as during an
	// object storage outage. These retries would otherwise use up the query concurrency limit,
	// which may be as low as four.
	maxThrottled = 2
)

// New validates cfg and returns a Ruler. No rules are evaluated until the Ruler's Service is
// started.
func New(
	cfg Config, opts Options, source Source, cluster Cluster, store Store, notifier Notifier,
	limits tenant.LimitsSource, now func() time.Time, log *slog.Logger, reg prometheus.Registerer,
) (*Ruler, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if opts.Parser == nil {
		opts.Parser = parser.NewParser(parser.Options{})
	}

	return &Ruler{
		deps: &deps{
			cfg: cfg, opts: opts,
			store: store, notifier: notifier, limits: limits, now: now, log: log, metrics: newMetrics(reg),
			evalLimiter: admission.New(admission.Config{
				Capacity: maxEvaluations, Reserve: reservedEvaluations,
				LeastHeldFirst: true,
			}),
			throttledLimiter: admission.New(admission.Config{Capacity: maxThrottled, Reserve: 1, LeastHeldFirst: true}),
			loadLimiter:      admission.New(admission.Config{Capacity: math.MaxInt32, TenantCapacity: 1}),
			parseLimiter:     admission.New(admission.Config{Capacity: maxParsers}),
			outages: &outageTracker{
				exemptTenant: opts.SelfMonitoringTenant, log: log,
				byTenant: map[string][]outage{},
			},
			failureLog:  rate.NewLimiter(rate.Every(10*time.Second), 20),
			crashes:     crashloop.New(opts.Dir, opts.Process, log),
			externalURL: sync.OnceValue(opts.externalURL),
			libraryLog:  slog.New(slog.DiscardHandler), libraryMetrics: newLibraryMetrics(),
		},
		source: source, cluster: cluster, changed: make(chan struct{}, 1), rules: map[string]*tenantRules{},
		groups:        map[string]*group{},
		encodeLimiter: admission.New(admission.Config{Capacity: math.MaxInt32, TenantCapacity: 1}),
	}, nil
}

// RulesChanged makes the ruler reload the rules without waiting for the next poll. It is called
// when rules have been changed, possibly by another process. It does not block.
func (r *Ruler) RulesChanged() {
	select {
	case r.changed <- struct{}{}:
	default:
	}
}

// Progress reports how far this ruler has evaluated each of its rule groups. Each map value is a
// time: all of the group's results before that time have been stored. The keys identify the groups,
// and callers must not parse them.
func (r *Ruler) Progress() map[string]time.Time {
	r.mu.Lock()
	groups := maps.Clone(r.groups)
	r.mu.Unlock()
	progress, limit := make(map[string]time.Time, len(groups)), r.now().Add(writestatus.MaxWait)
	for key, g := range groups {
		progress[key] = g.upTo(limit)
	}
	return progress
}

// Groups returns the state of the tenant's rule groups that this ruler evaluates. If tenantID is
// empty, it returns the groups of all tenants. The result is sorted by tenant, namespace and name.
func (r *Ruler) Groups(tenantID string) []GroupState {
	r.mu.Lock()
	groups := map[string]*group{}
	for key, g := range r.groups {
		if tenantID == "" || g.tenant == tenantID {
			groups[key] = g
		}
	}
	r.mu.Unlock()

	states := make([]GroupState, 0, len(groups))
	for _, key := range slices.Sorted(maps.Keys(groups)) {
		if state, ok := groups[key].state(r.now()); ok {
			states = append(states, state)
		}
	}
	return states
}
