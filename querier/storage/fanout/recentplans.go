package fanout

import (
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// planLifetime is the maximum time for which a plan replaces the Plan calls of later queries. It
// bounds the delay with which those queries learn of a new manifest version from the ingesters.
const planLifetime = time.Second

// recentPlans holds the coverage that the ingesters recently reported for each tenant. It lets a
// query skip the Plan calls, which cost as much CPU as a small Select, unless it needs them for a proof.
//
// A remembered coverage only predicts that the query will succeed. Correctness does not depend on
// it, because session.check verifies the coverage and the epoch in every response of the
// quorum. If too few zones pass the check, session.planLate sends the Plan calls.
//
// The zero value is ready to use, and is safe for concurrent use.
type recentPlans struct {
	mu sync.Mutex
	// All plans were made with the ring that has this epoch, and all expire at the same time.
	epoch    uint64
	expires  time.Time
	byTenant map[string]recentPlan

	suspendedUntil time.Time
	// tenantSuspendedUntil is indexed by a hash of the tenant ID, which bounds its size. A collision
	// only makes another tenant send Plan calls.
	tenantSuspendedUntil [1024]time.Time
}

// recentPlan summarizes the responses of a quorum of ingesters.
type recentPlan struct {
	held      ingesterapi.Coverage
	knownFrom int64 // see proof.knownFrom
}

// add records the plan of ingesters whose rings have the given epoch.
func (p *recentPlans) add(tenantID string, epoch uint64, plan recentPlan) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := time.Now(); epoch != p.epoch || !now.Before(p.expires) {
		p.epoch, p.expires = epoch, now.Add(planLifetime)
		p.byTenant = map[string]recentPlan{}
	}
	plan.held.Stored = nil // The next write makes the commit counts outdated.
	p.byTenant[tenantID] = plan
}

// get returns the tenant's plan if it is recent and belongs to the ring with the given epoch.
func (p *recentPlans) get(tenantID string, epoch uint64) (recentPlan, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	plan, ok := p.byTenant[tenantID]
	now := time.Now()
	suspended := now.Before(p.suspendedUntil) || now.Before(*p.suspensionOf(tenantID))
	return plan, ok && epoch == p.epoch && now.Before(p.expires) && !suspended
}

// suspend makes all queries send Plan calls for avoidDuration. It is called if an ingester fails or
// is slow, because only the Plan calls wait for a quorum, update the ring, and distinguish a slow
// ingester from an expensive query.
func (p *recentPlans) suspend() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.suspendedUntil = time.Now().Add(avoidDuration)
}

// suspendTenant is like suspend for one tenant. It is called after a slow or rejected request,
// which the tenant's own queries may have caused.
func (p *recentPlans) suspendTenant(tenantID string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	*p.suspensionOf(tenantID) = time.Now().Add(avoidDuration)
}

func (p *recentPlans) suspensionOf(tenantID string) *time.Time {
	return &p.tenantSuspendedUntil[xxhash.Sum64String(tenantID)%uint64(len(p.tenantSuspendedUntil))]
}
