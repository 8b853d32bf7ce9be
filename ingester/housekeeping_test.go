package ingester

import (
	"context"
	"math"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// housekeep runs one round of housekeeping. It waits for all head compactions, including those that
// the background loop has started.
func (f *fixture) housekeep(ctx context.Context) {
	var compactions sync.WaitGroup
	f.maintenance.startHousekeeping(ctx, &compactions)
	compactions.Wait()
	for slices.ContainsFunc(f.tenants.all(), func(t *tenantDB) bool { return t.compactionRequests.Load() > 0 }) {
		time.Sleep(time.Millisecond)
	}
}

// pushAt pushes one sample at the given time before testStart.
func (f *fixture) pushAt(tenantID string, ago time.Duration) {
	b := new(batch).floats(named("x"), 1, ms(testStart.Add(-ago)))
	require.NoError(f.t, f.Push(f.t.Context(), tenantID, &b.Batch, &ingesterapi.PushResult{}))
}

func (f *fixture) awaitCompactions(n float64) {
	f.t.Helper()
	require.Eventually(f.t, func() bool {
		return testutil.ToFloat64(f.metrics.headCompactions.WithLabelValues("ok")) >= n
	}, 30*time.Second, 5*time.Millisecond)
}

func TestOpenReadDoesNotDelayCompactionOfOtherTenant(t *testing.T) {
	f := newFixture(t)
	f.pushAt("a", 4*time.Hour)
	q, _, err := f.ChunkQuerier(t.Context(), "a", noManifest, math.MinInt64, math.MaxInt64)
	require.NoError(t, err)
	defer q.Close()
	f.pushAt("a", 0)
	stalled := f.openInstance()
	require.Eventually(t, stalled.compactor.running.Load, 30*time.Second, time.Millisecond)

	f.pushAt("b", 4*time.Hour)
	f.pushAt("b", 0)
	f.awaitCompactions(1)
	require.True(t, stalled.compactor.running.Load())
}

func TestHeadCompactionCancelsLongRead(t *testing.T) {
	f := newFixture(t)
	f.maxReadOverlap = 50 * time.Millisecond
	open := func(tenantID string) (context.Context, func() error) {
		f.pushAt(tenantID, 4*time.Hour)
		ctx, cancel := ingesterapi.WithReadCancel(t.Context())
		q, _, err := f.ChunkQuerier(ctx, tenantID, noManifest, math.MinInt64, math.MaxInt64)
		require.NoError(t, err)
		context.AfterFunc(ctx, func() { q.Close() })
		t.Cleanup(func() { cancel(nil) })
		return ctx, q.Close
	}
	stalled, _ := open("a")
	otherTenant, _ := open("b")
	finished, finish := open("a")
	require.NoError(t, finish())

	f.pushAt("a", 0)
	f.awaitCompactions(1)
	require.ErrorIs(t, context.Cause(stalled), ingesterapi.ErrReadCanceled)
	require.NoError(t, otherTenant.Err())
	require.NoError(t, finished.Err())
	require.EqualValues(t, 1, testutil.ToFloat64(f.metrics.canceledReads))
	require.Len(t, f.read()[named("x").String()], 2)
}

func TestCompactionTurnCoversOneRange(t *testing.T) {
	f := newFixture(t)
	f.pushAt("a", 3*time.Hour)
	f.pushAt("a", time.Hour)
	f.clock.advance(2 * time.Hour) // The tenant is now idle.
	inst := f.openInstance()

	require.True(t, f.maintenance.compactOneRange(t.Context(), inst.tenant))
	require.Len(t, inst.db.Blocks(), 1)
	require.False(t, f.maintenance.compactOneRange(t.Context(), inst.tenant))
	require.Len(t, inst.db.Blocks(), 2)
}
