package reader

import (
	"fmt"
	"log/slog"
	"math"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/cache"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/tenant/budget/memory"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/countbucket"
	"github.com/duramendb/duramen/test/faketime"
)

// gridFixture is a set of daily blocks in a bucket that counts requests.
type gridFixture struct {
	grid   blockgen.Grid
	days   int
	bkt    *countbucket.Bucket
	blocks []manifest.Block
}

func newGrid(t testing.TB, grid blockgen.Grid, days int) *gridFixture {
	t.Helper()
	g := &gridFixture{grid: grid, days: days, bkt: countbucket.New(bucket.NewInMemory())}
	require.NoError(t, grid.Days(days, func(_ int, b *blockgen.Block) error {
		g.blocks = append(g.blocks, b.Entry)
		return b.Put(t.Context(), g.bkt, tenantID)
	}))
	g.bkt.Reset()
	return g
}

func openDisk(t testing.TB) *cache.Disk {
	t.Helper()
	d, err := cache.OpenDisk(cache.DiskConfig{Dir: t.TempDir(), MaxBytes: 64 << 20}, 0,
		slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, d.Close()) })
	return d
}

// read reads all matching series like the PromQL engine: first all series, then their samples. It
// returns the counts.
func (g *gridFixture) read(
	t testing.TB, r *testReader, hints *storage.SelectHints, matchers ...*labels.Matcher,
) (series, samples int) {
	t.Helper()
	q, err := r.Querier(tenantID, g.blocks, nil, 0, math.MaxInt64)
	require.NoError(t, err)
	defer func() { require.NoError(t, q.Close()) }()
	return readSet(t, q.Select(t.Context(), true, hints, matchers...))
}

func readSet(t testing.TB, set storage.SeriesSet) (series, samples int) {
	t.Helper()
	var all []storage.Series
	for set.Next() {
		all = append(all, set.At())
	}
	require.NoError(t, set.Err())
	var it chunkenc.Iterator
	for _, s := range all {
		it = s.Iterator(it)
		for it.Next() != chunkenc.ValNone {
			samples++
		}
		require.NoError(t, it.Err())
	}
	return len(all), samples
}

func equal(name, value string) *labels.Matcher {
	return labels.MustNewMatcher(labels.MatchEqual, name, value)
}

// TestColdQueryRequestCounts pins the number of bucket requests and round trips per query, which
// determine query latency and cost.
func TestColdQueryRequestCounts(t *testing.T) { faketime.Test(t, testColdQueryRequestCounts) }

func testColdQueryRequestCounts(t *testing.T) {
	const days = 30
	g := newGrid(t, blockgen.Grid{Metrics: 4, Series: 120, Interval: 1_800_000, Start: 19_675 * 86_400_000}, days)
	name := func(metric int) *labels.Matcher { return equal(labels.MetricName, g.grid.Metric(metric)) }
	g.bkt.SetLatency(40 * time.Millisecond)
	r := g.newReader(t, func(o *readerOptions) { o.disk = openDisk(t) })
	perBlock := func(ops countbucket.Ops, gets int) {
		t.Helper()
		require.Len(t, ops.ByBlock(), days)
		for id, of := range ops.ByBlock() {
			require.LessOrEqual(t, len(of), gets, "block %s: %s", id, of)
		}
	}
	query := func(matchers ...*labels.Matcher) (ops countbucket.Ops, series, samples int) {
		t.Helper()
		g.bkt.Reset()
		series, samples = g.read(t, r, nil, matchers...)
		return g.bkt.Ops(), series, samples
	}

	ops, series, samples := query(name(0))
	require.Equal(t, 120, series)
	require.Equal(t, 120*days*g.grid.PerDay(), samples)
	perBlock(ops, 3)
	require.LessOrEqual(t, ops.Waves(), 3, "directories are not cached yet")

	ops, _, _ = query(name(1))
	perBlock(ops, 2)
	require.LessOrEqual(t, ops.Waves(), 1, "pages and chunks must be fetched concurrently")
	needed := ops.Bytes()

	ops, series, samples = query(name(1))
	require.Equal(t, 120, series)
	require.Equal(t, 120*days*g.grid.PerDay(), samples)
	require.Empty(t, ops, "a repeated query must be served from the caches")

	ops, series, samples = query(name(2), equal("pod", "pod-00071"))
	require.Equal(t, 1, series)
	require.Equal(t, days*g.grid.PerDay(), samples)
	perBlock(ops, 2)
	require.LessOrEqual(t, ops.Waves(), 2)
	for id, of := range ops.ByBlock() {
		require.LessOrEqual(t, of.Bytes(), int64(64<<10), "block %s", id)
	}

	// Selecting the whole metric with another matcher reads the exact chunk ranges in two round
	// trips.
	ops, series, _ = query(name(3), labels.MustNewMatcher(labels.MatchRegexp, "pod", "pod-.*"))
	require.Equal(t, 120, series)
	perBlock(ops, 2)
	require.LessOrEqual(t, ops.Waves(), 2)
	require.LessOrEqual(t, float64(max(ops.Bytes(), needed)), 1.2*float64(min(ops.Bytes(), needed)))

	// Only the disk cache survives a restart.
	again := g.newReader(t, func(o *readerOptions) { o.disk = r.disk })
	g.bkt.Reset()
	series, samples = g.read(t, again, nil, name(1))
	require.Equal(t, 120, series)
	require.Equal(t, 120*days*g.grid.PerDay(), samples)
	require.Empty(t, g.bkt.Ops())
}

// newReader returns a Reader for the grid's bucket.
func (g *gridFixture) newReader(t testing.TB, change ...func(*readerOptions)) *testReader {
	t.Helper()
	return (&fixture{}).reader(t, g.bkt,
		append([]func(*readerOptions){func(o *readerOptions) { o.parallel = 64 }}, change...)...)
}

// With little memory, chunks are fetched in several windows. The result must be the same.
func TestSmallWindowsReturnSameResult(t *testing.T) {
	g := newGrid(t, blockgen.Grid{Metrics: 2, Series: 700, Interval: 3_600_000, Start: 19_675 * 86_400_000}, 5)
	all := labels.MustNewMatcher(labels.MatchRegexp, labels.MetricName, ".+")
	want, samples := g.read(t, g.newReader(t), nil, all)
	require.Equal(t, 1400, want)
	for _, bytes := range []int64{40_000, 200_000, 1_000_000} {
		t.Run(fmt.Sprint(bytes), func(t *testing.T) {
			r := g.newReader(t, func(o *readerOptions) {
				o.pool = memory.PoolConfig{Bytes: bytes, MaxWait: time.Minute}
				o.pages, o.directories = bytes, bytes
			})
			series, n := g.read(t, r, nil, all)
			require.Equal(t, want, series)
			require.Equal(t, samples, n)
		})
	}
}

// A selector with an offset must read only the blocks in its own time range, not all blocks of the
// query.
func TestSelectReadsOnlyBlocksInHintRange(t *testing.T) {
	g := newGrid(t, smallGrid, 4)
	s := g.newReader(t).local.Session(tenantID, g.blocks, 0, 1<<60)
	hints := &storage.SelectHints{Start: g.blocks[2].MinTime, End: g.blocks[2].MaxTime - 1}
	sets, err := s.Select(t.Context(), hints, equal(labels.MetricName, g.grid.Metric(1)))
	require.NoError(t, err)
	require.Len(t, sets, 4)
	require.Equal(t, 300, drain(t, expand(t, sets)))
	require.Len(t, g.bkt.Ops().ByBlock(), 1)
	require.NoError(t, s.Close())
}
