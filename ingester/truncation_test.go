package ingester

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// headGCHook is a log handler that calls onGC when the named caller in Prometheus has collected the
// head's garbage. At that point, Prometheus has not yet raised the head's minimum time.
type headGCHook struct {
	slog.Handler
	caller string
	onGC   func()
}

func (h headGCHook) Enabled(context.Context, slog.Level) bool { return true }
func (h headGCHook) WithAttrs([]slog.Attr) slog.Handler       { return h }
func (h headGCHook) WithGroup(string) slog.Handler            { return h }

func (h headGCHook) Handle(_ context.Context, r slog.Record) error {
	r.Attrs(func(a slog.Attr) bool {
		if r.Message == "Head GC completed" && a.Key == "caller" && a.Value.String() == h.caller {
			h.onGC()
		}
		return true
	})
	return nil
}

// TestSamplesSpanningHoursDuringTruncation checks that no sample is hidden by a head truncation.
// Prometheus raises the head's minimum time to the oldest chunk that its garbage collection saw, or
// to one hour before the newest sample. An older sample that is appended after the collection would
// be invisible to queries and compactions.
func TestSamplesSpanningHoursDuringTruncation(t *testing.T) {
	for _, caller := range []string{"truncateMemory", "truncateOOO"} {
		t.Run(caller, func(t *testing.T) {
			f := newStoppedFixture(t)
			t0, minute, pushed := ms(testStart), int64(60_000), make(chan struct{})
			f.log = headGCHook{caller: caller, onGC: sync.OnceFunc(func() {
				f.clock.advance(2 * time.Hour)
				go func() {
					defer close(pushed)
					for _, at := range []int64{t0 + minute, t0 + 90*minute} {
						r := &ingesterapi.PushResult{}
						if err := f.send(new(batch).floats(named("y"), 1, at), r); err != nil || r.Floats != 1 {
							t.Errorf("push: %v, %d stored", err, r.Floats)
						}
					}
				}()
				select {
				case <-pushed:
				case <-time.After(time.Second / 5): // The second push waits for the end of the compaction.
				}
			})}
			f.start()
			// One sample is in the future and stays in the head.
			f.push(new(batch).floats(named("x"), 1, t0-minute, t0+30*minute))
			f.push(new(batch).floats(named("x"), 1, t0-2*minute)) // This sample is out of order.
			_, err := f.Flush(t.Context(), "a", false)
			require.NoError(t, err)
			<-pushed
			require.Equal(t, floatsOf(1, t0+minute, t0+90*minute), f.read()[named("y").String()])
			require.Zero(t, testutil.ToFloat64(f.metrics.reopens))
			f.clock.advance(24 * time.Hour)
			_, err = f.Flush(t.Context(), "a", false)
			require.NoError(t, err)
			require.Equal(t, floatsOf(1, t0+minute, t0+90*minute), f.read()[named("y").String()],
				"a later compaction must not drop any sample")
		})
	}
}

// TestPushWaitsOnlyBrieflyForHeadCompaction checks that a blocked push fails quickly, because
// waiting requests fill a buffer that all tenants share.
func TestPushWaitsOnlyBrieflyForHeadCompaction(t *testing.T) {
	f := newFixture(t)
	t0, minute := ms(testStart), int64(60_000)
	f.push(new(batch).floats(named("x"), 1, t0))
	f.clock.advance(2 * time.Hour)
	inst := f.openInstance()
	inst.compactor.lock <- struct{}{}
	inst.compactor.running.Store(true)
	// The first sample of x is committed before the second, older one. Series y then makes the
	// batch span more than an hour.
	b := new(batch).floats(named("x"), 1, t0+2*minute).floats(named("x"), 1, t0+minute).floats(named("y"),
		1, t0, t0+90*minute)
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for _, ctx := range []context.Context{canceled, t.Context()} {
		err := f.Push(ctx, "a", &b.Batch, &ingesterapi.PushResult{})
		require.ErrorIs(t, err, errTruncating)
		require.Equal(t, errkind.Unavailable, errkind.Of(err))
		require.NotZero(t, errkind.RetryAfter(err))
	}
	inst.compactor.running.Store(false)
	<-inst.compactor.lock
	require.Equal(t, 4, f.push(b).Floats, "samples from the failed pushes must count as stored")
	require.Equal(t, floatsOf(1, t0, t0+minute, t0+2*minute), f.read()[named("x").String()])
}
