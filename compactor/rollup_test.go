package compactor

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/test/faketime"
)

func newRollupFixture(t *testing.T, bkt bucket.Bucket) *fixture {
	w := newRealFixture(t, bkt)
	w.limits.rollups.Store(int64(time.Hour))
	return w
}

func weeksAgo(n int64) time.Time {
	return time.UnixMilli((time.Now().UnixMilli()/rollup.Week - n) * rollup.Week)
}

func (w *fixture) rollupJobs(o outcome) int {
	return int(testutil.ToFloat64(w.metrics.jobs.WithLabelValues("rollup", string(o))))
}

func (w *fixture) failingRollups() int {
	w.tenants.mu.Lock()
	defer w.tenants.mu.Unlock()
	return w.tenants.track("acme").failingRollups()
}

func TestRollupLifecycle(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newRollupFixture(t, bucket.NewInMemory())
		afterScan := func() []manifest.Rollup {
			time.Sleep(7 * time.Minute)
			return w.manifest("acme").Rollups
		}
		for n := range int64(4) {
			w.ship("acme", 3, 5, weeksAgo(2+n))
		}
		w.start()
		first := afterScan()
		require.Len(t, first, 4)
		require.EqualValues(t, 5*120, first[0].Samples)
		require.Equal(t, first[0].AddedAt, first[3].AddedAt, "the jobs run without a pause")
		require.Equal(t, first, afterScan())
		require.Equal(t, w.status("acme").Bytes+w.manifest("acme").RollupBytes(), w.Sizes()[0].Bytes)

		w.ship("acme", 1, 2, weeksAgo(5).Add(24*time.Hour))
		require.NoError(t, w.owner.DropRollup(t.Context(), "acme", first[1].ULID))
		rebuilt := afterScan()
		require.EqualValues(t, 7*120, rebuilt[0].Samples)
		require.Equal(t, first[2:], rebuilt[2:])

		w.limits.rollups.Store(int64(30 * time.Minute))
		require.EqualValues(t, 30*60_000, afterScan()[0].Interval)
		w.limits.rollups.Store(0)
		require.Empty(t, afterScan())
		require.Equal(t, 4+2+4, w.rollupJobs(outcomeDone))
	})
}

func TestFailingRollupChangesNoBlock(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newRollupFixture(t, bucket.NewInMemory())
		corrupt := w.ship("acme", 1, 5, weeksAgo(2))[0]
		flip(t, w.bkt, block.Key("acme", corrupt.ULID, "chunks/000001"))
		w.ship("acme", 1, 5, weeksAgo(3))
		before := w.manifest("acme").Blocks
		w.start()

		time.Sleep(30 * time.Hour)
		require.Equal(t, before, w.manifest("acme").Blocks)
		require.Len(t, w.manifest("acme").Rollups, 1)
		require.Equal(t, maxFaults+1, w.rollupJobs(outcomeCorrupt))
		require.Equal(t, 1, w.failingRollups())
		require.Empty(t, w.status("acme").Skips)
		require.Zero(t, w.lag())

		w.limits.rollups.Store(0)
		time.Sleep(time.Hour)
		require.Zero(t, w.failingRollups())
	})
}

func TestNoRollupOfSamplesOutsideBlock(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newRollupFixture(t, bucket.NewInMemory())
		blocks := w.ship("acme", 1, 5, weeksAgo(2))
		blocks[0].MaxTime -= 60_000 // the time of the last sample
		_, err := w.owner.Restore(t.Context(), "acme", manifest.Manifest{Blocks: blocks}, true)
		require.NoError(t, err)
		w.start()

		time.Sleep(72 * time.Hour)
		require.Empty(t, w.manifest("acme").Rollups)
		require.Equal(t, 1, w.rollupJobs(outcomeUnsupported))
		require.Zero(t, w.failingRollups())
		require.Empty(t, w.status("acme").LastError)
	})
}

// stalledRollups blocks each upload of a rollup until it is canceled.
type stalledRollups struct{ bucket.Bucket }

func (b stalledRollups) Put(ctx context.Context, key string, body io.Reader, size int64) error {
	if strings.Contains(key, block.RollupsFolder) {
		<-ctx.Done()
	}
	return b.Bucket.Put(ctx, key, body, size)
}

func TestObsoleteRollupJobIsCanceled(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newRollupFixture(t, stalledRollups{bucket.NewInMemory()})
		w.ship("acme", 1, 5, weeksAgo(2))
		w.start()
		time.Sleep(12 * time.Minute)
		require.Zero(t, w.rollupJobs(outcomeStale))

		w.ship("acme", 1, 5, weeksAgo(2).Add(6*time.Hour))
		time.Sleep(12 * time.Minute)
		require.Equal(t, 1, w.rollupJobs(outcomeStale))
		require.Len(t, w.manifest("acme").Blocks, 1)
	})
}
