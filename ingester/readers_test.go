package ingester

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/samples"
)

// holdRead opens a querier that ignores cancellation. The returned function reads all samples, which
// must still be mapped, and closes the querier.
func (f *fixture) holdRead(ctx context.Context, tenantID string) (finish func()) {
	q, _, err := f.ChunkQuerier(ctx, tenantID, noManifest, math.MinInt64, math.MaxInt64)
	require.NoError(f.t, err)
	return sync.OnceFunc(func() {
		defer q.Close()
		require.NotEmpty(f.t, readAll(f.t, samples.Of(q, math.MinInt64, math.MaxInt64)))
	})
}

func (f *fixture) await(condition func() bool) {
	f.t.Helper()
	require.Eventually(f.t, condition, 30*time.Second, 5*time.Millisecond)
}

func (f *fixture) awaitUpload(tenantID string) {
	f.t.Helper()
	f.await(func() bool {
		m, err := f.catalog.Current(f.t.Context(), tenantID)
		return err == nil && len(m.Blocks) > 0
	})
}

func (f *fixture) awaitRejected(tenantID string, d manifest.TenantDeletion) {
	f.t.Helper()
	require.NoError(f.t, tenantdeletion.WriteMark(f.t.Context(), f.bkt, tenantID, tenantdeletion.NewMark(d)))
	f.CheckTenantDeletions()
	f.await(func() bool { return f.IsDeleting(tenantID) })
}

// TestOpenReadsDoNotDelayOtherTenant runs each task that serves all tenants. More tenants than any
// pool has slots keep a read open, and the task must still finish for tenant "z".
func TestOpenReadsDoNotDelayOtherTenant(t *testing.T) {
	var stalled []string
	for n := range 5 {
		stalled = append(stalled, fmt.Sprint("stalled", n))
	}
	fillHeads := func(f *fixture) {
		for _, id := range stalled {
			f.pushAt(id, 0)
			inst := f.tenants.get(id).tryAcquire()
			inst.release()
			f.await(inst.compactor.running.Load)
		}
	}
	closed := func(f *fixture) bool { return f.tenants.get("z").currentState() == tenantClosed }
	finished := requested
	finished.FinishedAt = ms(testStart) + 1000

	for name, run := range map[string]func(f *fixture, background func(func())){
		"head compaction and upload": func(f *fixture, _ func(func())) {
			fillHeads(f)
			f.pushAt("z", 0)
			f.awaitUpload("z")
		},
		"idle close": func(f *fixture, _ func(func())) {
			fillHeads(f)
			f.clock.advance(2 * time.Hour)
			f.await(func() bool {
				wake(f.maintenance.compactionWake)
				return closed(f)
			})
		},
		"drain": func(f *fixture, background func(func())) {
			background(func() { _ = f.FlushAll(f.t.Context()) })
			f.awaitUpload("z")
		},
		"flush request beside compactions": func(f *fixture, background func(func())) {
			fillHeads(f)
			r := httptest.NewRequestWithContext(f.t.Context(), http.MethodPost, "/", http.NoBody)
			background(func() { f.FlushHandler().ServeHTTP(httptest.NewRecorder(), r) })
			f.awaitUpload("z")
		},
		"flush of a deleted tenant": func(f *fixture, _ func(func())) {
			f.awaitRejected(stalled[0], requested)
			f.awaitRejected("z", requested)
			f.awaitUpload("z")
		},
		"removal of a deleted tenant": func(f *fixture, _ func(func())) {
			f.awaitRejected(stalled[0], finished)
			f.awaitRejected("z", requested)
			f.awaitUpload("z")
		},
		"shutdown": func(f *fixture, background func(func())) {
			fillHeads(f)
			background(f.stop)
			f.await(func() bool { return closed(f) })
			record, err := f.tenants.get("z").inventory.read()
			require.NoError(f.t, err)
			require.NotEmpty(f.t, record.Snapshot)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			var background sync.WaitGroup
			defer background.Wait()
			for _, id := range stalled {
				f.pushAt(id, 4*time.Hour)
				defer f.holdRead(t.Context(), id)()
			}
			f.pushAt("z", 4*time.Hour)
			run(f, background.Go)
		})
	}
}

func TestClosingTSDBCancelsReads(t *testing.T) {
	for name, run := range map[string]func(f *fixture, background func(func())){
		"shutdown": func(f *fixture, background func(func())) { background(f.stop) },
		"deletion": func(f *fixture, _ func(func())) { f.awaitRejected("a", requested) },
		"reopen": func(f *fixture, _ func(func())) {
			f.tenants.get("a").fail(f.openInstance(), errors.New("disk full"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			var background sync.WaitGroup
			defer background.Wait()
			f.pushAt("a", time.Hour)
			ctx, cancel := ingesterapi.WithReadCancel(t.Context())
			defer cancel(nil)
			defer f.holdRead(ctx, "a")()

			run(f, background.Go)
			f.await(func() bool { return errors.Is(context.Cause(ctx), ingesterapi.ErrReadCanceled) })
			require.EqualValues(t, 1, testutil.ToFloat64(f.metrics.canceledReads))
		})
	}
}

func TestCompactionQueuesAgainAfterWaitingForRead(t *testing.T) {
	f := newFixture(t)
	f.pushAt("a", 3*time.Hour)
	f.pushAt("a", time.Hour)
	finish := f.holdRead(t.Context(), "a")
	defer finish()
	inst := f.openInstance()
	slot := &compactionSlot{pool: make(chan struct{}, 1)}
	require.NoError(t, slot.acquire(t.Context()))
	done := make(chan error, 1)
	go func() {
		_, err := inst.compactor.compactInSlot(t.Context(), ms(testStart), slot)
		done <- err
	}()
	f.await(func() bool { return len(slot.pool) == 0 })

	finish()
	require.NoError(t, <-done)
	require.Len(t, inst.db.Blocks(), 2)
	require.Len(t, slot.pool, 1, "the second block needs a slot")
}
