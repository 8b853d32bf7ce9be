package service

import (
	"context"
	"iter"
	"time"
)

// Schedule determines when a periodic loop runs.
type Schedule struct {
	// Interval is the time between the starts of two periodic iterations. It must be positive.
	Interval time.Duration
	// AtStart adds an iteration before the first interval.
	AtStart bool
	// Wake adds an iteration for each received value. It may be nil.
	Wake <-chan struct{}
}

// Ticks returns an iterator for a periodic loop. It yields the start time of each iteration, and
// ends when ctx is done. Like a time.Ticker, it drops ticks while an iteration is slow.
func Ticks(ctx context.Context, s Schedule) iter.Seq[time.Time] {
	return func(yield func(time.Time) bool) {
		ticker := time.NewTicker(s.Interval)
		defer ticker.Stop()
		if s.AtStart && !yield(time.Now()) {
			return
		}

		for {
			var now time.Time
			select {
			case <-ctx.Done():
			case <-s.Wake:
				now = time.Now()
			case now = <-ticker.C:
			}
			if ctx.Err() != nil || !yield(now) {
				return
			}
		}
	}
}

// Wait sleeps for d or until ctx is done. It returns context.Cause(ctx), which is nil if ctx is
// still active.
func Wait(ctx context.Context, d time.Duration) error { return WaitOrWake(ctx, d, nil) }

// WaitOrWake is like Wait, but also returns when it can receive from wake.
func WaitOrWake(ctx context.Context, d time.Duration, wake <-chan struct{}) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-wake:
	case <-ctx.Done():
	}
	return context.Cause(ctx) // cancellation wins if the timer has also fired
}
