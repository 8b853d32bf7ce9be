package fanout

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

const (
	// hedgeAfter is how long to wait for an ingester to respond to a normally fast request before
	// also sending the request to another zone. It is long enough to ignore garbage collection
	// pauses, and short enough that a dashboard user barely notices it.
	hedgeAfter = 250 * time.Millisecond
	// lightweightTimeout is the timeout of ingester requests that are normally served almost
	// immediately. It leaves time for the ingester to reopen a tenant's closed TSDB.
	lightweightTimeout = 10 * time.Second
	// minBackoff and maxBackoff bound the delay between attempts to reach a quorum of zones.
	minBackoff, maxBackoff = 25 * time.Millisecond, 200 * time.Millisecond
)

// member is an ingester's client together with its ring entry.
type member struct {
	Member
	entry ring.Member
	// maxEpoch is the newest epoch of the membership record with which a response counts.
	maxEpoch uint64
	// zone is the name of the ingester's zone, and inBestZone is true if that zone was called first, or
	// replaces a failed best zone.
	zone       string
	inBestZone bool
}

// request describes a read RPC that the gather function sends to ingesters. The RPC goes to the
// ingesters that hold the tenant, in enough zones to form a quorum.
type request[T any] struct {
	op        string // name of the operation, for error messages
	tenantID  string
	shardSize int
	caller    tiered.Caller // Began must be set
	// preferred lists the zones to query first. If it is empty, the zone of this process is
	// preferred.
	preferred []string
	// confirmed lists the zones that have shown during this query that they know no newer record. Later
	// epochs do not affect the samples that were acknowledged before.
	confirmed []string
	// rotation selects the order of the zones that are not preferred. Requests with the same
	// nonzero value use the same order. With 0 and no preferred zones, the order changes with each
	// request.
	rotation uint64
	// degraded accepts a result that needs a warning. See ring.Ring.ReadQuorum.
	degraded bool
	// unverified skips unavailable ingesters that are not known to hold the tenant.
	unverified bool
	call       func(ctx context.Context, m member) (T, error)
	// absent replaces call for an ingester that does not hold the tenant. If it is nil, the response
	// of such an ingester is the zero value.
	absent func(ctx context.Context, m member, held ingesterapi.Coverage) (T, error)
	// drop releases a response that is no longer needed. If drop is set, the contexts of the
	// returned responses stay active until gathered.end is called.
	drop func(T)
	// lightweight marks a request that ingesters normally serve almost immediately, so a slow
	// response is hedged. Other requests are not hedged, because their duration depends on the
	// query. Their connection detects an ingester that stops responding.
	lightweight bool
	// unplanned marks the first request of a query that sent no Plan calls. It is hedged although it
	// may be expensive, because no earlier response has shown that the ingesters are responsive.
	unplanned bool
}

// gathered holds the ingesters' responses to one read request. It includes every ingester in enough
// zones to form a quorum.
type gathered[T any] struct {
	ring       *ring.Ring
	zones      []string
	degraded   bool // copied from the request
	unverified bool // copied from the request
	responses  []T
	end        func() // cancels the contexts of the responses
	// bestZone is the index in zones of the zone whose members had inBestZone, or -1.
	bestZone int
}

// gatherWithRetry sends a request to the ingesters of a quorum of zones. If too few zones respond,
// it retries for up to Fanout.QuorumWait. The wait starts after the first attempt, which can take
// longer than that to detect silent ingesters.
func gatherWithRetry[T any](ctx context.Context, f *Fanout, q request[T]) (gathered[T], error) {
	var until time.Time
	backoff := minBackoff
	for {
		got, err := gather(ctx, f, f.rings.Ring(), q)
		var quorumErr *quorumError
		if err == nil || !errors.As(err, &quorumErr) {
			return got, err
		}

		if quorumErr.degradable && !q.degraded {
			degraded := q
			degraded.degraded = true
			if got, err = gather(ctx, f, f.rings.Ring(), degraded); !errors.As(err, &quorumErr) {
				return got, err
			}
		}
		if quorumErr.onlyLists && q.caller.CarriesWarnings {
			if got, err = gatherUnverified(ctx, f, q, err); !errors.As(err, &quorumErr) {
				return got, err
			}
		}
		if until.IsZero() {
			until = time.Now().Add(f.QuorumWait)
		}
		if !time.Now().Before(until) {
			return got, err
		}

		select {
		case <-ctx.Done():
			return got, errors.Join(ctx.Err(), err)
		case <-time.After(min(backoff, time.Until(until))):
			backoff = min(2*backoff, maxBackoff)
		}
	}
}

// zoneCall tracks the calls to all ingesters of one zone.
type zoneCall[T any] struct {
	name      string
	end       context.CancelFunc
	responses []T
	waiting   map[string]bool // IDs of the ingesters that have not responded yet
	failed    bool
	hedged    bool
}

// response is the result of the call to one ingester.
type response[T any] struct {
	zone  *zoneCall[T]
	from  ring.Member
	value T
	err   error
}

// gathering holds the state of one request to a quorum of ingester zones while the responses
// arrive. Only the goroutine that runs gather may modify it.
type gathering[T any] struct {
	request[T]
	f           *Fanout
	ctx         context.Context //nolint:containedctx // A gathering lives only as long as the call of gather.
	epoch       uint64
	c           candidates
	shard       map[string]bool // see ring.Ring.Shard
	called      []*zoneCall[T]  // the zones called so far, in the order of c.zones
	best        *zoneCall[T]    // see member.inBestZone
	responses   chan response[T]
	done        chan struct{} // closed once no more responses are received
	hedge       *time.Timer
	failed      []missing
	failedLists int // number of zones that failed with errNoTenantList
	// failedConfirmed counts the confirmed zones that failed. changed counts only tiered.ErrIngestersChanged.
	failedConfirmed, changed int
	// limited is the number of zones that failed because an ingester reached its limit of
	// concurrent reads. retryAfter is the longest retry delay that these ingesters requested.
	limited    int
	retryAfter time.Duration
}

// gather sends the request q to the ingesters, and returns their responses once a quorum of zones
// has responded. A zone counts only if all of its ingesters have responded.
//
// If an ingester fails, gather immediately tries another zone. For lightweight and unplanned
// requests, it also does so if an ingester is slow. If too few zones remain for a quorum, the error
// wraps a quorumError. Calls that are no longer needed are canceled, and Fanout.Close waits for
// their goroutines.
func gather[T any](ctx context.Context, f *Fanout, r *ring.Ring, q request[T]) (got gathered[T], err error) {
	g := &gathering[T]{
		request:   q,
		f:         f,
		ctx:       ctx,
		c:         f.orderZones(r, q.degraded, q.preferred, q.rotation),
		epoch:     r.Epoch(),
		shard:     r.Shard(q.tenantID, q.shardSize),
		responses: make(chan response[T]),
		done:      make(chan struct{}),
		hedge:     time.NewTimer(hedgeAfter),
	}
	defer readcost.Of(ctx).Wait(readcost.Ingesters)()
	defer g.hedge.Stop()
	defer close(g.done)

	if q.unverified {
		g.c.need = max(g.c.need, r.RF(), len(g.c.zones)+len(g.c.missing))
	}
	for _, m := range g.c.missing {
		f.metrics.missing.WithLabelValues(reasonLostDisk).Inc()
		f.log.DebugContext(ctx, "ingester zone excluded from query", "zone", m.zone, "reason", m.why)
	}
	for len(g.called) < g.c.need && g.callNextZone() {
	}

	for err == nil {
		complete, possible := 0, len(g.c.zones)-len(g.called)
		for _, z := range g.called {
			if !z.failed {
				possible++
				if len(z.waiting) == 0 {
					complete++
				}
			}
		}
		switch {
		case complete >= g.c.need:
			got = g.finish()
			got.ring = r
			return got, nil
		case possible < g.c.need:
			err = g.quorumFailed(r)
		default:
			err = g.wait()
		}
	}

	for _, z := range g.called {
		g.abandon(z)
	}
	return got, err
}

// quorumFailed returns the error for a request that can no longer reach a quorum of ingester zones.
// The error is errkind.Limited if every failure was caused by an ingester's read limit, and
// errkind.Unavailable otherwise.
func (g *gathering[T]) quorumFailed(r *ring.Ring) error {
	g.f.metrics.noQuorum.Inc()
	err := noQuorum(r, g.c, g.failed)
	err.onlyLists = g.failedLists > 0 && g.failedLists == len(g.failed)
	err.onlyChanges = g.changed > 0 && g.changed == g.failedConfirmed
	if g.limited > 0 && g.limited == len(g.failed) {
		return &errkind.Error{Kind: errkind.Limited, RetryAfter: g.retryAfter, Err: err}
	}
	return &errkind.Error{Kind: errkind.Unavailable, RetryAfter: retryAfter, Err: err}
}

// callNextZone calls all ingesters of the next zone, each in its own goroutine. It returns false if
// no zone is left.
func (g *gathering[T]) callNextZone() bool {
	if len(g.called) == len(g.c.zones) {
		return false
	}

	from := g.c.zones[len(g.called)]
	z := &zoneCall[T]{name: from.Name, waiting: map[string]bool{}}
	g.called = append(g.called, z)
	var ctx context.Context
	if g.lightweight {
		ctx, z.end = context.WithTimeoutCause(g.ctx, lightweightTimeout, errTooSlow)
	} else {
		ctx, z.end = context.WithCancel(g.ctx)
	}

	maxEpoch := g.epoch
	if slices.Contains(g.confirmed, from.Name) {
		maxEpoch = math.MaxUint64
	}
	best := g.best == nil || g.best.failed
	if best {
		g.best = z
	}
	for _, m := range from.Members {
		z.waiting[m.ID] = true
		g.f.calls.Go(func() {
			value, err := g.callIfHolder(ctx, member{entry: m, maxEpoch: maxEpoch, zone: z.name, inBestZone: best})
			if cause := context.Cause(ctx); err != nil && cause != nil {
				err = cause
			}
			select {
			case g.responses <- response[T]{z, m, value, err}:
			case <-g.done:
				if err == nil && g.drop != nil {
					g.drop(value)
				}
			}
		})
	}
	g.hedge.Reset(hedgeAfter)
	return true
}

// wait waits for the next response from an ingester and handles it. If none arrives within the
// hedging delay, wait may send the request to one additional zone for each slow zone.
func (g *gathering[T]) wait() error {
	select {
	case <-g.ctx.Done():
		return fmt.Errorf("%s: stopped waiting for responses from ingesters: %w", g.op, context.Cause(g.ctx))
	case a := <-g.responses:
		return g.handleResponse(a)
	case <-g.hedge.C:
	}

	if !g.lightweight && !g.unplanned {
		return nil
	}
	for _, z := range g.called {
		if z.failed || z.hedged || len(z.waiting) == 0 {
			continue
		}
		z.hedged = true
		// Plan the tenant's next queries, so that a series of expensive requests is not hedged.
		g.f.plans.suspendTenant(g.tenantID)
		if g.lightweight { // The slow response to another request can be caused by the query.
			for id := range z.waiting {
				g.f.avoid(id)
			}
		}
		if g.callNextZone() {
			g.f.metrics.hedges.Inc()
		}
	}
	return nil
}

// handleResponse records one ingester's response, and fails over to another zone if the ingester
// returned an error. It returns an error only if the whole request must fail.
func (g *gathering[T]) handleResponse(resp response[T]) error {
	z := resp.zone
	switch {
	case resp.err == nil:
		delete(z.waiting, resp.from.ID)
		z.responses = append(z.responses, resp.value)
		if z.failed {
			g.dropResponses(z)
		}
		return nil
	case g.ctx.Err() != nil:
		return fmt.Errorf("%s: %w", g.op, context.Cause(g.ctx))
	case z.failed:
		return nil
	case isPermanent(resp.err):
		return fmt.Errorf("ingester %s: %w", resp.from.ID, resp.err)
	}

	if errkind.Of(resp.err) == errkind.Limited {
		g.limited++
		g.retryAfter = max(g.retryAfter, errkind.RetryAfter(resp.err))
		g.f.plans.suspendTenant(g.tenantID)
	} else {
		g.f.plans.suspend()
	}
	if errors.Is(resp.err, errNoTenantList) {
		g.failedLists++
	}
	if slices.Contains(g.confirmed, z.name) {
		g.failedConfirmed++
		if errors.Is(resp.err, tiered.ErrIngestersChanged) {
			g.changed++
		}
	}
	why := missing{z.name, fmt.Sprintf("ingester %s (%s): %s", resp.from.ID, resp.from.Address, resp.err)}
	g.failed = append(g.failed, why)
	g.f.metrics.missing.WithLabelValues(reasonUnreachable).Inc()
	g.f.log.DebugContext(g.ctx,
		"incomplete query response from the ingesters of a zone", "zone", why.zone, "reason", why.why)

	g.abandon(z)
	if !z.hedged && g.callNextZone() { // a hedged zone already has a replacement
		g.f.metrics.failovers.Inc()
	}
	return nil
}

// finish returns the ingesters' responses from as many zones as the quorum requires. A zone counts
// only if all of its ingesters have responded. The requests to the other zones are abandoned.
func (g *gathering[T]) finish() gathered[T] {
	var ends []context.CancelFunc
	got := gathered[T]{degraded: g.degraded, unverified: g.unverified, bestZone: -1, end: func() {
		for _, end := range ends {
			end()
		}
	}}

	for _, z := range g.called {
		if z.failed || len(z.waiting) > 0 || len(got.zones) == g.c.need {
			g.abandon(z)
			continue
		}
		if z == g.best {
			got.bestZone = len(got.zones)
		}
		got.zones = append(got.zones, z.name)
		got.responses = append(got.responses, z.responses...)
		ends = append(ends, z.end)
	}
	if g.drop == nil {
		got.end()
	}
	return got
}

// abandon marks a zone as failed for this query. It cancels the requests to the zone's ingesters
// and frees the responses received from them.
func (g *gathering[T]) abandon(z *zoneCall[T]) {
	z.failed = true
	z.end()
	g.dropResponses(z)
}

func (g *gathering[T]) dropResponses(z *zoneCall[T]) {
	for _, resp := range z.responses {
		if g.drop != nil {
			g.drop(resp)
		}
	}
	z.responses = nil
}
