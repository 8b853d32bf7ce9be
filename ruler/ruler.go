// Package ruler owns the evaluation of recording and alerting rules: each slot of each group once, in order, by one process of the
// cluster, also when the one before it died. It stores no state but what the samples themselves say. Read package rulestore for where
// rules come from.
package ruler

import (
	"context"
	"log/slog"
	"maps"
	"net/url"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/rules"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/internal/admission"
	"github.com/duramendb/duramen/internal/writestatus"
	"github.com/duramendb/duramen/ruler/rulestore"
)

// Source says which rules there are.
type Source interface {
	// Sets returns the newest rules of all tenants that have any. A tenant whose rules have not changed has the same *Set as before. With
	// an error the result is what is known so far, and the rules of tenants that are missing in it are unknown, not deleted.
	Sets(ctx context.Context) (map[string]*rulestore.Set, error)
}

// Cluster gives access to the rulers and distributors of all processes.
type Cluster interface {
	// Owns reports whether this process evaluates the group that the key names.
	Owns(key string) bool
	// EvaluatedUpTo is the earliest that any other ruler has announced, also one that is gone: before it they have evaluated every slot of
	// their groups. It is the zero time when there is no other.
	EvaluatedUpTo() time.Time
	// Announce tells the others up to when this process has evaluated all slots of its groups.
	Announce(evaluatedUpTo time.Time)
	// CreatedAt returns when the server or cluster first started, or the zero time if that is unknown.
	// Earlier slots are not evaluated.
	CreatedAt() time.Time
	// WriteStatus returns the reports of all distributors that respond. Calls are never concurrent.
	WriteStatus(ctx context.Context, withTenants bool) []writestatus.Report
	// GroupProgress returns the union of Ruler.Progress of all rulers that respond, including this one.
	GroupProgress(ctx context.Context) map[string]time.Time
}

// Store is where rules read and write the samples of a tenant.
type Store interface {
	// QueryRule evaluates an expression at an instant. Errors have a kind (errkind).
	QueryRule(ctx context.Context, tenantID, expr string, at time.Time) (promql.Vector, error)
	// Queryable reads samples, such as the state of alerts.
	Queryable(tenantID string) storage.Queryable
	// Appendable writes results. An error of Commit that is not retryable means that results were discarded.
	// It wraps storage.ErrOutOfOrderSample if the only reason is that the series have later or other samples.
	Appendable(tenantID string) storage.Appendable
}

// Notifier sends alerts of a tenant to its Alertmanagers. It neither blocks nor fails: what cannot be sent now is sent later. EndsAt is
// until when each alert counts as firing should nothing more be heard of it.
type Notifier interface {
	Notify(tenantID, expr string, alerts ...*rules.Alert)
}

// Limits says what the rules of a tenant may do. A limit is asked for when it is needed: it may change while the process runs.
type Limits interface {
	// RuleQueryOffset is how far in the past rules are evaluated, so that late samples are there.
	RuleQueryOffset(tenantID string) time.Duration
	// MaxAlertsPerRule bounds the alerts that one rule has at a time; 0 does not.
	MaxAlertsPerRule(tenantID string) int
	// ExternalLabels returns the value of $externalLabels in templates.
	ExternalLabels(tenantID string) labels.Labels
}

// Ruler evaluates the groups of all tenants that belong to this process. It is safe for concurrent use.
type Ruler struct {
	*deps

	source  Source
	cluster Cluster
	changed chan struct{} // has room for one: there are new rules

	// savedProgress is the time before which the previous process had no reason to wait for ingestion.
	// It is constant after the start.
	savedProgress time.Time

	// Of the service's goroutine alone.
	rules     map[string]*tenantRules // by tenant
	announced announced
	alarmedAt time.Time // when alarmName was last sent

	mu     sync.Mutex
	groups map[string]*group // by key
	wg     sync.WaitGroup    // those that have not ended
}

// deps is what all groups have in common.
type deps struct {
	cfg      Config
	store    Store
	notifier Notifier
	limits   Limits
	now      func() time.Time
	log      *slog.Logger
	metrics  *metrics
	outages  *outages

	// Permits to evaluate a rule. Tenants take turns.
	permits, throttledPermits *admission.Semaphore

	alerts    *tenantCounts // including recently resolved ones
	unwritten *tenantCounts // samples in results.unwritten

	externalURL func() *url.URL // one for all groups

	// The library logs each failure of each rule with its whole text, which floods the log in an outage. Users see them in the state.
	libraryLog     *slog.Logger
	libraryMetrics *rules.Metrics
}

const (
	// maxEvaluations run at the same time, and reservedEvaluations of them are for tenants who have none. Most of their time is waiting for
	// queries, which have permits of their own.
	maxEvaluations      = 64
	reservedEvaluations = 16
	// maxThrottled bounds the retries of rules that keep failing slowly, as during a bucket outage. They
	// would otherwise occupy all query permits, of which there may be only four.
	maxThrottled = 2
)

// New checks cfg. It starts nothing.
func New(
	cfg Config, source Source, cluster Cluster, store Store, notifier Notifier, limits Limits, now func() time.Time, log *slog.Logger,
	reg prometheus.Registerer,
) (*Ruler, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if cfg.Parser == nil {
		cfg.Parser = parser.NewParser(parser.Options{})
	}
	return &Ruler{
		deps: &deps{
			cfg: cfg, store: store, notifier: notifier, limits: limits, now: now, log: log, metrics: newMetrics(reg),
			permits: admission.New(admission.Config{
				Capacity: maxEvaluations, Reserve: reservedEvaluations,
				LeastHeldFirst: true,
			}),
			throttledPermits: admission.New(admission.Config{Capacity: maxThrottled, Reserve: 1, LeastHeldFirst: true}),
			outages: &outages{
				exemptTenant: cfg.SelfMonitoringTenant, log: log,
				byTenant: map[string][]outage{},
			},
			alerts:      &tenantCounts{most: maxAlerts, of: map[string]int{}},
			unwritten:   &tenantCounts{most: maxUnwritten, of: map[string]int{}},
			externalURL: sync.OnceValue(cfg.externalURL),
			libraryLog:  slog.New(slog.DiscardHandler), libraryMetrics: newLibraryMetrics(),
		},
		source: source, cluster: cluster, changed: make(chan struct{}, 1), rules: map[string]*tenantRules{},
		groups: map[string]*group{},
	}, nil
}

// RulesChanged has the ruler look for new rules at once, as another process has stored some.
func (r *Ruler) RulesChanged() {
	select {
	case r.changed <- struct{}{}:
	default:
	}
}

// Progress returns, for each group of this process, the time before which its results are stored.
// The keys are only meaningful to rulers.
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

// Groups returns the state of the groups that this process evaluates: those of one tenant or, when it is empty, of all. They are ordered
// by tenant, namespace and name.
func (r *Ruler) Groups(tenantID string) []GroupState {
	r.mu.Lock()
	keys := slices.Sorted(maps.Keys(r.groups))
	groups := make([]*group, 0, len(keys))
	for _, key := range keys {
		if g := r.groups[key]; tenantID == "" || g.tenant == tenantID {
			groups = append(groups, g)
		}
	}
	r.mu.Unlock()
	states := make([]GroupState, 0, len(groups))
	for _, g := range groups {
		if state, ok := g.state(r.now()); ok {
			states = append(states, state)
		}
	}
	return states
}
