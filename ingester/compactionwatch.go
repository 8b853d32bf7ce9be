package ingester

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/internal/service"
)

const (
	// slowReadAge is the age from which a head compaction releases its slot to wait for a read. Most
	// reads end sooner.
	slowReadAge = time.Second
	// compactionWatchInterval is how often a head compaction checks for slow reads.
	compactionWatchInterval = 100 * time.Millisecond
	// blockedCompactionAge is the wait for reads after which the health check warns. Canceled reads and
	// queries with the default timeout have ended by then.
	blockedCompactionAge = 2 * time.Minute
	// stuckCompactionAge is the duration of one step after which the health check fails. It is long
	// enough for a large head on a slow disk.
	stuckCompactionAge = 30 * time.Minute
)

// compactionSlot is the claim of one task on a semaphore. Only the task may call acquire, but any
// goroutine may call release. A nil slot has no limit.
type compactionSlot struct {
	pool chan struct{}
	held atomic.Bool
}

// acquire waits for the slot, unless the task holds it already.
func (s *compactionSlot) acquire(ctx context.Context) error {
	if s == nil || s.held.Load() {
		return nil
	}
	select {
	case s.pool <- struct{}{}:
		s.held.Store(true)
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// release frees the slot if the task holds it.
func (s *compactionSlot) release() {
	if s != nil && s.held.Swap(false) {
		<-s.pool
	}
}

// compactionProgress describes the running step of a head compaction. A step compacts one block range,
// or all out-of-order samples.
type compactionProgress struct {
	stepSince    atomic.Pointer[time.Time] // nil between steps
	blockedSince atomic.Pointer[time.Time] // nil unless the step waits for reads
	// busy is set while the step writes a block, and from the head's garbage collection to the end of the
	// step. Prometheus waits for readers only outside these two expensive phases.
	busy atomic.Bool
}

// beginStep records the start of a step.
func (p *compactionProgress) beginStep() (end func()) {
	p.busy.Store(false)
	p.stepSince.Store(new(time.Now()))
	return func() { p.stepSince.Store(nil) }
}

func (p *compactionProgress) blocked() bool {
	since := p.blockedSince.Load()
	return since != nil && time.Since(*since) >= blockedCompactionAge
}

func (p *compactionProgress) stuck() bool {
	since := p.stepSince.Load()
	return since != nil && time.Since(*since) >= stuckCompactionAge
}

// watch supervises the calling head compaction until stop is called. It releases the slot if
// the compaction waits for a slow read, and cancels reads after maxReadOverlap.
//
// Prometheus waits for readers before it truncates the head or the out-of-order head, and before it
// deletes a block. These waits cannot be interrupted, and do not reveal the reader. All long reads
// of the tenant therefore count.
func (c *headCompactor) watch(slot *compactionSlot) (stop func()) {
	ing, p := c.tenant.ing, &c.progress
	start := time.Now()
	logStuck := sync.OnceFunc(func() {
		ing.log.Warn("head compaction is stuck", "tenant", c.tenant.id, "waits_for_reads", p.blocked())
	})

	ctx, cancel := context.WithCancel(context.Background())
	var watching sync.WaitGroup
	watching.Go(func() {
		defer p.blockedSince.Store(nil)
		for now := range service.Ticks(ctx, service.Schedule{Interval: compactionWatchInterval}) {
			if p.stepSince.Load() != nil && !p.busy.Load() && c.inst.reads.hasOlder(slowReadAge) {
				p.blockedSince.CompareAndSwap(nil, &now)
				slot.release()
			} else {
				p.blockedSince.Store(nil)
			}
			if now.Sub(start) >= ing.maxReadOverlap {
				c.inst.reads.cancel(ing.maxReadOverlap, "head compaction")
			}
			if p.blocked() || p.stuck() {
				logStuck()
			}
		}
	})
	return func() {
		cancel()
		watching.Wait()
	}
}
