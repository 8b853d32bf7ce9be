package replication

import (
	"context"
	"errors"
	"math"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// maxPooledItems keeps the buffers of a very large write from staying in memory. A push whose
// per-series buffers have room for more elements than this is not returned to the pool.
const maxPooledItems = 32 << 10

// push holds the state of one attempt to write a batch of samples to its ingesters. It is returned
// to a sync.Pool when the last ingester request completes, which may be after Replicator.Push has
// returned.
type push struct {
	r        *Replicator
	tenantID string
	b        *ingesterapi.Batch // owned by the caller; nil after the attempt has ended
	minute   uint32
	deadline time.Time
	ctx      context.Context //nolint:containedctx // It outlives the request, so that late subrequests can finish.
	cancel   context.CancelFunc
	timer    *time.Timer
	signal   chan struct{} // wakes the goroutine that runs wait

	cache        *seriesCache
	cacheEpoch   uint64
	placement    *placement
	handles      []handle // one for each series of the batch
	created      []handle // entries that this push has added to the cache
	labeled      []labeledSeries
	unplaced     []int32       // indexes of series whose cache entries have an outdated placement
	tsdbs        []tsdbEpoch   // TSDB state at the start of routing, indexed by member number
	filling      []*subrequest // subrequests that are being filled, indexed by member number
	prefetched   uint32
	sentDeletion int64 // Batch.LastDeletion of the subrequests

	mu          sync.Mutex
	tracker     tracker
	subrequests []*subrequest
	refCount    int  // number of in-flight subrequests, plus one until the attempt ends
	ended       bool // true after the attempt has ended
	// minDeletion and maxDeletion bound PushResult.LastDeletion of the responses.
	minDeletion, maxDeletion int64
}

// attempt makes one attempt to replicate a batch. It splits the batch into one subrequest per
// ingester, sends these, and waits for a quorum. It returns errReroute if the batch must be split
// again, for example after a ring change.
func (r *Replicator) attempt(
	ctx context.Context, tenantID string, b *ingesterapi.Batch, deadline time.Time, res *ingesterapi.PushResult,
) (err error) {
	if !r.begin() {
		return unavailable(errClosed)
	}

	p, _ := r.pushes.Get().(*push)
	if p == nil {
		p = &push{signal: make(chan struct{}, 1)}
	}
	p.r, p.tenantID, p.b = r, tenantID, b
	p.deadline = deadline
	p.refCount = 1
	p.minute = uint32(r.now().Unix() / 60)
	p.ctx, p.cancel = context.WithTimeout(context.WithoutCancel(ctx), lateTimeout)
	defer func() {
		if err == nil {
			p.dropRejected(res)
		} else {
			p.dropCreated()
		}
		p.end()
	}()

	p.cache = r.caches.Get(tenantID, p.minute)
	p.sentDeletion = p.cache.lastDeletion.Load()
	p.minDeletion, p.maxDeletion = math.MaxInt64, 0
	if r.inflight.Load() >= r.cfg.MaxInflightBytes || p.cache.inflight.Load() >= r.tenantShare() {
		return unavailable(errInflight)
	}
	if err := p.route(); err != nil {
		if errors.Is(err, errReroute) || p.waitForRing(ctx) {
			return errReroute
		}
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}

	p.tracker.begin(p.placement.snapshot.ring.Quorum())
	p.send(p.subrequests)
	if err := p.wait(ctx); err != nil {
		return err
	}
	if p.missedDeletion() {
		return errReroute
	}
	return p.fillResult(res)
}

// missedDeletion reports whether a replica has handled samples without knowing a series deletion that could cover
// them. That deletion would later hide the replica's copies, so the write must be repeated with Batch.LastDeletion.
// Every quorum includes a replica that knows all confirmed deletions.
func (p *push) missedDeletion() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.maxDeletion <= max(p.minDeletion, p.sentDeletion) || !p.b.HasSampleUpTo(p.maxDeletion) {
		return false
	}
	p.cache.lastDeletion.Store(max(p.cache.lastDeletion.Load(), p.maxDeletion))
	return true
}

// ringPoll is how often a push checks for a ring update while the ring has too few writable zones.
const ringPoll = 20 * time.Millisecond

// waitForRing waits for a newer ring than the one that the push was routed with. It returns false
// if the deadline passes or ctx ends first.
//
// Waiting helps during a rolling restart. Gossip may report that the next ingester has stopped
// before it reports that the previous ingester is back, so the local ring briefly has too few
// zones.
func (p *push) waitForRing(ctx context.Context) bool {
	p.r.signalStaleRing()
	for range service.Ticks(ctx, service.Schedule{Interval: ringPoll, AtStart: true}) {
		if p.placement.snapshot != p.r.snapshot() {
			return true
		}
		if !time.Now().Before(p.deadline) {
			break
		}
	}
	return false
}

// send sends each ingester its part of a write, either for the first time or as a retry. The caller
// must not hold p.mu, because a response may arrive before send returns.
func (p *push) send(subrequests []*subrequest) {
	p.mu.Lock()
	p.refCount += len(subrequests)
	for _, s := range subrequests {
		s.inflight = true
	}
	p.mu.Unlock()
	for _, s := range subrequests {
		s.send()
	}
}

// recordResponse records one ingester's response to a replicated write, or its error. The caller
// must hold p.mu.
func (p *push) recordResponse(s *subrequest, res *ingesterapi.PushResult, err error) {
	if s.err = err; err == nil {
		p.tracker.recordResponse(s.items, &s.batch, res)
		p.minDeletion, p.maxDeletion = min(p.minDeletion, res.LastDeletion), max(p.maxDeletion, res.LastDeletion)
	} else {
		s.retryAt = time.Now().Add(backoff(s.attempts))
		s.attempts++
		p.tracker.recordFailure(s.items)
	}
	// Wake the goroutine that waits for the quorum if it has to finish the write or schedule a
	// retry.
	lastInflight := p.refCount == 2 // Only this subrequest and the attempt itself hold references.
	if err != nil || p.tracker.undecided == 0 || lastInflight {
		select {
		case p.signal <- struct{}{}:
		default:
		}
	}
}

// fillResult writes to res which samples were stored and which were rejected. It must only be
// called once enough replicas have responded to determine the outcome of every sample.
func (p *push) fillResult(res *ingesterapi.PushResult) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.tracker.fillResult(p.b, res); err != nil {
		return errkind.Wrap(errkind.Internal, err)
	}
	res.TSDBEpoch, res.Restarts = p.cacheEpoch, p.cache.restarts.Load()
	for _, h := range p.handles {
		res.Refs = append(res.Refs, uint64(h))
	}
	for _, i := range res.Stale {
		res.Refs[i] = 0
	}
	return nil
}

// end finishes a replicated write. It drops the pointer to the caller's batch and frees the
// completed requests to ingesters. Requests that are still in flight continue in the background.
func (p *push) end() {
	p.mu.Lock()
	p.ended, p.b = true, nil
	for _, s := range p.subrequests {
		if !s.inflight {
			s.release()
		}
	}
	clear(p.subrequests)
	p.subrequests = p.subrequests[:0]
	p.mu.Unlock()
	p.unref()
}

// unref decrements the reference count of this replicated write. When the count reaches zero, unref
// cancels the write's context and recycles p.
func (p *push) unref() {
	p.mu.Lock()
	p.refCount--
	last := p.refCount == 0
	p.mu.Unlock()
	if !last {
		return
	}

	p.cancel()
	r := p.r
	defer r.active.Done()
	if cap(p.tracker.items) > maxPooledItems || cap(p.handles) > maxPooledItems {
		return
	}

	select {
	case <-p.signal:
	default:
	}
	clear(p.filling)
	p.tracker.reset()
	p.r, p.ctx, p.cancel, p.cache, p.placement, p.ended = nil, nil, nil, nil, nil, false
	p.handles, p.unplaced = p.handles[:0], p.unplaced[:0]
	p.created, p.labeled = p.created[:0], p.labeled[:0]
	r.pushes.Put(p)
}
