package ingester

import (
	"context"
	"sync"
	"time"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// maxReadOverlap is how long a read may stay open during a head compaction of its tenant.
const maxReadOverlap = time.Minute

// openReads tracks the open queriers of one TSDB. It is safe for concurrent use.
//
// The ingester can only cancel a request, and must then wait until the reader closes its querier.
// Code that waits for readers must therefore not hold a slot or a goroutine that other tenants need.
type openReads struct {
	tenant *tenantDB

	mu    sync.Mutex
	reads map[*openRead]struct{}
}

type openRead struct {
	since time.Time
	// cancel is nil after a cancellation. It is also nil for PromQL queries and rules in this process,
	// which end at the query timeout.
	cancel context.CancelCauseFunc
}

// add registers a querier of the request of ctx. The caller must pass the result to remove.
func (o *openReads) add(ctx context.Context) *openRead {
	r := &openRead{since: time.Now(), cancel: ingesterapi.ReadCancelFunc(ctx)}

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

// hasOlder reports whether a read has been open for at least the given time.
func (o *openReads) hasOlder(age time.Duration) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	for r := range o.reads {
		if time.Since(r.since) >= age {
			return true
		}
	}
	return false
}

// takeCancels returns the cancel functions of the reads that have been open for at least the given
// time. It returns each function only once.
func (o *openReads) takeCancels(age time.Duration) (cancels []context.CancelCauseFunc) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for r := range o.reads {
		if r.cancel != nil && time.Since(r.since) >= age {
			cancels = append(cancels, r.cancel)
			r.cancel = nil
		}
	}
	return cancels
}

// cancel cancels the reads that have been open for at least the given time.
func (o *openReads) cancel(age time.Duration, reason string) {
	cancels := o.takeCancels(age)
	if len(cancels) == 0 {
		return
	}
	ing := o.tenant.ing
	ing.metrics.canceledReads.Add(float64(len(cancels)))
	ing.log.Warn("open reads canceled", "tenant", o.tenant.id, "reads", len(cancels), "reason", reason)
	for _, cancel := range cancels {
		cancel(ingesterapi.ErrReadCanceled)
	}
}
