package xorchunk

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

// randomHistogramChunk uses numbers of every width.
func randomHistogramChunk(t testing.TB, r *rand.Rand) []byte {
	t.Helper()
	number := func() int64 { return r.Int64() >> (1 + r.IntN(63)) }
	spans := func() (spans []histogram.Span, buckets []int64) {
		for range r.IntN(3) {
			spans = append(spans, histogram.Span{Offset: r.Int32N(600) - 300*int32(1-len(spans)), Length: r.Uint32N(5)})
			buckets = append(buckets, make([]int64, spans[len(spans)-1].Length)...)
		}
		return spans, buckets
	}
	h := &histogram.Histogram{Schema: r.Int32N(13) - 4, ZeroThreshold: []float64{0, 0.25, 1e-3}[r.IntN(3)]}
	if h.PositiveSpans, h.PositiveBuckets = spans(); r.IntN(4) == 0 {
		h.Schema, h.CustomValues = histogram.CustomBucketsSchema, []float64{-1, 0.25, math.Pi, 1e9}
	} else {
		h.NegativeSpans, h.NegativeBuckets = spans()
	}
	if r.IntN(2) == 0 {
		h.CounterResetHint = histogram.GaugeType
	}

	c := chunkenc.NewHistogramChunk()
	app, err := c.Appender()
	require.NoError(t, err)
	at, staleFrom := number()-1<<40, r.IntN(40)
	for i := range r.IntN(20) {
		at += number() >> 8
		h.Count, h.ZeroCount = h.Count+uint64(number()>>5), h.ZeroCount+uint64(number()>>5)
		h.Sum = []float64{h.Sum, h.Sum + 1, r.NormFloat64(), math.Float64frombits(r.Uint64())}[r.IntN(4)]
		for _, buckets := range [][]int64{h.PositiveBuckets, h.NegativeBuckets} {
			for k := range buckets { // Only this bucket grows.
				growth := number() >> 5
				if buckets[k] += growth; k+1 < len(buckets) {
					buckets[k+1] -= growth
				}
			}
		}
		sample := h.Copy()
		if i >= staleFrom {
			sample = &histogram.Histogram{CounterResetHint: h.CounterResetHint}
			sample.Sum = math.Float64frombits(value.StaleNaN)
		}
		_, _, app, err = app.AppendHistogram(nil, 0, at, sample, true)
		require.NoError(t, err)
	}
	return c.Bytes()
}

// describeHistograms reuses the histograms, and seeks to every third sample.
func describeHistograms(it chunkenc.Iterator) (lines []string) {
	h, fh := &histogram.Histogram{}, &histogram.FloatHistogram{}
	for typ := it.Seek(math.MinInt64); typ != chunkenc.ValNone; {
		var t1, t2 int64
		t1, h = it.AtHistogram(h)
		t2, fh = it.AtFloatHistogram(fh)
		lines = append(lines, fmt.Sprint(typ, t1, t2, it.AtT(), math.Float64bits(h.Sum), *h, *fh))
		if len(lines)%3 == 0 && t1 < math.MaxInt64 {
			typ = it.Seek(t1 + 1)
		} else {
			typ = it.Next()
		}
	}
	return lines
}

func TestHistogramIteratorEqualsPrometheus(t *testing.T) {
	r := rand.New(rand.NewPCG(testseed.New(t), 0))
	var it chunkenc.Iterator
	for range 1000 {
		data := randomHistogramChunk(t, r)
		c, err := chunkenc.FromData(chunkenc.EncHistogram, data)
		require.NoError(t, err)
		if it = Iterator(c, it); c.NumSamples() > 0 {
			require.IsType(t, &histogramIterator{}, it)
		}
		want := describeHistograms(c.Iterator(nil))
		require.Equal(t, want, describeHistograms(it))
		require.NoError(t, it.Err())

		// Prometheus invents samples at the end of some truncated chunks.
		c.Reset(data[:max(histogramHeaderBytes, r.IntN(len(data)))])
		if cut := (&histogramIterator{}); cut.reset(c, c.Bytes()) {
			got := describeHistograms(cut)
			require.True(t, slices.Equal(want[:len(got)], got))
			require.True(t, len(got) == len(want) || cut.Err() != nil)
		}
	}
}

func FuzzHistogramIterator(f *testing.F) {
	r := rand.New(rand.NewPCG(1, 1))
	for range 20 {
		f.Add(randomHistogramChunk(f, r))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		c, err := chunkenc.FromData(chunkenc.EncHistogram, data)
		require.NoError(t, err)
		if it := (&histogramIterator{}); it.reset(c, data) { // Prometheus would allocate any number of buckets.
			got, want := describeHistograms(it), describeHistograms(c.Iterator(nil))
			if it.Err() == nil {
				require.Equal(t, want, got)
			}
		}
	})
}
