package ingester

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
)

// uploadFloor returns the result of an UploadAccepted call that must succeed without a change of the clock.
func (f *fixture) uploadFloor() int64 {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), time.Minute)
	defer cancel()
	floor, err := f.UploadAccepted(ctx, false, func(error) {})
	require.NoError(f.t, err)
	return floor
}

// startUpload starts UploadAccepted. The returned function lets time pass on both clocks. It returns the
// floor, or -1 while the call is still running.
func (f *fixture) startUpload(receivesWrites bool) (floorAfter func(time.Duration) int64) {
	var result atomic.Int64
	result.Store(-1)
	go func() {
		if floor, err := f.UploadAccepted(f.t.Context(), receivesWrites, func(error) {}); err == nil {
			result.Store(floor)
		}
	}()
	synctest.Wait()
	return func(d time.Duration) int64 {
		f.clock.advance(d)
		time.Sleep(d)
		synctest.Wait()
		return result.Load()
	}
}

func TestUploadAcceptedIncludesOutOfOrderAndFutureSamples(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f, now := newFixture(t), ms(testStart)
		f.push(new(batch).floats(named("x"), 1, now, now+60_000))
		f.push(new(batch).floats(named("x"), 1, now-60_000))
		floorAfter := f.startUpload(true)
		require.Negative(t, floorAfter(59*time.Second))
		require.Zero(t, f.manifestBlocks())
		require.Equal(t, now+60_001, floorAfter(5*time.Second))
		require.Equal(t, 2, f.manifestBlocks())
		unshipped, _ := f.Unshipped()
		require.Empty(t, unshipped)
	})
}

func TestUploadAcceptedKeepsLateSamplesWithoutOutOfOrderWindow(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f, now := newStoppedFixture(t), ms(testStart)
		f.limits.change(func(l *tenant.Limits) { l.OutOfOrderTimeWindow = 0 })
		f.start()
		f.push(new(batch).floats(named("x"), 1, now))
		floorAfter := f.startUpload(true)
		pushLate := func() {
			at := f.clock.now()
			r := f.push(new(batch).floats(named("x"), 1, ms(at)).floats(named("late"), 1, ms(at.Add(-59*time.Minute))))
			require.Empty(t, r.Rejected)
		}
		for range 2 {
			require.Negative(t, floorAfter(29*time.Minute))
			pushLate()
		}
		require.Equal(t, now+1, floorAfter(3*time.Minute))
		pushLate()
		require.Equal(t, ms(f.clock.now())+1, f.uploadFloor(), "an ingester without writes must not wait")
	})
}

func TestUploadAcceptedFlushesOnceWhileBucketFails(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f, now := newFixture(t), ms(testStart)+60_000
		f.clock.advance(time.Minute)
		f.push(new(batch).floats(named("x"), 1, now))
		f.catalog.fail(errors.New("bucket unavailable"))
		floorAfter := f.startUpload(true)
		for i := range int64(3) {
			f.push(new(batch).floats(named("x"), 1, now-1-i, now+1+i))
			require.Negative(t, floorAfter(10*time.Second))
			require.Len(t, f.openInstance().db.Blocks(), 1)
		}

		f.catalog.fail(nil)
		f.shipAll(t.Context())
		require.Equal(t, now+1, floorAfter(10*time.Second), "later samples must not delay the result")
		require.Equal(t, 1, f.manifestBlocks())
	})
}

func TestUploadAcceptedReportsQuarantinedBlockUntilCanceled(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.push(new(batch).floats(named("x"), 1, ms(testStart)))
		f.catalog.fail(errors.New("bucket unavailable"))
		id := f.flush(false).Blocks[0]
		f.stop()
		require.NoError(t, os.Truncate(filepath.Join(f.tenantDir(), id.String(), "index"), 10))
		f.catalog.fail(nil)
		f.start()

		ctx, cancel := context.WithCancel(t.Context())
		began := time.Now()
		time.AfterFunc(12*time.Second, cancel)
		var observed error
		_, err := f.UploadAccepted(ctx, false, func(err error) { observed = err })
		require.ErrorIs(t, err, context.Canceled)
		require.Equal(t, 12*time.Second, time.Since(began))
		require.ErrorContains(t, observed, id.String()+" of tenant a is corrupt")
	})
}

func TestUploadFloorCoversSamplesInBlocks(t *testing.T) {
	now := ms(testStart)
	for name, act := range map[string]func(*fixture){
		"restart":       func(f *fixture) { f.flush(true); f.restart() },
		"closed tenant": func(f *fixture) { f.flush(true); f.closeTenant() },
		"head reset": func(f *fixture) {
			f.withClockAhead(24*time.Hour, func() { f.push(new(batch).floats(named("x"), 1, ms(f.clock.now()))) })
			f.push(new(batch).floats(named("late"), 1, now-60_000))
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.push(new(batch).floats(named("x"), 1, now-1000))
			act(f)
			require.Greater(t, f.uploadFloor(), now-1000)
		})
	}
}

func TestUploadFloorCoversFarFutureSampleIfClockIsUntrusted(t *testing.T) {
	f, future := newStoppedFixture(t), ms(testStart.Add(24*time.Hour))
	f.clockCheck = func(time.Time) error { return errors.New("clock reads 1970") }
	f.start()
	f.push(new(batch).floats(named("x"), 1, future))
	require.Greater(t, f.uploadFloor(), future)
}

// One tenant's corrupt block must not block the changes of the ring for all tenants.
func TestUploadAcceptedLeavesQuarantinedBlockToReplicas(t *testing.T) {
	f := newFixture(t)
	f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	f.catalog.fail(errors.New("bucket unavailable"))
	id := f.flush(false).Blocks[0]
	f.stop()
	require.NoError(t, os.Truncate(filepath.Join(f.tenantDir(), id.String(), "index"), 10))
	f.catalog.fail(nil)
	f.start()

	var reasons []string
	f.Ingester.opts.Replicated = func() bool { return true }
	f.Ingester.opts.ReportLoss = func(reason string) error {
		reasons = append(reasons, reason)
		return nil
	}
	f.uploadFloor()
	f.uploadFloor()
	require.Equal(t, []string{"block " + id.String() + " of tenant a is corrupt"}, reasons)
}
