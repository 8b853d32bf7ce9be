package ingester

import (
	"context"
	"sync/atomic"
)

// pause is a period in which some pushes must wait. The zero value is ready to use, and is safe for concurrent use.
type pause struct {
	done atomic.Pointer[chan struct{}] // nil unless a pause is running
}

// begin starts a pause, unless one is running.
func (p *pause) begin() { p.done.CompareAndSwap(nil, new(make(chan struct{}))) }

// end ends the running pause, if there is one.
func (p *pause) end() {
	if done := p.done.Swap(nil); done != nil {
		close(*done)
	}
}

func (p *pause) running() bool { return p.done.Load() != nil }

// wait returns when the running pause has ended or ctx is done.
func (p *pause) wait(ctx context.Context) {
	if done := p.done.Load(); done != nil {
		select {
		case <-*done:
		case <-ctx.Done():
		}
	}
}
