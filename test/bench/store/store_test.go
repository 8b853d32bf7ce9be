package main

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	tsdbindex "github.com/prometheus/prometheus/tsdb/index"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/seriesindex"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/faketime"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// cacheTestDir returns an empty temporary directory, in /dev/shm if possible. It skips the test if
// the volume has too little free space, because the disk cache would evict entries and cause
// additional bucket reads.
func cacheTestDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "duramen-bench-") //nolint:usetesting // t.TempDir is on disk.
	if err != nil {
		dir = t.TempDir()
	}
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	free, _, err := fsutil.Space(dir)
	require.NoError(t, err)
	if free < spareBytes {
		t.Skipf("%s has %d bytes free; the disk cache needs at least %d to avoid evictions", dir, free, spareBytes)
	}
	return dir
}

// smallDataset returns 30 small daily blocks in an in-memory bucket.
func smallDataset(t *testing.T) (*dataset, bucket.Bucket) {
	t.Helper()
	d := &dataset{
		days: 30, grid: blockgen.Grid{Seed: 1, Metrics: minMetrics, Series: 24, Interval: 240_000, Start: start},
	}
	bkt := bucket.NewInMemory()
	require.NoError(t, d.grid.Days(d.days, func(_ int, b *blockgen.Block) error {
		d.add(b)
		return b.Put(t.Context(), bkt, tenantID)
	}))
	return d, bkt
}

// TestPerformanceTargets checks the machine-independent targets. It uses fake time, so the duration
// of a query is exactly the latency of its sequential bucket operations.
func TestPerformanceTargets(t *testing.T) {
	d, bkt := smallDataset(t)
	dir := cacheTestDir(t)
	faketime.Test(t, func(t *testing.T) {
		const latency = 40 * time.Millisecond
		costs, err := d.runCold(t.Context(), bkt, filepath.Join(dir, "cache"), latency)
		require.NoError(t, err)
		require.Empty(t, missedTargets(costs, d.days))
		for _, c := range costs {
			allowed := 2 * latency
			if !c.dirsCached {
				allowed += latency
			}
			if c.repeated {
				allowed = 0
			}
			require.LessOrEqual(t, c.took, allowed, c.name)
			require.LessOrEqual(t, c.waves, int(allowed/latency), c.name)
		}
	})
}

// TestSeriesIndexIsSmall checks that the series index is less than 3% of a daily block with one
// sample per minute.
func TestSeriesIndexIsSmall(t *testing.T) {
	g := blockgen.Grid{Seed: 1, Metrics: 3, Series: 100, Interval: 60_000, Start: start}
	require.NoError(t, g.Days(1, func(_ int, b *blockgen.Block) error {
		require.Less(t, float64(b.Entry.SeriesIndexBytes), 0.03*float64(b.Entry.SizeBytes))
		return nil
	}))
}

// TestWarmQueriesMatchPrometheus checks that warm queries return the same results as Prometheus and
// do not read from the bucket.
func TestWarmQueriesMatchPrometheus(t *testing.T) {
	d := &dataset{
		days: 3, grid: blockgen.Grid{Seed: 1, Metrics: minMetrics, Series: 50, Interval: 600_000, Start: start},
	}
	dir := cacheTestDir(t)
	bkt, err := d.write(dir)
	require.NoError(t, err)
	costs, err := d.runWarm(context.Background(), bkt, filepath.Join(dir, "cache"),
		filepath.Join(dir, "bucket", tenantID), 1)
	require.NoError(t, err)
	for _, c := range costs {
		require.Zero(t, c.gets, "%s: a warm query must not read from the bucket", c.query.text)
	}
}

func TestMissedTargetsDetectsEachRegression(t *testing.T) {
	good := cost{dirsCached: true, perBlock: 2, gets: 60, waves: 2, bytes: 110, needed: 100, maxBlockBytes: 4}
	require.Empty(t, missedTargets([]cost{good}, 30))
	for _, worsen := range []func(*cost){
		func(c *cost) { c.perBlock = 3 },
		func(c *cost) { c.gets = 61 },
		func(c *cost) { c.waves = 3 },
		func(c *cost) { c.bytes = 121 },
		func(c *cost) { c.singleSeries, c.maxBlockBytes = true, 65<<10 },
		func(c *cost) { c.repeated, c.gets = true, 1 },
	} {
		bad := good
		worsen(&bad)
		require.Len(t, missedTargets([]cost{bad}, 30), 1+map[bool]int{true: 2}[bad.repeated])
	}
}

// BenchmarkSeriesIndex builds the series index of a daily block from the block's TSDB index.
func BenchmarkSeriesIndex(b *testing.B) {
	g := blockgen.Grid{Seed: 1, Metrics: 10, Series: 1000, Interval: 60_000, Start: start}
	dir := b.TempDir()
	written, err := g.Write(dir, 1)
	require.NoError(b, err)
	dir = filepath.Join(dir, written[0].Entry.ULID.String())
	ix, err := tsdbindex.NewFileReader(filepath.Join(dir, block.IndexName), tsdbindex.DecodePostingsRaw)
	require.NoError(b, err)
	defer ix.Close()
	segment, err := os.Stat(filepath.Join(dir, filepath.FromSlash(block.SegmentName(1))))
	require.NoError(b, err)
	for b.Loop() {
		_, _, err := seriesindex.Build(b.Context(), io.Discard, ix, written[0].Entry.MinTime, written[0].Entry.MaxTime,
			[]int64{segment.Size()}, nil)
		require.NoError(b, err)
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/float64(written[0].Entry.Series), "ns/series")
}
