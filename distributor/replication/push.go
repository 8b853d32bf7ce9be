package replication

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
)

// maxPooledItems is above which a push's memory is left to the garbage collector.
const maxPooledItems = 32 << 10

// push is one attempt to store a batch. It comes from a pool, and goes back when its last subrequest is answered, which may be
// after Push returned.
type push struct {
	r        *Replicator
	id       string
	b        *ingesterapi.Batch // the caller's; nil once Push returned
	minute   uint32
	deadline time.Time
	ctx      context.Context //nolint:containedctx // It outlives the request, for the subrequests that are late.
	cancel   context.CancelFunc
	timer    *time.Timer
	signal   chan struct{} // something has happened for the goroutine of Push to do

	cache      *seriesCache
	cacheEpoch uint64
	placement  *placement
	handles    []handle // of the batch's series
	created    []handle // entries that this push has added to the cache
	labelled   []labelledSeries
	unplaced   []int32       // series whose entries follow an older placement
	tsdbs      []tsdbEpoch   // by member number, as they were when routing began
	writing    []*subrequest // by member number, those that take more
	prefetched uint32

	mu          sync.Mutex
	tracker     tracker
	subrequests []*subrequest
	open        int // subrequests without an answer, and one for Push itself
	over        bool
}

// attempt takes the batch the whole way. errAgain asks for another attempt.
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
	p.r, p.id, p.b, p.deadline, p.open = r, tenantID, b, deadline, 1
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
	if r.inflight.Load() >= r.cfg.MaxInflightBytes {
		return unavailable(errInflight)
	}
	if err := p.route(); err != nil {
		if errors.Is(err, errAgain) || p.waitForRing(ctx) {
			return errAgain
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
	return p.verdict(res)
}

// ringPoll is how often a push without enough zones looks for another ring.
const ringPoll = 20 * time.Millisecond

// waitForRing returns true when there is another ring, and false when there is no time left. When one ingester stops as soon
// as another is back, not everybody has heard of both in that order, and the ring may have too few zones for a moment.
func (p *push) waitForRing(ctx context.Context) bool {
	p.r.signalStaleRing()
	tick := time.NewTicker(ringPoll)
	defer tick.Stop()
	for p.placement.snapshot == p.r.snapshot() {
		if !time.Now().Before(p.deadline) {
			return false
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// send sends subrequests, new ones or such that have failed. Their answers may come at once.
func (p *push) send(subrequests []*subrequest) {
	p.mu.Lock()
	p.open += len(subrequests)
	for _, s := range subrequests {
		s.inflight = true
	}
	p.mu.Unlock()
	for _, s := range subrequests {
		s.send()
	}
}

// answered enters the answer for a subrequest, and wakes Push when it has something to do. The caller holds the lock.
func (p *push) answered(s *subrequest, res *ingesterapi.PushResult, err error) {
	if s.err = err; err == nil {
		p.tracker.answered(s.items, &s.batch, res)
	} else {
		s.retryAt = time.Now().Add(backoff(s.attempts))
		s.attempts++
		p.tracker.failed(s.items)
	}
	if err != nil || p.tracker.undecided == 0 || p.open == 2 { // this one's, and that of Push
		select {
		case p.signal <- struct{}{}:
		default:
		}
	}
}

// verdict fills res once all samples are decided.
func (p *push) verdict(res *ingesterapi.PushResult) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.tracker.verdict(p.b, res); err != nil {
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

// end parts with the request: subrequests that are not answered go on without it.
func (p *push) end() {
	p.mu.Lock()
	p.over, p.b = true, nil
	for _, s := range p.subrequests {
		if !s.inflight {
			s.release()
		}
	}
	clear(p.subrequests)
	p.subrequests = p.subrequests[:0]
	p.mu.Unlock()
	p.leave()
}

// leave gives the push back when nothing is open any more.
func (p *push) leave() {
	p.mu.Lock()
	p.open--
	last := p.open == 0
	p.mu.Unlock()
	if !last {
		return
	}
	p.cancel()
	r := p.r
	defer r.working.Done()
	if cap(p.tracker.items) > maxPooledItems || cap(p.handles) > maxPooledItems {
		return
	}
	select {
	case <-p.signal:
	default:
	}
	clear(p.writing)
	p.tracker.reset()
	p.r, p.ctx, p.cancel, p.cache, p.placement, p.over = nil, nil, nil, nil, nil, false
	p.handles, p.unplaced = p.handles[:0], p.unplaced[:0]
	p.created, p.labelled = p.created[:0], p.labelled[:0]
	r.pushes.Put(p)
}
