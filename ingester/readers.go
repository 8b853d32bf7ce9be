package ingester

import (
	"context"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/service"
)

// maxReadOverlap is how long a read may stay open during a head compaction of its tenant.
const maxReadOverlap = time.Minute

// openReads tracks the open queriers of one TSDB whose requests can be canceled. They include all gRPC
// reads, because the remote querier can stall. PromQL queries and rules in this process end at the query timeout
// instead. The zero value is ready to use, and is safe for concurrent use.
type openReads struct {
	mu    sync.Mutex
	reads map[*openRead]struct{}
}

type openRead struct {
	since  time.Time
	cancel context.CancelCauseFunc
}

// add registers a querier of the request of ctx. The caller must pass the result, which may be nil,
// to remove.
func (o *openReads) add(ctx context.Context) *openRead {
	cancel := ingesterapi.ReadCancelFunc(ctx)
	if cancel == nil {
		return nil
	}
	r := &openRead{since: time.Now(), cancel: cancel}

	o.mu.Lock()
	defer o.mu.Unlock()
	if o.reads == nil {
		o.reads = map[*openRead]struct{}{}
	}
	o.reads[r] = struct{}{}
	return r
}

func (o *openReads) remove(r *openRead) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.reads, r)
}

// takeOlder removes and returns the reads that have been open for at least the given time.
func (o *openReads) takeOlder(age time.Duration) (old []*openRead) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for r := range o.reads {
		if time.Since(r.since) >= age {
			old = append(old, r)
			delete(o.reads, r)
		}
	}
	return old
}

// limitReadOverlap cancels each read that overlaps the calling head compaction for too long, until
// stop is called.
//
// Prometheus waits for readers before it truncates the head or the out-of-order head, and before it
// deletes a block. These waits cannot be interrupted, and do not reveal the reader. All long reads
// of the tenant are therefore canceled, also during shutdown.
func (inst *tsdbInstance) limitReadOverlap() (stop func()) {
	ing := inst.tenant.ing
	ctx, cancel := context.WithCancel(context.Background())
	var watching sync.WaitGroup
	watching.Go(func() {
		for wait := ing.maxReadOverlap; service.Wait(ctx, wait) == nil; wait = ing.maxReadOverlap / 10 {
			old := inst.reads.takeOlder(ing.maxReadOverlap)
			if len(old) == 0 {
				continue
			}
			ing.metrics.canceledReads.Add(float64(len(old)))
			ing.log.Warn("slow reads canceled during head compaction", "tenant", inst.tenant.id, "reads", len(old))
			for _, r := range old {
				r.cancel(ingesterapi.ErrReadCanceled)
			}
		}
	})
	return func() {
		cancel()
		watching.Wait()
	}
}
