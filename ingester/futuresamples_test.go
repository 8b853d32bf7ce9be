package ingester

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/wallclock"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/samples"
	"github.com/duramendb/duramen/test/tsdbtest"
)

// TestFarFutureSamplesDoNotBlockTenant lets the clock run far ahead for one write, and then
// corrects it. After each of several intermediate events, current samples must be accepted and all
// samples must be readable.
func TestFarFutureSamplesDoNotBlockTenant(t *testing.T) {
	flush := func(f *fixture) {
		_, err := f.Flush(f.t.Context(), "a", true)
		require.NoError(f.t, err)
	}
	between := map[string]func(f *fixture){
		"nothing": func(*fixture) {},
		"restart": func(f *fixture) { f.restart() },
		"flush":   flush,
		"flush before the clock is corrected": func(f *fixture) {
			ahead := f.clock.now()
			f.clock.advance(24 * time.Hour)
			flush(f)
			f.clock.advance(ahead.Sub(f.clock.now()))
			f.restart()
		},
		"idle hour": func(f *fixture) {
			f.clock.advance(time.Hour)
			require.Eventually(f.t, func() bool {
				f.housekeep(f.t.Context())
				f.shipAll(f.t.Context())
				return f.tenants.byID["a"].currentState() == tenantClosed
			}, time.Minute, time.Millisecond)
		},
		"SIGKILL after the head compaction": func(f *fixture) {
			inst := f.tenants.byID["a"].instance
			_, err := inst.compactor.compact(f.t.Context(), inst.appender.maxTime.Load())
			require.NoError(f.t, err)
			image := tsdbtest.CrashImage(f.t, f.dir)
			f.stop()
			f.dir = image
			f.start()
		},
		"SIGKILL after the blocks are marked": func(f *fixture) {
			inst := f.tenants.byID["a"].instance
			_, err := inst.compactor.compact(f.t.Context(), inst.appender.maxTime.Load())
			require.NoError(f.t, err)
			image := tsdbtest.CrashImage(f.t, f.dir)
			require.NoError(f.t, markOutOfOrder(filepath.Join(image, "a"), ms(testStart)))
			f.stop()
			f.dir = image
			f.start()
		},
	}
	for name, act := range between {
		for days, window := range map[int]time.Duration{1: 3 * time.Hour, 365: 0} {
			t.Run(fmt.Sprintf("%s, %d days", name, days), func(t *testing.T) {
				t.Parallel()
				f := newStoppedFixture(t)
				f.limits.change(func(l *tenant.Limits) { l.OutOfOrderTimeWindow = window })
				f.start()
				x, future := named("x"), ms(testStart.AddDate(0, 0, days))
				f.push(new(batch).floats(x, 1, ms(testStart)-30_000))
				f.withClockAhead(time.Duration(days)*24*time.Hour, func() {
					f.push(new(batch).floats(x, 2, future).floats(named("y"), 2, future))
				})
				act(f)
				now := ms(f.clock.now())
				r := f.push(new(batch).floats(x, 3, now-15_000, now))
				require.Empty(t, r.Rejected)
				require.Equal(t, 2, r.Floats)
				f.push(new(batch).floats(x, 3, now+15_000))
				want := append(floatsOf(1, ms(testStart)-30_000), floatsOf(3, now-15_000, now, now+15_000)...)
				want = append(want, floatsOf(2, future)...)
				require.Equal(t, want, f.read()[x.String()])

				f.restart()
				require.Equal(t, want, f.read()[x.String()])
				f.push(new(batch).floats(x, 3, now+30_000))
				flush(f)
				require.Len(t, f.read()[x.String()], len(want)+1)
				f.clock.advance(30 * time.Second)
				require.Greater(t, f.uploadFloor(), future, "the upload covers far-future samples without waiting")
			})
		}
	}
}

// TestQueryDuringHeadReset checks that a running query returns complete results while the head is
// reset, and that writes wait for the query.
func TestQueryDuringHeadReset(t *testing.T) {
	f := newFixture(t)
	x, now := named("x"), ms(testStart)
	f.withClockAhead(30*24*time.Hour, func() { f.push(new(batch).floats(x, 1, now, now+30*24*3600_000)) })
	q, _, err := f.ChunkQuerier(t.Context(), "a", noManifest, math.MinInt64, math.MaxInt64)
	require.NoError(t, err)
	pushed := make(chan int)
	go func() {
		r := &ingesterapi.PushResult{}
		_ = f.Push(context.Background(), "a", &new(batch).floats(x, 2, now+1).Batch, r)
		pushed <- r.Floats
	}()
	require.Eventually(t, func() bool {
		return f.tenants.byID["a"].currentState() == tenantReopening
	}, time.Minute, time.Millisecond)
	_, _, err = f.ChunkQuerier(t.Context(), "a", noManifest, math.MinInt64, math.MaxInt64)
	require.ErrorIs(t, err, errReopening, "a new query must fail instead of returning partial data")
	require.Len(t, readAll(t, samples.Of(q, math.MinInt64, math.MaxInt64))[x.String()], 2)
	require.NoError(t, q.Close())
	require.Equal(t, 1, <-pushed)
	require.Len(t, f.read()[x.String()], 3)
}

// withClockAhead runs act while the clock is ahead by d.
func (f *fixture) withClockAhead(d time.Duration, act func()) {
	f.clock.advance(d)
	defer f.clock.advance(-d)
	act()
}

// TestFarFutureSamplesAreRejectedIfClockIsTrusted checks that such samples fail with a retryable
// error. Each accepted one would force another reset of the head.
func TestFarFutureSamplesAreRejectedIfClockIsTrusted(t *testing.T) {
	f := newFixture(t)
	x, now := named("x"), ms(testStart)
	err := f.Push(t.Context(), "a", &new(batch).floats(x, 1, now, now+24*3600_000).Batch, &ingesterapi.PushResult{})
	require.ErrorContains(t, err, "is far ahead of this ingester's clock")
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	f.push(new(batch).floats(x, 1, now))
	require.Equal(t, floatsOf(1, now), f.read()[x.String()])
}

// TestFarFutureSamplesAreAcceptedIfClockIsUntrusted checks that an ingester with clock skew accepts
// far-future samples. It does not reset the head while they are still arriving.
func TestFarFutureSamplesAreAcceptedIfClockIsUntrusted(t *testing.T) {
	f := newStoppedFixture(t)
	var untrusted atomic.Bool // The ingester's background goroutines also read this flag.
	f.clockCheck = func(time.Time) error {
		if untrusted.Load() {
			return errors.New("clock reads 1970")
		}
		return nil
	}
	f.start()
	x, now, day := named("x"), ms(testStart), int64(24*3600_000)
	untrusted.Store(true)
	f.push(new(batch).floats(x, 1, now+day))
	r := &ingesterapi.PushResult{}
	err := f.Push(t.Context(), "a", &new(batch).floats(x, 2, now).Batch, r)
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.Equal(t, tenantOpen, f.tenants.byID["a"].currentState())

	f.clock.advance(farFutureQuietPeriod)
	f.push(new(batch).floats(x, 2, now))
	untrusted.Store(false)
	require.Equal(t, append(floatsOf(2, now), floatsOf(1, now+day)...), f.read()[x.String()])
	require.Greater(t, f.uploadFloor(), now+day)
}

// TestWritesResumeAfterClockCorrection uses the real clock check, which trusts a clock that is less
// than a day ahead at the first start, and distrusts it for hours after the correction.
func TestWritesResumeAfterClockCorrection(t *testing.T) {
	for _, skew := range []time.Duration{4 * time.Hour, 23 * time.Hour} {
		t.Run(skew.String(), func(t *testing.T) {
			f := newStoppedFixture(t)
			x, now := named("x"), ms(testStart)
			f.start()
			f.withClockAhead(skew, func() { f.push(new(batch).floats(x, 1, now+skew.Milliseconds())) })
			f.stop()

			ahead := wallclock.Reading{Wall: testStart.Add(skew)}
			history := wallclock.History{Trusted: ahead, Latest: ahead}
			f.clockCheck = wallclock.New(history, testStart, time.Time{}, slog.New(slog.DiscardHandler), nil).Check
			require.Error(t, f.clockCheck(testStart))
			f.start()

			f.push(new(batch).floats(x, 2, now))
			require.Equal(t, append(floatsOf(2, now), floatsOf(1, now+skew.Milliseconds())...), f.read()[x.String()])
		})
	}
}
