package alertmanager

import (
	"context"
	"errors"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/timecmp"
)

const (
	// Each kind of a tenant's work may use 1/paceFactor of a core, after a burst of paceBurst.
	paceFactor = 4
	paceBurst  = 5 * time.Second
	// timeSlice is how long planning may keep a tenant locked. One alert or stream can exceed it.
	timeSlice = 100 * time.Millisecond
	// maxQueueTime is how long a request may wait for the tenant's share of the CPU.
	maxQueueTime = 10 * time.Second
)

var errBusy = &errkind.Error{Kind: errkind.Limited, RetryAfter: maxQueueTime, Err: errors.New(
	"the tenant has used its share of the Alertmanager's CPU time; send fewer requests, or simplify the matchers")}

// pacer bounds the CPU time of work whose cost is known only afterwards.
type pacer struct{ until time.Time }

func (p *pacer) spend(d time.Duration) {
	p.until = timecmp.Later(p.until, time.Now().Add(-paceFactor*paceBurst)).Add(paceFactor * d)
}

// delay returns how long the next work must wait.
func (p *pacer) delay() time.Duration { return max(0, time.Until(p.until)) }

// Lane is a class of requests that has its own share of the CPU, so that readers cannot keep a tenant from
// posting alerts or from repairing its configuration.
type Lane int

// The lanes of requests.
const (
	Reads Lane = iota
	Changes
	Posts

	laneCount
)

type lane struct {
	pacer // guarded by replica.mu

	slot chan struct{} // created on first use
}

// Compute runs the CPU-bound part of a request within the tenant's share. The requests of a lane run one at a
// time. Compute returns an errkind.Limited error if the request would wait for too long.
func (t *Tenant) Compute(ctx context.Context, id Lane, work func() error) error {
	ctx, cancel := context.WithTimeoutCause(ctx, maxQueueTime, errBusy)
	defer cancel()
	l := &t.lanes[id]
	t.mu.Lock()
	if l.slot == nil {
		l.slot = make(chan struct{}, 1)
	}
	t.mu.Unlock()
	select {
	case l.slot <- struct{}{}:
		defer func() { <-l.slot }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}

	t.mu.Lock()
	delay := l.delay()
	t.mu.Unlock()
	if delay > 0 && service.Wait(ctx, delay) != nil {
		return context.Cause(ctx)
	}
	begin := time.Now()
	err := work()

	t.mu.Lock()
	defer t.mu.Unlock()
	l.spend(time.Since(begin))
	return err
}

// deadline returns a function that reports whether d has passed.
func deadline(d time.Duration) func() bool {
	begin := time.Now()
	return func() bool { return time.Since(begin) > d }
}
