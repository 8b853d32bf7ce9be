package reader

import (
	"context"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/memory"
	"github.com/duramendb/duramen/tenant/budget/readcost"
	"github.com/duramendb/duramen/test/blockgen"
)

var smallGrid = blockgen.Grid{Metrics: 3, Series: 300, Interval: 3_600_000, Start: 19_675 * 86_400_000}

// drain reads all chunks of the given series and returns their number.
func drain(t testing.TB, all []storage.ChunkSeries) (chunks int) {
	t.Helper()
	for _, s := range all {
		it := s.Iterator(nil)
		for it.Next() {
			chunks++
			require.NotZero(t, it.At().Chunk.NumSamples())
		}
		require.NoError(t, it.Err())
	}
	return chunks
}

func expand(t testing.TB, sets []storage.ChunkSeriesSet) (all []storage.ChunkSeries) {
	t.Helper()
	for _, set := range sets {
		for set.Next() {
			all = append(all, set.At())
		}
		require.NoError(t, set.Err())
	}
	return all
}

// If the first Select of a session holds all of the pool's memory, a second Select must neither
// wait for that memory nor exceed the pool.
func TestSelectsShareSessionMemory(t *testing.T) {
	g := newGrid(t, smallGrid, 4)
	for _, bytes := range []int64{50_000, 600_000, 1_500_000, 64 << 20} {
		r := g.newReader(t, func(o *readerOptions) { o.pool = memory.PoolConfig{Bytes: bytes, MaxWait: time.Minute} })
		s := r.local.Session(tenantID, g.blocks, 0, 1<<60)
		var all [][]storage.ChunkSeries
		for metric := range 3 {
			sets, err := s.Select(t.Context(), nil, equal(labels.MetricName, g.grid.Metric(metric)))
			require.NoError(t, err)
			all = append(all, expand(t, sets))
			if metric == 0 {
				drain(t, all[0][:10]) // Load some chunk windows.
			}
		}
		names, err := s.LabelNames(t.Context(), nil, equal("pod", "pod-00001"))
		require.NoError(t, err)
		require.Contains(t, names, "zone")
		for range 2 {
			for _, series := range all {
				require.Equal(t, 4*300, drain(t, series), "%d bytes", bytes)
			}
		}
		require.NoError(t, s.Close())
		_, err = s.Select(t.Context(), nil, everything)
		require.ErrorIs(t, err, ErrClosed)
	}
}

// After Yield, another query can use the memory. The session resumes once memory is available
// again.
func TestYieldReleasesAllMemory(t *testing.T) {
	g := newGrid(t, smallGrid, 3)
	r := g.newReader(t, func(o *readerOptions) { o.pool = memory.PoolConfig{Bytes: 900_000, MaxWait: time.Minute} })
	s := r.local.Session(tenantID, g.blocks, 0, 1<<60)
	sets, err := s.Select(t.Context(), nil, everything)
	require.NoError(t, err)
	series := expand(t, sets)
	drain(t, series[:100])
	_, ok := r.pool.TryAcquire("another", 900_000)
	require.False(t, ok, "the session must hold memory")

	s.(interface{ Yield() }).Yield()
	other, ok := r.pool.TryAcquire("another", 900_000)
	require.True(t, ok, "the session must hold no memory after Yield")
	freed := make(chan struct{})
	go func() {
		defer close(freed)
		other()
	}()
	require.Equal(t, 3*900, drain(t, series))
	<-freed
	require.NoError(t, s.Close())
}

func TestMemoryWaitTimeoutReturnsLimited(t *testing.T) {
	if testing.Short() {
		t.Skip("takes several CPU-seconds")
	}

	g := newGrid(t, smallGrid, 2)
	r := g.newReader(t, func(o *readerOptions) {
		o.pool = memory.PoolConfig{Bytes: 1 << 20, MaxWait: time.Millisecond}
	})
	all, ok := r.pool.TryAcquire("another", 1<<20)
	require.True(t, ok)
	s := r.local.Session(tenantID, g.blocks, 0, 1<<60)
	_, err := s.Select(t.Context(), nil, everything)
	require.Equal(t, errkind.Limited, errkind.Of(err), "%v", err)

	noMaxWait := g.newReader(t, func(o *readerOptions) { o.pool = memory.PoolConfig{Bytes: 1 << 20} })
	release, ok := noMaxWait.pool.TryAcquire("another", 1<<20)
	require.True(t, ok)

	// On a busy machine the deadline may pass before the query starts to wait, so extend it.
	for timeout := time.Millisecond; timeout < time.Minute; timeout *= 2 {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		waiting := noMaxWait.local.Session(tenantID, g.blocks[:1], 0, 1<<60)
		_, err = waiting.Select(ctx, nil, everything)
		cancel()
		require.NoError(t, waiting.Close())
		require.ErrorIs(t, err, context.DeadlineExceeded)
		if strings.Contains(err.Error(), "chunk buffers") {
			break
		}
	}
	require.Equal(t, errkind.Limited, errkind.Of(err), "%v", err)
	require.NotContains(t, err.Error(), g.bkt.Name())
	release()

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = s.LabelValues(ctx, "pod", nil, everything)
	require.ErrorIs(t, err, context.Canceled)
	all()
	_, err = s.Select(t.Context(), nil, everything)
	require.NoError(t, err)
	require.NoError(t, s.Close())
}

// A query is rejected if the series data that it must keep until the end does not fit in its
// memory.
func TestSelectRejectsSeriesExceedingMemory(t *testing.T) {
	g := newGrid(t, smallGrid, 4)
	for i := range g.blocks {
		g.blocks[i].Labels = map[string]string{"replica": "a"}
	}
	r := g.newReader(t, func(o *readerOptions) { o.pool = memory.PoolConfig{Bytes: 500_000} })
	s := r.local.Session(tenantID, g.blocks, 0, 1<<60)
	_, err := s.Select(t.Context(), nil, everything)
	require.Equal(t, errkind.Unprocessable, errkind.Of(err), "%v", err)
	require.ErrorContains(t, err, "500000 bytes of memory (chunkstore.memory.query_fraction)")
	_, err = s.Select(t.Context(), nil, equal(labels.MetricName, g.grid.Metric(1)), equal("zone", "a"))
	require.NoError(t, err)
	require.NoError(t, s.Close())
}

// The labels of a series must be stored once, however many blocks contain the series.
func TestEqualSeriesOfBlocksShareTheirLabels(t *testing.T) {
	for name, external := range map[string]map[string]string{"own": nil, "external": {"replica": "a"}} {
		g := newGrid(t, smallGrid, 3)
		for i := range g.blocks {
			g.blocks[i].Labels = external
		}
		s := g.newReader(t).local.Session(tenantID, g.blocks, 0, 1<<60)
		sets, err := s.Select(t.Context(), nil, everything)
		require.NoError(t, err)
		for range 900 {
			var text []string
			for _, set := range sets {
				require.True(t, set.Next(), "%s: %v", name, set.Err())
				text = append(text, set.At().Labels().Get("pod"))
			}
			for _, other := range text {
				require.Equal(t, text[0], other)
				require.Same(t, unsafe.StringData(text[0]), unsafe.StringData(other), name)
			}
		}
		require.NoError(t, s.Close())
	}
}

// A query is rejected before any page is read if the directories prove that it exceeds a limit.
// Otherwise it is rejected before any chunk is read.
func TestLimits(t *testing.T) {
	g := newGrid(t, smallGrid, 4)
	name, pod := equal(labels.MetricName, g.grid.Metric(1)), labels.MustNewMatcher(labels.MatchRegexp, "pod", ".+")
	series := func(o *readerOptions) { o.limits.series = 299 }
	bytes := func(o *readerOptions) { o.limits.bytes = 10_000 }
	for _, c := range []struct {
		name     string
		limit    func(*readerOptions)
		matchers []*labels.Matcher
		hints    *storage.SelectHints
		pages    bool // Whether pages are read.
		message  string
	}{
		{"series by name", series, []*labels.Matcher{name}, nil, false, "at least 300 series"},
		{
			"series by other labels", series,
			[]*labels.Matcher{name, pod},
			nil, true,
			"series, but the limit for tenant t1 is 299",
		},
		{"bytes by name", bytes, []*labels.Matcher{name}, nil, false, "bytes of chunks"},
		{
			"bytes by other labels", bytes,
			[]*labels.Matcher{name, pod},
			nil, true,
			"is 10000 (max_fetched_chunk_bytes_per_query)",
		},
		{"series alone", bytes, []*labels.Matcher{name}, &storage.SelectHints{End: 1 << 60, Func: "series"}, true, ""},
		{"few series", series, []*labels.Matcher{name, equal("zone", "a")}, nil, true, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := g.newReader(t, c.limit)
			s := r.local.Session(tenantID, g.blocks, 0, 1<<60)
			defer func() { require.NoError(t, s.Close()) }()
			_, err := s.LabelValues(t.Context(), "pod", nil) // Load the directories into the cache.
			require.NoError(t, err)
			g.bkt.Reset()
			_, err = s.Select(t.Context(), c.hints, c.matchers...)
			require.Equal(t, c.pages, len(g.bkt.Ops()) > 0)
			require.Empty(t, g.bkt.Ops().Chunks())
			if c.message == "" {
				require.NoError(t, err)
				return
			}
			require.ErrorContains(t, err, c.message)
			require.Equal(t, errkind.Unprocessable, errkind.Of(err))
		})
	}
}

// After Yield, a session must reload its pages in small batches, even if all pages fit in memory
// before.
func TestPagesAreReloadedInBatchesAfterYield(t *testing.T) {
	g := newGrid(t, blockgen.Grid{Metrics: 12, Series: 300, Interval: 3_600_000, Start: smallGrid.Start}, 1)
	r := g.newReader(t)
	s := r.local.Session(tenantID, g.blocks, 0, 1<<60)
	ctx, cost := readcost.New(t.Context())
	sets, err := s.Select(ctx, nil, everything)
	require.NoError(t, err)
	require.Positive(t, cost.Times().Worked, "selecting series must count as work time")
	s.(interface{ Yield() }).Yield()
	require.True(t, sets[0].Next(), "%v", sets[0].Err())
	set, ok := sets[0].(*blockSet)
	require.True(t, ok)
	require.Greater(t, len(set.b.picked), 10)
	require.Less(t, len(set.cursor.loaded), len(set.b.picked)/2)
	require.Positive(t, set.b.sel.s.held, "reloaded pages must be covered by reserved memory")
	require.Positive(t, cost.Times().Waited[readcost.BlocksReady])
	require.NoError(t, s.Close())
}
