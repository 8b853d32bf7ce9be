package tombstone

import (
	"context"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/tombstones"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/testseed"
)

type sample struct {
	t int64
	f float64
	h *histogram.Histogram
}

func (s sample) T() int64                      { return s.t }
func (s sample) ST() int64                     { return 0 }
func (s sample) F() float64                    { return s.f }
func (s sample) H() *histogram.Histogram       { return s.h }
func (s sample) FH() *histogram.FloatHistogram { return s.h.ToFloat(nil) }
func (s sample) Copy() chunks.Sample           { return s }
func (s sample) Type() chunkenc.ValueType {
	if s.h != nil {
		return chunkenc.ValHistogram
	}
	return chunkenc.ValFloat
}

// randomSamples returns n samples with increasing timestamps, in alternating runs of seven floats
// and seven histograms.
func randomSamples(r *rand.Rand, n int) (out []chunks.Sample) {
	t := int64(0)
	for i := range n {
		t += 1 + r.Int64N(3)
		s := sample{t: t, f: float64(i)}
		if i/7%2 == 1 {
			s.h = tsdbutil.GenerateTestHistogram(int64(i))
		}
		out = append(out, s)
	}
	return out
}

func times(t *testing.T, it chunkenc.Iterator) (out []int64) {
	t.Helper()
	for it.Next() != chunkenc.ValNone {
		out = append(out, it.AtT())
	}
	require.NoError(t, it.Err())
	return out
}

// TestFilterChunksMatchesNaiveFilter also checks that each returned chunk has the correct time
// range.
func TestFilterChunksMatchesNaiveFilter(t *testing.T) {
	lset := labels.FromStrings("__name__", "up")
	for seed := range testseed.Each(t, 60) {
		r := rand.New(rand.NewPCG(seed, 5))
		samples := randomSamples(r, r.IntN(60))
		var ds []manifest.Deletion
		for id := range r.Uint64N(5) {
			d := deletion(id+1, r.Int64N(120)-5, 0, "up")
			d.MaxTime = d.MinTime + r.Int64N(30)
			if r.IntN(10) == 0 {
				d.MinTime = math.MinInt64
			}
			if r.IntN(10) == 0 {
				d.MaxTime = math.MaxInt64
			}
			ds = append(ds, d)
		}
		s := set(t, ds...)
		var want []int64
		for _, each := range samples {
			if !(tombstones.Interval{Mint: each.T(), Maxt: each.T()}).IsSubrange(s.Intervals(lset)) {
				want = append(want, each.T())
			}
		}
		var parts [][]chunks.Sample
		for rest := samples; len(rest) > 0; {
			n := min(len(rest), 7) // Each run of seven samples has one value type.
			parts, rest = append(parts, rest[:n]), rest[n:]
		}
		shown := s.FilterChunks(t.Context(),
			&singleSeriesSet{ChunkSeries: storage.NewListChunkSeriesFromSamples(lset, parts...)})
		require.True(t, shown.Next())
		var got []int64
		metas := shown.At().Iterator(nil)
		for metas.Next() {
			meta := metas.At()
			in := times(t, meta.Chunk.Iterator(nil))
			require.Equal(t, []int64{in[0], in[len(in)-1]}, []int64{meta.MinTime, meta.MaxTime})
			got = append(got, in...)
		}
		require.NoError(t, metas.Err())
		require.Equal(t, want, got)
	}
}

// singleSeriesSet is a ChunkSeriesSet with one series.
type singleSeriesSet struct {
	storage.ChunkSeriesSet
	storage.ChunkSeries

	given bool
}

func (s *singleSeriesSet) Next() bool              { s.given = !s.given; return s.given }
func (s *singleSeriesSet) At() storage.ChunkSeries { return s.ChunkSeries }

// TestUnaffectedChunksAreNotReencoded checks that chunks and series without deleted samples are
// returned as they are.
func TestUnaffectedChunksAreNotReencoded(t *testing.T) {
	lset := labels.FromStrings("__name__", "up")
	var metas []chunks.Meta
	for i := range int64(4) {
		c, err := chunks.ChunkFromSamples([]chunks.Sample{sample{t: 10 * i}, sample{t: 10*i + 5}})
		require.NoError(t, err)
		metas = append(metas, c)
	}
	entry := &storage.ChunkSeriesEntry{Lset: lset, ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator {
		return storage.NewListChunkSeriesIterator(metas...)
	}}
	shown := func(s *Set) (out []chunks.Meta) {
		it := (&chunkSeries{entry, s.Intervals(lset)}).Iterator(nil)
		for it.Next() {
			out = append(out, it.At())
		}
		require.NoError(t, it.Err())
		return out
	}
	got := shown(set(t, deletion(1, 6, 9, "up"), deletion(2, 10, 15, "up"), deletion(3, 25, 29, "up")))
	require.Len(t, got, 3)
	require.Same(t, metas[0].Chunk, got[0].Chunk)
	require.NotSame(t, metas[2].Chunk, got[1].Chunk)
	require.EqualValues(t, 20, got[1].MaxTime)
	require.Same(t, metas[3].Chunk, got[2].Chunk)

	other := set(t, deletion(1, 0, 99, "down")).FilterChunks(t.Context(), &singleSeriesSet{ChunkSeries: entry})
	require.True(t, other.Next())
	require.Same(t, entry, other.At(), "a series that matches no deletion must be returned unchanged")
}

// TestCounterResetHintsAfterDeletedSamples checks that a histogram loses its NotCounterReset hint
// if the deleted samples before it include a reset.
func TestCounterResetHintsAfterDeletedSamples(t *testing.T) {
	lset := labels.FromStrings("__name__", "up")
	var parts [][]chunks.Sample
	for i, values := range [][]int64{{9}, {1, 3, 5, 7}} { // The counter reset starts a new chunk.
		var part []chunks.Sample
		for j, v := range values {
			part = append(part, sample{t: int64(10*i + j), h: tsdbutil.GenerateTestHistogram(v)})
		}
		parts = append(parts, part)
	}
	hints := func(ds ...manifest.Deletion) (out []histogram.CounterResetHint) {
		set := set(t, ds...).FilterChunks(t.Context(), &singleSeriesSet{
			ChunkSeries: storage.NewListChunkSeriesFromSamples(lset, parts...),
		})
		require.True(t, set.Next())
		it := samplemerge.Samples(set.At(), 0, 99).Iterator(nil)
		for it.Next() != chunkenc.ValNone {
			_, h := it.AtHistogram(nil)
			out = append(out, h.CounterResetHint)
		}
		require.NoError(t, it.Err())
		return out
	}
	const not, unknown = histogram.NotCounterReset, histogram.UnknownCounterReset
	require.Equal(t, []histogram.CounterResetHint{unknown, unknown, not}, hints(deletion(1, 10, 11, "up")))
	require.Equal(t, []histogram.CounterResetHint{unknown, unknown, not, not}, hints(deletion(1, 12, 12, "up")),
		"the deleted sample was not a counter reset")
}

func TestCostIncludesDeletedSamples(t *testing.T) {
	sources, held := samplemerge.Cost(&chunkSeries{ChunkSeries: fixedCostSeries{}})
	require.Equal(t, []int{3, 70}, []int{sources, held})
}

type fixedCostSeries struct{ storage.ChunkSeries }

func (fixedCostSeries) Cost() (sources, held int) { return 3, 70 }

func TestFilterChunksStopsWhenCanceled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	shown := set(t, deletion(1, 0, 99, "down")).FilterChunks(ctx, &singleSeriesSet{})
	require.False(t, shown.Next())
	require.ErrorIs(t, shown.Err(), context.Canceled)
}
