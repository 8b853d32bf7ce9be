package fanout

import (
	"context"
	"errors"
	"math"
	"sync"
	"time"

	"github.com/duramendb/duramen/protocol/incomplete"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/ring"
)

// A request goes to the ingesters of the tenant's shuffle shard immediately. Any other ingester
// receives it only if its tenant list contains the tenant, and does not mark it as empty. The shard is
// only a prediction: results are complete even if distributors have used other rings or shard
// sizes.

const (
	// roundIntervalPerIngester determines how often rules update the tenant lists. It limits a ruler
	// to about 2,000 Tenants calls per second. A fixed interval of a second would be too long, because
	// the rules of a group run one after the other.
	roundIntervalPerIngester = 500 * time.Microsecond
	maxRoundInterval         = time.Second
)

// errUnverified is the warning of a query that skipped unavailable ingesters.
var errUnverified = incomplete.Temporary("too many zones have unavailable ingesters, " +
	"although none of these ingesters is known to hold the tenant")

// Shards provides the size of each tenant's shuffle shard. 0 means all ingesters.
type Shards interface {
	ShardSize(tenantID string) int
}

// shardSize returns the current size of the tenant's shuffle shard.
func (f *Fanout) shardSize(tenantID string) int {
	if f.Shards == nil {
		return 0
	}
	return f.Shards.ShardSize(tenantID)
}

// callIfHolder sends the request to ingester m, unless m does not hold the tenant.
func (g *gathering[T]) callIfHolder(ctx context.Context, m member) (none T, _ error) {
	holds, unlisted, err := g.holds(ctx, m.entry)
	switch {
	case err != nil:
		return none, err
	case holds:
		m.Member = g.f.members.Member(m.entry)
		return g.call(ctx, m)
	case g.absent != nil:
		return g.absent(ctx, m, unlisted)
	}
	return none, nil
}

// holds reports whether ingester m may hold the tenant. If not, it also returns the coverage that m
// would report. That coverage can reveal a replaced disk, or members that this process has missed.
func (g *gathering[T]) holds(ctx context.Context, m ring.Member) (bool, ingesterapi.Coverage, error) {
	unknown := ingesterapi.Coverage{Floor: math.MinInt64}
	if g.shard == nil || g.shard[m.ID] {
		return true, unknown, nil
	}
	list := g.f.listOf(m)
	listed, empty, lastErr := list.lookup(g.tenantID, g.caller.Began)
	if listed {
		if call := list.refreshIfOld(m); call != nil {
			g.f.calls.Go(func() { g.f.updateList(list, call) })
		}
		return true, unknown, nil
	}
	if lastErr != nil && g.unverified {
		return false, withDeletedBlocks(unknown, empty), nil
	}

	call, start := list.callAfter(m, g.caller.Began)
	if start {
		g.f.calls.Go(func() { g.f.updateList(list, call) })
	}
	// An unresponsive ingester would otherwise delay the queries of all tenants by listTimeout or more.
	// The call continues in the background, and detects a recovery.
	var stillFailing <-chan time.Time
	if lastErr != nil && g.f.members.Failing(m) {
		stillFailing = time.After(hedgeAfter)
	}
	select {
	case <-ctx.Done():
		return false, unknown, context.Cause(ctx)
	case <-stillFailing:
		return false, unknown, lastErr
	case <-call.done:
	}

	listed, empty, _ = list.lookup(g.tenantID, g.caller.Began)
	if listed || call.err != nil && g.unverified {
		return listed, withDeletedBlocks(unknown, empty), nil
	}
	return false, withDeletedBlocks(call.unlisted, empty), call.err
}

// withDeletedBlocks returns the coverage of an ingester with the floor and the manifest versions of an
// empty tenant. The query needs them to find the ingester's former samples in the bucket. If empty is
// nil, the coverage is unchanged.
func withDeletedBlocks(held ingesterapi.Coverage, empty *ingesterapi.Coverage) ingesterapi.Coverage {
	if empty != nil {
		held.Floor, held.DeletedVersion, held.NewestVersion = empty.Floor, empty.DeletedVersion, empty.NewestVersion
	}
	return held
}

// gatherUnverified repeats a request that found no quorum because of ingesters that are not known
// to hold the tenant. It skips these ingesters, and requires all other ingesters of all zones.
func gatherUnverified[T any](ctx context.Context, f *Fanout, q request[T], cause error) (gathered[T], error) {
	q.unverified, q.degraded = true, true
	got, err := gather(ctx, f, f.rings.Ring(), q)
	if errors.As(err, new(*quorumError)) {
		return got, cause // It describes the regular quorum.
	}
	if err != nil {
		return got, err
	}

	f.metrics.unverified.Inc()
	f.unverifiedLog.Do(func() {
		f.log.WarnContext(ctx, "query skipped unavailable ingesters that are not known to hold the tenant",
			"tenant", q.tenantID, "err", cause)
	})
	return got, nil
}

// begin returns caller with Began set. It delays a rule that needs tenant lists until the next
// round. It returns early if ctx is done, in which case the first request fails.
func (f *Fanout) begin(ctx context.Context, caller tiered.Caller, tenantID string) tiered.Caller {
	if caller.Began.IsZero() {
		caller.Began = time.Now()
	}
	r := f.rings.Ring()
	if !caller.Rule || r.Shard(tenantID, f.shardSize(tenantID)) == nil {
		return caller
	}

	interval := min(time.Duration(len(r.Ingesters()))*roundIntervalPerIngester, maxRoundInterval)
	if wait := time.Until(f.rounds.join(caller.Began, interval)); wait > 0 {
		select {
		case <-ctx.Done():
		case <-time.After(wait):
		}
	}
	return caller
}

// ruleRounds releases rule queries in batches, so that they share Tenants calls. It affects only
// the number of calls, not the results. The zero value is ready to use.
type ruleRounds struct {
	mu               sync.Mutex
	previous, latest time.Time // starts of the last two rounds; latest may be in the future
}

// join returns the start of the round for a query that began at the given time.
func (r *ruleRounds) join(began time.Time, interval time.Duration) time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	if began.Before(r.previous) {
		return r.previous
	}
	if began.After(r.latest) {
		r.previous, r.latest = r.latest, r.latest.Add(interval)
		if now := time.Now(); now.After(r.latest) {
			r.latest = now
		}
	}
	return r.latest
}
