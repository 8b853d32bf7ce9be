package ingester

import (
	"context"
	"errors"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/ingester/shipper"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/faketime"
)

func TestCheckSpaceIsRelativeToTheVolumeSize(t *testing.T) {
	const gib = 1 << 30
	for _, tc := range []struct {
		free, size, minFree int64
		want                health.State
	}{
		{free: 3 * gib, size: 4 * gib, want: health.OK},
		{free: 110 * gib, size: 1000 * gib, want: health.OK},
		{free: 90 * gib, size: 1000 * gib, want: health.Warning},
		{free: 40 * gib, size: 1000 * gib, want: health.Failing},
		{free: 40 * gib, size: 1000 * gib, minFree: gib, want: health.Warning},
	} {
		i := &Ingester{free: newFreeSpaceGuard("/data", uint64(tc.minFree), time.Now)}
		i.free.space = func(string) (int64, int64, error) { return tc.free, tc.size, nil }
		require.Equal(t, tc.want, health.StateOf(i.CheckSpace()), "%+v", tc)
	}
}

func TestCheckBlocksReportsFailedCompactionsAndUploads(t *testing.T) {
	f := newFixture(t)
	var writable atomic.Bool
	f.maintenance.shipper.Upload = func(
		ctx context.Context, b bucket.Bucket, tenant, dir, writer string,
	) (manifest.Block, error) {
		if !writable.Load() {
			return manifest.Block{}, errors.New("access denied")
		}
		return fakeUpload(ctx, b, tenant, dir, writer)
	}
	f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	require.NoError(t, f.CheckBlocks())

	// A file in place of the tenant's directory makes the compaction fail, even for root.
	moved := f.tenantDir() + ".moved"
	require.NoError(t, os.Rename(f.tenantDir(), moved))
	require.NoError(t, os.WriteFile(f.tenantDir(), nil, 0o600))
	f.clock.advance(2 * time.Hour)
	f.housekeep(t.Context())
	require.Equal(t, health.Failing, health.StateOf(f.CheckBlocks()))

	require.NoError(t, os.Remove(f.tenantDir()))
	require.NoError(t, os.Rename(moved, f.tenantDir()))
	f.clock.advance(compactionRetryDelay)
	f.housekeep(t.Context())
	f.shipAll(t.Context())
	require.Equal(t, health.Warning, health.StateOf(f.CheckBlocks()))

	writable.Store(true)
	require.Eventually(t, func() bool { // An upload of the background loop may still fail.
		f.clock.advance(shipper.MaxBackoff)
		f.shipAll(t.Context())
		return f.CheckBlocks() == nil
	}, time.Minute, time.Millisecond)
}

func TestCheckWritesCountsRejectionsButNotDraining(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		i := &Ingester{free: newFreeSpaceGuard("/data", 1, time.Now), tenants: &tenantSet{}}
		i.free.space = func(string) (int64, int64, error) { return 0, 1 << 30, nil }
		pushForAMinute := func() {
			for range 12 {
				require.Error(t, i.Push(t.Context(), "a", &ingesterapi.Batch{}, &ingesterapi.PushResult{}))
				time.Sleep(5 * time.Second)
			}
		}
		i.SetReadOnly(true)
		pushForAMinute()
		require.NoError(t, i.CheckWrites())
		i.SetReadOnly(false)
		pushForAMinute()
		require.ErrorContains(t, i.CheckWrites(), "0 bytes free")
	})
}

func TestCheckBlocksReportsStuckCompaction(t *testing.T) {
	f := newFixture(t)
	f.pushAt("a", 4*time.Hour)
	finish := f.holdRead(t.Context(), "a")
	defer finish()
	f.pushAt("a", 0)
	inst := f.openInstance()
	p := &inst.compactor.progress
	f.await(func() bool { return len(inst.db.Blocks()) == 1 && p.blockedSince.Load() != nil })
	require.NoError(t, f.CheckBlocks())

	p.blockedSince.Store(new(time.Now().Add(-blockedCompactionAge)))
	require.Equal(t, health.Warning, health.StateOf(f.CheckBlocks()))
	p.stepSince.Store(new(p.stepSince.Load().Add(-stuckCompactionAge)))
	require.Equal(t, health.Failing, health.StateOf(f.CheckBlocks()))

	finish()
	f.await(func() bool { return f.CheckBlocks() == nil })
}
