// Package haaudit checks that HA deduplication drops only duplicates. A distributor keeps a random sample
// of each standby's series, and checks that the ingesters have these series from the leader. The result
// does not depend on which distributor receives the leader's requests.
//
// See docs/concepts/write-path.md#audits-of-ha-pairs.
package haaudit

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// auditInterval is the minimum time between two audits of a distributor. It bounds the load on ingesters.
	auditInterval = 2 * time.Second
	// auditTimeout limits one audit, because the audits of all tenants wait for it.
	auditTimeout = 10 * time.Second
	// auditPause is the time between an audit and the start of the standby's next sample.
	auditPause = 30 * time.Second
	// idleTime is the time after which a standby or a witness without new samples is removed.
	idleTime = 15 * time.Minute
	// logInterval is the minimum time between two log lines about one standby, or about failed audits.
	logInterval = 10 * time.Minute
	// standbysPerPair limits the standbys of a tenant, as a multiple of its limit on HA pairs.
	standbysPerPair = 8
)

// ProbeFunc reports for each probe whether the tenant has a matching sample.
type ProbeFunc func(ctx context.Context, tenantID string, probes []ingesterapi.Probe) ([]bool, error)

// Auditor audits the standbys that write to one distributor. It is safe for concurrent use.
type Auditor struct {
	probe    ProbeFunc
	limits   tenant.LimitsSource
	accounts *memaccount.Accounts
	log      *slog.Logger

	audits *prometheus.CounterVec
	losing *prometheus.GaugeVec

	// Only Run uses these fields.
	auditedAt       map[string]time.Time // by tenant
	failureLoggedAt time.Time

	mu      sync.Mutex
	tenants map[string]map[hapair.Source]*Standby
}

// New returns an Auditor. accounts and reg may be nil.
func New(
	probe ProbeFunc, limits tenant.LimitsSource, accounts *memaccount.Accounts, log *slog.Logger,
	reg prometheus.Registerer,
) *Auditor {
	return &Auditor{
		probe: probe, limits: limits, accounts: accounts, log: log,
		auditedAt: map[string]time.Time{}, tenants: map[string]map[hapair.Source]*Standby{},
		audits: promauto.With(reg).NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_ha_audits_total",
			Help: "Total number of checks that the series of an HA standby are stored, by result (ok, loss or failed).",
		}, []string{"result"}),
		losing: promauto.With(reg).NewGaugeVec(prometheus.GaugeOpts{
			Name: "duramen_ha_standbys_losing_series",
			Help: "Number of HA standbys whose dropped series are not stored from their leader. Tenants without " +
				"such standbys are omitted.",
		}, []string{"tenant"}),
	}
}

// Run audits the standbys until ctx ends.
func (a *Auditor) Run(ctx context.Context) error {
	for range service.Ticks(ctx, service.Schedule{Interval: auditInterval}) {
		if s := a.next(time.Now()); s != nil {
			a.audit(ctx, s)
		}
		for _, id := range a.tenantIDs() {
			if n := len(a.Losses(id)); n > 0 {
				a.losing.WithLabelValues(id).Set(float64(n))
			} else {
				a.losing.DeleteLabelValues(id)
			}
		}
	}
	return ctx.Err()
}

// Standby returns the state of a replica whose samples are dropped, or nil if the tenant has no room for it.
// It retains the names in source.
func (a *Auditor) Standby(tenantID string, source hapair.Source, now time.Time) *Standby {
	maxPairs := a.limits.For(tenantID).MaxHAClusters
	a.mu.Lock()
	defer a.mu.Unlock()
	standbys := a.tenants[tenantID]
	if s := standbys[source]; s != nil || len(standbys)/standbysPerPair >= maxPairs {
		return s
	}

	s := &Standby{tenant: tenantID, source: source, salt: newSalt(), droppedAt: now, resumeAt: now}
	s.charge = a.accounts.NewCharge(tenantID, memaccount.Audits)
	if s.charge.Grow(s.bytes()) != nil { // The account logs and reports the rejection.
		return nil
	}
	if standbys == nil {
		standbys = map[hapair.Source]*Standby{}
		a.tenants[tenantID] = standbys
	}
	standbys[source] = s
	return s
}

// Losses returns the current findings of a tenant, in no particular order.
func (a *Auditor) Losses(tenantID string) (losses []hapair.Loss) {
	now := time.Now()
	for _, s := range a.standbys(tenantID) {
		if loss := s.loss(now); loss != nil {
			losses = append(losses, *loss)
		}
	}
	return losses
}

// Check is the health check that warns while deduplication loses series. It does not name the tenants,
// because every tenant can see the result.
func (a *Auditor) Check() error {
	affected := slices.DeleteFunc(a.tenantIDs(), func(id string) bool { return len(a.Losses(id)) == 0 })
	if len(affected) == 0 {
		return nil
	}
	return health.AsWarning(fmt.Errorf("HA deduplication drops series that are not stored from the leader "+
		"(affected tenants: %d); see the log or /api/v1/ha_pairs", len(affected)))
}

// next removes the idle standbys, and returns the standby to audit, or nil. Tenants take turns, so that a
// tenant with many pairs does not delay the others.
func (a *Auditor) next(now time.Time) (next *Standby) {
	ids := a.tenantIDs()
	slices.SortFunc(ids, func(x, y string) int { return a.auditedAt[x].Compare(a.auditedAt[y]) })
	var oldest time.Time
	for _, id := range ids {
		for _, s := range a.standbys(id) {
			switch due, began, idle := s.state(now); {
			case idle:
				a.remove(s)
			case due && (next == nil || began.Before(oldest)):
				next, oldest = s, began
			}
		}
		if next != nil {
			a.auditedAt[id] = now
			break
		}
	}
	return next
}

func (a *Auditor) audit(ctx context.Context, s *Standby) {
	now := time.Now()
	sample, witness := s.take(now)
	limited, cancel := context.WithTimeout(ctx, auditTimeout)
	defer cancel()
	loss, witness, err := a.compare(limited, s, sample, witness)
	if err != nil { // The previous finding stays.
		a.audits.WithLabelValues("failed").Inc()
		if ctx.Err() == nil && now.Sub(a.failureLoggedAt) >= logInterval {
			a.failureLoggedAt = now
			a.log.Warn("audit of an HA standby failed", "tenant", s.tenant, "err", err)
		}
		return
	}

	result := "ok"
	if loss != nil {
		result = "loss"
	}
	a.audits.WithLabelValues(result).Inc()
	if s.record(loss, witness, now) {
		a.log.Warn("series of an HA standby are lost", "tenant", s.tenant, "cluster", loss.Cluster,
			"replica", loss.Replica, "checked", loss.Checked, "missing", loss.Missing, "example", loss.Example,
			"fix", "give each set of targets its own cluster label, and all replicas the same relabeling rules")
	}
}

func (a *Auditor) remove(s *Standby) {
	s.close()
	a.mu.Lock()
	delete(a.tenants[s.tenant], s.source)
	last := len(a.tenants[s.tenant]) == 0
	if last {
		delete(a.tenants, s.tenant)
	}
	a.mu.Unlock()
	if last {
		delete(a.auditedAt, s.tenant)
		a.losing.DeleteLabelValues(s.tenant)
	}
}

func (a *Auditor) tenantIDs() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Collect(maps.Keys(a.tenants))
}

func (a *Auditor) standbys(tenantID string) []*Standby {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Collect(maps.Values(a.tenants[tenantID]))
}
