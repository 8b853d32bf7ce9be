package hapair

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// idleAfter is the time without a renewal after which the exact end of a term is saved.
	idleAfter = 5 * time.Minute
	// pairRetention is how long an idle pair is kept. It is longer than the default out-of-order
	// window, so that a pair that returns can still deliver its backlog.
	pairRetention = 6 * time.Hour
	// floorRetention is how long a tenant without pairs is kept for the sake of its floor.
	floorRetention = 24 * time.Hour
	// voterTenantBytes and voterPairBytes are charged to the tenant's account, the latter together with
	// the cluster name and the terms.
	voterTenantBytes = 2 << 10
	voterPairBytes   = 1 << 10

	// A pair is flapping if it had flappingChanges leaders within flappingWindow. A rolling update of
	// a pair causes at most two changes.
	flappingChanges = 6
	flappingWindow  = 15 * time.Minute
)

var errNotVoter = errors.New("the ingester is not a voter according to its copy of the ring")

// tenantRecord is the persistent state of one tenant.
type tenantRecord struct {
	Pairs map[string]history `json:"pairs"` // by cluster name
	// Floor covers the terms of the expired pairs. A pair that returns is treated as new, and must
	// not lease that time again.
	Floor int64 `json:"floor"`

	// fragmented is true if pairs were appended since the whole record was saved. The next sweep saves it.
	fragmented bool
}

// voterTenant is a tenantRecord with its lock, which is held while the record is saved.
type voterTenant struct {
	tenantRecord

	mu         sync.Mutex
	charge     memaccount.Charge
	removed    bool
	appendable bool // true if the last write of the record succeeded in this process
}

// voterHost connects a Voter to its ingester.
type voterHost interface {
	seat() seat
	// announce publishes tenure.Reserved in the ring.
	announce(reserved int64)
	isDeleting(tenantID string) bool
}

// Voter leases sample time to the replicas of HA pairs. Every ingester has a Voter, but it responds
// to claims only while the ring lists the ingester as a voter. It is safe for concurrent use.
type Voter struct {
	host   voterHost
	store  store
	limits tenant.LimitsSource
	now    func() time.Time
	log    *slog.Logger

	accounts *memaccount.Accounts // may be nil

	mu          sync.Mutex
	tenure      tenure
	interrupted bool // see tenure.renew
	tenants     map[string]*voterTenant

	failovers, saveFailures prometheus.Counter
	pairs, flapping         prometheus.Gauge
}

func newVoter(
	host voterHost, s store, limits tenant.LimitsSource, now func() time.Time, log *slog.Logger,
	reg prometheus.Registerer,
) *Voter {
	f := promauto.With(reg)
	return &Voter{
		host: host, store: s, limits: limits, now: now, log: log,
		interrupted: true, tenants: map[string]*voterTenant{},
		failovers: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_ha_failovers_total",
			Help: "Total number of times that this ingester voted for a new leader of an existing HA pair.",
		}),
		saveFailures: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_ha_save_failures_total",
			Help: "Total number of failed writes of HA leases to disk. The ingester cannot vote while they fail.",
		}),
		pairs: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_ha_pairs",
			Help: "Number of HA pairs that this ingester tracks, across all tenants.",
		}),
		flapping: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_ha_flapping_pairs",
			Help: "Number of HA pairs that had at least 6 leaders in the last 15 minutes.",
		}),
	}
}

// load restores the state from the store. It must be called before all other methods.
func (v *Voter) load() error {
	saved, err := v.store.load()
	if err != nil {
		return err
	}

	now := v.now()
	limit := min(saved.tenure.Reserved, now.UnixMilli()+maxReserveAhead)
	if saved.incomplete {
		// The lost terms could have covered any time up to the limit, which may itself be lost.
		saved.tenure.Floor = max(saved.tenure.Floor, cmp.Or(limit, now.UnixMilli()+reach)+gap)
		if err := v.store.saveTenure(saved.tenure); err != nil {
			return err
		}
	}
	v.tenure = saved.tenure

	// The last term of an active pair may have grown since it was saved, but not beyond Reserved.
	for id, record := range saved.tenants {
		for cluster, h := range record.Pairs {
			record.Pairs[cluster] = h.restore(limit, now, v.tenure.Floor)
		}
		v.tenants[id] = &voterTenant{tenantRecord: record, charge: v.accounts.NewCharge(id, memaccount.HAPairs)}
		v.tenants[id].chargeRecord()
	}
	return nil
}

// claim applies a claim and returns the pair's terms. A new term is on disk before it is returned.
func (v *Voter) claim(c claim) (vote, error) {
	now := v.now()
	floor, err := v.renewTenure(v.host.seat(), now)
	if err != nil {
		return vote{}, err
	}
	if v.host.isDeleting(c.Tenant) {
		return vote{TenantDeleted: true}, nil
	}
	limits := v.limits.For(c.Tenant)
	timeout, maxClusters := limits.HAFailoverTimeout, limits.MaxHAClusters

	t, err := v.lockTenant(c.Tenant)
	if err != nil {
		return vote{}, err
	}
	defer t.mu.Unlock()
	old, known := t.Pairs[c.Cluster]
	// A history may grow even if the account is full, because maxTerms bounds it. Forgetting a term would
	// discard samples, and rejecting the claim would stop a healthy pair.
	others := t.charge.Bytes() - t.pairBytes(c.Cluster)
	defer func() { t.charge.Force(others + t.pairBytes(c.Cluster)) }()
	if !known {
		if len(t.Pairs) >= maxClusters {
			return vote{TooManyClusters: true}, nil
		}
		if err := t.charge.Grow(historyBytes(c.Cluster, old)); err != nil {
			return vote{}, err
		}
		old.Floor = t.Floor
	}

	h := old.apply(c, now, floor, timeout)
	before, after := old.last(), h.last()
	switch {
	case slices.Equal(h.Terms, old.Terms):
	case h.grewUnsaved(old):
		t.Pairs[c.Cluster] = h
	default:
		h.Bound = cmp.Or(after.Until+unsavedGrowth, 1) // 0 marks an older format.
		if err := v.savePair(c.Tenant, t, c.Cluster, h); err != nil {
			return vote{}, err
		}
	}

	if known && after.Replica != before.Replica {
		v.failovers.Inc()
		v.log.Info("HA pair has a new leader", "tenant", c.Tenant, "cluster", c.Cluster, "leader", after.Replica,
			"previous", before.Replica, "from", time.UnixMilli(after.From).UTC(), "split_vote", c.Elected)
	}
	return vote{Terms: h.Terms, Floor: max(floor, h.Floor)}, nil
}

// renewTenure ensures that the voter may lease time at now, and returns its floor.
func (v *Voter) renewTenure(s seat, now time.Time) (floor int64, err error) {
	v.mu.Lock()
	if !s.voting {
		v.interrupted = true
		v.mu.Unlock()
		return 0, errNotVoter
	}
	old, next := v.tenure, v.tenure.renew(s, now.UnixMilli(), v.interrupted)
	if next != old {
		err = v.store.saveTenure(next)
	}
	if err == nil {
		v.tenure, v.interrupted = next, false
	}
	v.mu.Unlock()

	if err != nil {
		v.saveFailures.Inc()
		return 0, fmt.Errorf("save the HA lease limit: %w", err)
	}
	if next.Reserved > s.own {
		v.host.announce(next.Reserved)
	}
	if next.Floor != old.Floor {
		v.log.Warn("this ingester replaces an HA voter and does not vote on earlier samples",
			"votes_from", time.UnixMilli(next.Floor).UTC())
	}
	return next.Floor, nil
}

// lockTenant returns the locked record of a tenant, and creates it if necessary.
func (v *Voter) lockTenant(id string) (*voterTenant, error) {
	for {
		v.mu.Lock()
		t := v.tenants[id]
		if t == nil {
			t = &voterTenant{tenantRecord: tenantRecord{Pairs: map[string]history{}, Floor: noFloor}}
			t.charge = v.accounts.NewCharge(id, memaccount.HAPairs)
			if err := t.charge.Grow(voterTenantBytes); err != nil {
				v.mu.Unlock()
				return nil, err
			}
			v.tenants[id] = t
		}
		v.mu.Unlock()

		t.mu.Lock()
		if !t.removed {
			return t, nil
		}
		t.mu.Unlock()
	}
}

// chargeRecord sets the charge to the size of the record. The caller must hold t.mu.
func (t *voterTenant) chargeRecord() {
	bytes := int64(voterTenantBytes)
	for cluster, h := range t.Pairs {
		bytes += historyBytes(cluster, h)
	}
	t.charge.Force(bytes)
}

// pairBytes returns the charge for a pair, or 0 if the pair is unknown. The caller must hold t.mu.
func (t *voterTenant) pairBytes(cluster string) int64 {
	if h, known := t.Pairs[cluster]; known {
		return historyBytes(cluster, h)
	}
	return 0
}

func historyBytes(cluster string, h history) int64 {
	return voterPairBytes + int64(len(cluster)) + termsBytes(h.Terms)
}

// savePair saves the history of one pair and then stores it in t. It normally writes only that pair,
// because a single request can change all pairs of a tenant. The caller must hold t.mu.
func (v *Voter) savePair(id string, t *voterTenant, cluster string, h history) error {
	if !t.appendable {
		next := tenantRecord{Pairs: maps.Clone(t.Pairs), Floor: t.Floor}
		next.Pairs[cluster] = h
		return v.saveTenant(id, t, next)
	}

	t.fragmented = true
	if err := v.store.appendPairs(id, tenantRecord{Pairs: map[string]history{cluster: h}, Floor: t.Floor}); err != nil {
		return v.saveFailed(t, err)
	}
	t.Pairs[cluster] = h
	return nil
}

// saveTenant saves next and then makes it the record of t. The caller must hold t.mu.
func (v *Voter) saveTenant(id string, t *voterTenant, next tenantRecord) error {
	if err := v.store.saveTenant(id, next); err != nil {
		return v.saveFailed(t, err)
	}
	t.tenantRecord, t.appendable = next, true
	t.chargeRecord()
	return nil
}

// saveFailed records a failed write, after which the content of the tenant's file is unknown.
func (v *Voter) saveFailed(t *voterTenant, err error) error {
	t.appendable = false
	v.saveFailures.Inc()
	return fmt.Errorf("save the HA leases: %w", err)
}

// keepSeat renews the tenure between claims. A successor relies on the announced limit being
// current even if the first claim after a pause arrives during the handover. keepSeat must be called
// about once per second. It writes nothing in an installation that has never had an HA pair.
func (v *Voter) keepSeat() error {
	s := v.host.seat()
	if !s.inUse {
		return nil
	}
	if _, err := v.renewTenure(s, v.now()); !errors.Is(err, errNotVoter) {
		return err
	}
	return nil
}

// sweep marks and removes idle pairs, saves fragmented records, and updates the gauges.
func (v *Voter) sweep() error {
	v.mu.Lock()
	tenants := maps.Clone(v.tenants)
	v.mu.Unlock()

	var errs []error
	var pairs, flapping float64
	for id, t := range tenants {
		now, deleting := v.now(), v.host.isDeleting(id)
		t.mu.Lock()
		errs = append(errs, v.sweepTenant(id, t, now, deleting))
		for _, h := range t.Pairs {
			pairs++
			if n := len(h.Changes); n >= flappingChanges && now.Sub(h.Changes[n-flappingChanges]) < flappingWindow {
				flapping++
			}
		}
		t.mu.Unlock()
	}
	v.pairs.Set(pairs)
	v.flapping.Set(flapping)
	return errors.Join(errs...)
}

// sweepTenant expires the idle pairs of a tenant, or all pairs if the tenant is being deleted. The
// caller must hold t.mu.
func (v *Voter) sweepTenant(id string, t *voterTenant, now time.Time, deleting bool) error {
	if len(t.Pairs) == 0 && t.Floor < now.Add(-floorRetention).UnixMilli() {
		if err := v.store.removeTenant(id); err != nil {
			return err
		}
		v.mu.Lock()
		delete(v.tenants, id)
		v.mu.Unlock()
		t.removed = true
		t.charge.Release()
		return nil
	}

	next, changed := tenantRecord{Pairs: maps.Clone(t.Pairs), Floor: t.Floor}, t.fragmented
	for cluster, h := range t.Pairs {
		switch idle := now.Sub(h.Renewed); {
		case deleting || idle >= pairRetention:
			delete(next.Pairs, cluster)
			next.Floor, changed = max(next.Floor, h.last().Until+gap), true
		case idle >= idleAfter && !h.Idle:
			h.Idle, changed = true, true
			next.Pairs[cluster] = h
		}
	}
	if !changed {
		return nil
	}
	return v.saveTenant(id, t, next)
}

// status returns the pairs of a tenant in unspecified order.
func (v *Voter) status(tenantID string) (pairs []Pair) {
	v.mu.Lock()
	t := v.tenants[tenantID]
	v.mu.Unlock()
	if t == nil {
		return nil
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	for cluster, h := range t.Pairs {
		pairs = append(pairs, Pair{
			Cluster: cluster, Leader: h.last().Replica,
			Elected: h.Elected.UnixMilli(), Renewed: h.Renewed.UnixMilli(),
		})
	}
	return pairs
}
