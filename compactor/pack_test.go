package compactor

import (
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/test/faketime"
)

func TestPackingLifecycle(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newRollupFixture(t, bucket.NewInMemory())
		afterScan := func() *manifest.Manifest {
			time.Sleep(7 * time.Minute)
			return w.manifest("acme")
		}
		w.ship("acme", 3, 5, weeksAgo(2))
		w.ship("acme", 3, 5, weeksAgo(5))
		w.start()
		m := afterScan()
		require.Len(t, m.Rollups, 2)
		require.False(t, m.HasPackedData())

		w.limits.packAfter.Store(int64(4 * 7 * 24 * time.Hour))
		m = afterScan()
		require.Equal(t, []bool{true, false}, []bool{m.Blocks[0].Packed, m.Blocks[1].Packed})
		require.Equal(t, []bool{true, true}, []bool{m.Rollups[0].Packed, m.Rollups[1].Packed})
		rollups := w.rollupJobs(outcomeDone)

		time.Sleep(15 * 24 * time.Hour)
		require.Equal(t, 2, afterScan().Packing().Blocks)
		require.Equal(t, rollups, w.rollupJobs(outcomeDone), "packing keeps the rollups")

		w.limits.packAfter.Store(0)
		w.ship("acme", 1, 9, weeksAgo(20))
		w.ship("acme", 1, 9, time.UnixMilli(m.Blocks[0].MaxTime))
		time.Sleep(3 * time.Hour)
		m = afterScan()
		require.Len(t, m.Blocks, 3)
		require.Len(t, m.Rollups, 3)
		require.EqualValues(t, (5+9)*120, m.Blocks[1].Samples)
		require.Equal(t, 2, m.Packing().Blocks, "late data keeps its day packed, and a new day stays plain")

		rollups = w.rollupJobs(outcomeDone)
		w.limits.packAfter.Store(1)
		w.limits.unpack.Store(true)
		m = afterScan()
		require.Zero(t, m.Packing().Blocks)
		require.Equal(t, rollups, w.rollupJobs(outcomeDone), "unpacking keeps the rollups")
		require.Empty(t, w.status("acme").LastError)
	})
}

// A repair could lose samples, and nothing depends on packing.
func TestFailingPackingChangesNoBlock(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newRealFixture(t, bucket.NewInMemory())
		w.limits.packAfter.Store(1)
		corrupt := w.ship("acme", 1, 5, weeksAgo(2))[0]
		flip(t, w.bkt, block.Key("acme", corrupt.ULID, "chunks/000001"))
		w.ship("acme", 1, 5, weeksAgo(3))
		w.start()

		time.Sleep(30 * time.Hour)
		m := w.manifest("acme")
		require.True(t, m.Blocks[0].Packed)
		require.Equal(t, corrupt.ULID, m.Blocks[1].ULID)
		require.EqualValues(t, maxFaults+1, testutil.ToFloat64(w.metrics.jobs.WithLabelValues("rewrite", "corrupt")))
		require.Contains(t, w.status("acme").LastError, corrupt.ULID.String())
	})
}

func TestFormatChangesDoNotFillTheBucket(t *testing.T) {
	w := newRealFixture(t, bucket.NewInMemory())
	w.opts.BucketDir, w.opts.BucketMinFreeBytes = t.TempDir(), 1
	unpack := func(bytes int64) error {
		job := &plan.Job{Format: manifest.FormatPlain, Inputs: []manifest.Block{{UnpackedBytes: bytes}}}
		return w.runner.requireBucketSpace(job)
	}
	require.NoError(t, unpack(1))
	require.ErrorContains(t, unpack(1<<60), "not enough disk space")

	faketime.Test(t, func(t *testing.T) {
		w := newRealFixture(t, bucket.NewInMemory())
		w.opts.BucketDir, w.opts.BucketMinFreeBytes = t.TempDir(), 1<<60
		w.limits.packAfter.Store(1)
		w.ship("acme", 1, 5, weeksAgo(2))
		w.start()
		time.Sleep(time.Hour)
		require.Zero(t, w.manifest("acme").Packing().Blocks)
		require.Contains(t, w.status("acme").LastError, "not enough disk space")
	})
}

// The rewrite also packs the block, but the erasure depends on it.
func TestDeletionRewriteIsNotOptional(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newRealFixture(t, bucket.NewInMemory())
		w.limits.packAfter.Store(1)
		corrupt := w.ship("acme", 1, 5, weeksAgo(2))[0]
		flip(t, w.bkt, block.Key("acme", corrupt.ULID, "chunks/000001"))
		_, err := w.owner.Delete(t.Context(), "acme", manifest.Deletion{
			Selectors: []string{`{instance="host-001"}`}, MaxTime: time.Now().UnixMilli(),
		})
		require.NoError(t, err)
		w.start()

		time.Sleep(72 * time.Hour)
		require.EqualValues(t, 1, testutil.ToFloat64(w.metrics.repairs.WithLabelValues(repairDone)))
	})
}

func TestFormatChangesWaitForTheJobsOfOtherTenants(t *testing.T) {
	idle, busy := &tenantState{served: 1}, &tenantState{served: 2}
	merge, rollup := &plan.Job{Kind: plan.KindRewrite}, &plan.Job{Kind: plan.KindRollup}
	for _, format := range []manifest.Format{manifest.FormatPacked, manifest.FormatPlain} {
		change := &plan.Job{Kind: plan.KindRewrite, Format: format, FormatOnly: true}
		require.True(t, runsBefore(busy, merge, idle, change))
		require.True(t, runsBefore(idle, rollup, busy, change))
		require.True(t, runsBefore(idle, change, busy, rollup))
	}
}
