package compactor

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/test/faketime"
)

// length returns the duration of the time range that a job covers.
func length(job *merge.Job) time.Duration {
	mint, maxt := job.Inputs[0].MinTime, job.Inputs[0].MaxTime
	for _, in := range job.Inputs {
		mint, maxt = min(mint, in.MinTime), max(maxt, in.MaxTime)
	}
	return time.Duration(maxt-mint) * time.Millisecond
}

// simulateWork blocks for d and reports one byte of progress per minute.
func simulateWork(ctx context.Context, d time.Duration) error {
	for ; d > 0; d -= time.Minute {
		ctx.Value(progressKey{}).(*merge.Progress).AddRead(1)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Minute):
		}
	}
	return nil
}

// TestRangesDoNotWaitForDays checks that one tenant's two-hour ranges are compacted within minutes
// while another tenant's day compaction runs for five hours.
func TestRangesDoNotWaitForDays(t *testing.T) {
	for _, workers := range []int{2, 3} {
		t.Run(fmt.Sprint(workers), func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				w := newFixture(t, bucket.NewInMemory())
				w.cfg.Concurrency = workers
				var days atomic.Int32
				w.merger.setFault(func(ctx context.Context, _ string, job merge.Job) error {
					if length(&job) <= rangeLength {
						return simulateWork(ctx, time.Minute)
					}
					err := simulateWork(ctx, 5*time.Hour)
					days.Add(1)
					return err
				})
				w.add("large", 3, midnight(), midnight().Add(24*time.Hour))
				w.add("large", 3, midnight().Add(-24*time.Hour), midnight())
				time.Sleep(4 * time.Hour) // Wait until both days and the out-of-order window have ended.
				w.start()
				time.Sleep(10 * time.Minute)
				require.NotEmpty(t, w.status("large").Running)
				for range 5 {
					time.Sleep(2*time.Hour + 5*time.Minute)
					end := time.Now().UTC().Truncate(2 * time.Hour)
					w.addAtOnce("small", 3, end.Add(-2*time.Hour), end)
					w.addAtOnce("large", 3, end.Add(-2*time.Hour), end)
					time.Sleep(5 * time.Minute)
					require.Zero(t, w.status("small").UncompactedRanges)
					for _, b := range w.manifest("small").Blocks {
						require.Equal(t, 2, b.Level, "each range is one merged block")
					}
				}
				time.Sleep(2 * time.Hour)
				require.EqualValues(t, 2, days.Load(), "the day compactions must also finish")
				require.Empty(t, w.status("large").LastError)
			})
		})
	}
}

// TestDaysDoNotWaitForRanges checks that a backlog of two-hour ranges does not delay a day
// compaction.
func TestDaysDoNotWaitForRanges(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newFixture(t, bucket.NewInMemory())
		w.cfg.Concurrency = 2
		w.merger.setFault(func(ctx context.Context, _ string, job merge.Job) error {
			if length(&job) <= rangeLength {
				return simulateWork(ctx, 30*time.Minute)
			}
			return simulateWork(ctx, time.Hour)
		})
		time.Sleep(12 * time.Hour)
		for i := range 40 {
			today := midnight().Add(24 * time.Hour)
			w.add(fmt.Sprintf("small-%d", i), 3, today, today.Add(10*time.Hour))
		}
		w.add("day", 3, midnight(), midnight().Add(24*time.Hour))
		w.start()
		time.Sleep(6 * time.Hour) // the 40 tenants have 100 hours of work
		require.Len(t, w.manifest("day").Blocks, 1)
	})
}
