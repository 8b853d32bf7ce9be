package samplemerge

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

func TestSamplesMatchesModel(t *testing.T) {
	var reuse chunkenc.Iterator
	for seed := range testseed.Each(t, 100) {
		r := rand.New(rand.NewPCG(seed, 9))
		sources := randomSources(r)
		sources = append(sources, sources[r.IntN(len(sources))]) // Add an identical replica.
		var in []storage.ChunkSeries
		n := 1 + r.IntN(6)
		for i := range sources {
			in = append(in, chunkSeries(t, sources[i], n))
		}
		mint, maxt := int64(math.MinInt64), int64(math.MaxInt64)
		want := model(sources)
		if len(want) > 0 && r.IntN(2) == 0 {
			mint, maxt = want[r.IntN(len(want))].t, want[r.IntN(len(want))].t
		}
		var within []sample
		for _, s := range want {
			if mint <= s.t && s.t <= maxt {
				within = append(within, s)
			}
		}
		series := Samples(ChunkSeries(in...), mint, maxt)
		reuse = series.Iterator(reuse)
		got := drain(t, reuse)
		require.Len(t, got, len(within), "seed %d", seed)
		for i := range within {
			require.Equal(t, within[i].t, got[i].t, "seed %d", seed)
			require.Equal(t, within[i].key(), got[i].key(), "seed %d, time %d", seed, got[i].t)
			require.Equal(t, within[i].st, got[i].st, "seed %d, time %d", seed, got[i].t)
		}

		// Repeat with a mix of Next and Seek.
		it, next := series.Iterator(nil), 0
		for {
			var typ chunkenc.ValueType
			if r.IntN(2) == 0 {
				typ = it.Next()
			} else {
				to := int64(math.MinInt64)
				if next < len(within) {
					to = within[next+r.IntN(len(within)-next)].t - int64(r.IntN(2))
				}
				for next < len(within) && within[next].t < to {
					next++
				}
				if typ = it.Seek(to); next > 0 && typ != chunkenc.ValNone && it.AtT() == within[next-1].t {
					next--
				}
			}
			if next >= len(within) {
				require.Equal(t, chunkenc.ValNone, typ, "seed %d", seed)
				break
			}
			require.Equal(t, within[next].t, it.AtT(), "seed %d", seed)
			require.Equal(t, within[next].key(), at(it, typ).key(), "seed %d", seed)
			next++
		}
		require.NoError(t, it.Err())
	}
}

func TestListDeduplicatesIdenticalChunks(t *testing.T) {
	a := []sample{{t: 1, f: 1}, {t: 2, f: 1}, {t: 11, f: 1}, {t: 12, f: 1}}
	list := func(sources ...storage.ChunkSeries) *runSeries {
		l, err := new(Lister).List(ChunkSeries(sources...))
		require.NoError(t, err)
		return l.(*runSeries)
	}
	one := list(chunkSeries(t, a, 2))
	three := list(chunkSeries(t, a, 2), chunkSeries(t, a, 2), chunkSeries(t, a, 2))
	cost := func(s storage.ChunkSeries) []int {
		sources, held := Cost(s)
		return []int{sources, held}
	}
	_, held := one.Cost()
	require.Positive(t, held)
	require.Equal(t, cost(one), cost(three))
	require.Equal(t, []int{2, 2 * held}, cost(ChunkSeries(one, three)))
	require.Equal(t, []int{1, 0}, cost(chunkSeries(t, a, 2)), "a series without a Cost method holds no chunk data")
	for _, r := range three.runs {
		require.NotNil(t, r.Chunk)
	}
	b := append([]sample{{t: 1, f: 1}, {t: 2, f: 9}}, a[2:]...)
	differ := list(chunkSeries(t, a, 2), chunkSeries(t, b, 2))
	require.Nil(t, differ.runs[0].Chunk)
	require.Greater(t, cost(differ)[1], held)
	got, n := decode(t, ChunkSeries(differ, list(chunkSeries(t, a[2:], 1))))
	require.Equal(t, dump([]sample{{t: 1, f: 1}, {t: 2, f: 9}, {t: 11, f: 1}, {t: 12, f: 1}}), dump(got))
	require.Equal(t, 2, n)
}

// sharedChunk is a chunk whose iterator returns its stored histograms without copying them.
type sharedChunk struct {
	*chunkenc.HistogramChunk
	samples []sample
}

func (c sharedChunk) Iterator(chunkenc.Iterator) chunkenc.Iterator {
	return series(c.samples).Iterator(nil)
}

// The hint of a chunk's first histogram refers to the previous sample in its source, which may not
// be the previous sample in the output.
func TestFirstHistogramHintInChunk(t *testing.T) {
	const unknown, not, reset = histogram.UnknownCounterReset, histogram.NotCounterReset, histogram.CounterReset
	var metas []chunks.Meta
	for i, first := range []histogram.CounterResetHint{not, reset, histogram.GaugeType} {
		c := sharedChunk{HistogramChunk: chunkenc.NewHistogramChunk()}
		for j, hint := range []histogram.CounterResetHint{first, not} {
			h := tsdbutil.GenerateTestHistogramWithHint(i, hint)
			c.samples = append(c.samples, sample{t: int64(2*i + j), h: h, fh: h.ToFloat(nil)})
		}
		metas = append(metas, chunks.Meta{MinTime: c.samples[0].t, MaxTime: c.samples[1].t, Chunk: c})
	}
	it := Samples(&storage.ChunkSeriesEntry{Lset: lset, ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator {
		return storage.NewListChunkSeriesIterator(metas...)
	}}, 0, 9).Iterator(nil)
	for _, want := range []histogram.CounterResetHint{unknown, not, reset, not, histogram.GaugeType, not} {
		require.Equal(t, chunkenc.ValHistogram, it.Next())
		_, h := it.AtHistogram(nil)
		_, fh := it.AtFloatHistogram(nil)
		require.Equal(t, want, h.CounterResetHint)
		require.Equal(t, want, fh.CounterResetHint)
	}
	own := metas[0].Chunk.(sharedChunk).samples[0]
	require.Equal(t, not, own.h.CounterResetHint, "the source's histogram must not be modified")
	require.Equal(t, not, own.fh.CounterResetHint)
}

// A counter reset that one source reports may already be visible in the samples of another source.
func TestResetHintIsDroppedAfterOtherSource(t *testing.T) {
	of := func(at int64) storage.ChunkSeries {
		h := tsdbutil.GenerateTestHistogramWithHint(int(at), histogram.CounterReset)
		c := sharedChunk{
			HistogramChunk: chunkenc.NewHistogramChunk(), samples: []sample{{t: at, h: h, fh: h.ToFloat(nil)}},
		}
		return &storage.ChunkSeriesEntry{Lset: lset, ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator {
			return storage.NewListChunkSeriesIterator(chunks.Meta{MinTime: at, MaxTime: at, Chunk: c})
		}}
	}
	merged := ChunkSeries(of(1), of(2))
	sent := &storage.ChunkSeriesEntry{Lset: lset, ChunkIteratorFn: merged.Iterator}
	for _, s := range []storage.ChunkSeries{merged, sent} {
		it := Samples(s, 0, 9).Iterator(nil)
		for range 2 {
			require.Equal(t, chunkenc.ValHistogram, it.Next())
			_, h := it.AtHistogram(nil)
			require.Equal(t, histogram.UnknownCounterReset, h.CounterResetHint)
		}
	}
}

func TestSamplesStopsOnSourceError(t *testing.T) {
	broken := &storage.ChunkSeriesEntry{Lset: lset, ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator {
		return failingChunks{storage.NewListChunkSeriesIterator()}
	}}
	it := Samples(ChunkSeries(chunkSeries(t, []sample{{t: 1, f: 1}}, 1), broken), 0, 10).Iterator(nil)
	require.Equal(t, chunkenc.ValNone, it.Next())
	require.ErrorIs(t, it.Err(), errBroken)
	require.Equal(t, chunkenc.ValNone, it.Seek(1))
}

func BenchmarkSamples(b *testing.B) {
	var samples []sample
	for i := range int64(1200) {
		samples = append(samples, sample{t: i * 15_000, f: float64(i * i % 1000)})
	}
	t := &testing.T{}
	one := chunkSeries(t, samples, 120)
	shifted := append([]storage.ChunkSeries{one}, chunkSeries(t, samples[1:], 120))
	for name, in := range map[string][]storage.ChunkSeries{
		"one": {one}, "two equal": {one, one}, "two shifted": shifted,
	} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			var it chunkenc.Iterator
			for b.Loop() {
				it = Samples(ChunkSeries(in...), 0, math.MaxInt64).Iterator(it)
				for it.Next() != chunkenc.ValNone {
				}
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/float64(len(samples)), "ns/sample")
		})
	}
}

// A trimmed chunk is read without being encoded again, both alone and merged with another trimmed
// source.
func TestSamplesOfTrimmedChunks(t *testing.T) {
	var samples []sample
	for i := range int64(10) {
		samples = append(samples, sample{t: i, f: float64(i)})
	}
	changed := slices.Clone(samples)
	for i := range changed {
		changed[i].f = 100
	}
	early := Trim(chunkSeries(t, samples, 10), 2, 5)
	got := dump(drain(t, Samples(early, 0, 9).Iterator(nil)))
	require.Equal(t, dump(samples[2:6]), got)
	got = dump(drain(t, Samples(ChunkSeries(early, Trim(chunkSeries(t, changed, 10), 6, 8)), 0, 9).Iterator(nil)))
	require.Equal(t, dump(append(slices.Clone(samples[2:6]), changed[6:9]...)), got)
}

// countedChunk counts the iterators that are created for it.
type countedChunk struct {
	chunkenc.Chunk

	opened *int
}

func (c countedChunk) Iterator(reuse chunkenc.Iterator) chunkenc.Iterator {
	*c.opened++
	return c.Chunk.Iterator(reuse)
}

// One late chunk can overlap hundreds of packed chunks, whose iterators are large.
func TestOverlapOpensOneChunkPerSource(t *testing.T) {
	opened := 0
	source := func(times ...[2]int64) storage.ChunkSeries {
		var metas []chunks.Meta
		for _, at := range times {
			c := chunkenc.NewXORChunk()
			app, err := c.Appender()
			require.NoError(t, err)
			app.Append(0, at[0], 1)
			app.Append(0, at[1], 1)
			metas = append(metas, chunks.Meta{MinTime: at[0], MaxTime: at[1], Chunk: countedChunk{c, &opened}})
		}
		return &storage.ChunkSeriesEntry{ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator {
			return storage.NewListChunkSeriesIterator(metas...)
		}}
	}
	merged := ChunkSeries(source([2]int64{1, 2}, [2]int64{3, 4}, [2]int64{5, 6}), source([2]int64{0, 7}))
	it := Samples(merged, 0, 7).Iterator(nil)
	require.Equal(t, chunkenc.ValFloat, it.Next())
	require.Equal(t, 2, opened)
	require.Len(t, drain(t, it), 7)
}
