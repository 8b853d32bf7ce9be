package engine

import (
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"
)

func TestMemoryClasses(t *testing.T) {
	require.Equal(t, memoryClasses{}, newMemoryClasses(0, 20))
	require.Equal(t, memoryClasses{small: 8 << 20, large: 80 << 20, largeSlots: 2}, newMemoryClasses(320<<20, 20))
	require.Equal(t, memoryClasses{small: 160 << 20, large: 160 << 20, largeSlots: 1}, newMemoryClasses(320<<20, 1))
	require.Equal(t, 50, sampleLimit(0, 50))
	require.Equal(t, 50, sampleLimit(1<<40, 50))
	require.Equal(t, 2, sampleLimit(2*sampleBytes, 50))
	require.Equal(t, 1, sampleLimit(1, 50))
}

// heavySeries is a series that reports a given amount of chunk memory.
type heavySeries struct {
	storage.ChunkSeries
	bytes int
}

func (s heavySeries) Cost() (sources, held int) { return 1, s.bytes }

func TestHoldSeriesCountsChunkMemory(t *testing.T) {
	series := &storage.ChunkSeriesEntry{Lset: labels.FromStrings("__name__", "m")}
	h := memoryUse{maxBytes: 10_000}
	require.NoError(t, h.HoldSeries(heavySeries{series, 5000}))
	require.ErrorAs(t, h.HoldSeries(heavySeries{series, 5000}), new(memoryLimitError))
	require.Greater(t, h.bytes, int64(10_000))
}

// Integer and float histograms must both be charged by their number of spans and buckets.
func TestWatchedIteratorCountsHistogramBuckets(t *testing.T) {
	h, f := tsdbutil.GenerateTestHistogram(1), tsdbutil.GenerateTestFloatHistogram(1)
	list := []chunks.Sample{histogramSample{t: 1, h: h}, histogramSample{t: 2, f: f}, histogramSample{t: 3, h: h}}
	parts := len(h.PositiveSpans) + len(h.NegativeSpans) + len(h.PositiveBuckets) + len(h.NegativeBuckets)
	each := int64(readHistogramBytes + readBucketBytes*parts)
	memory := &memoryUse{maxBytes: 2*each + each/2}
	it := watchedSeries{storage.NewListSeries(labels.FromStrings("a", "b"), list), t.Context(), memory}.Iterator(nil)
	series := memory.bytes
	require.Greater(t, series, int64(seriesBytes))
	require.Equal(t, chunkenc.ValHistogram, it.Next())
	it.AtHistogram(nil)
	require.Equal(t, series+each, memory.bytes)
	require.Equal(t, chunkenc.ValFloatHistogram, it.Next())
	it.AtFloatHistogram(nil)
	require.Equal(t, series+2*each, memory.bytes)
	require.Equal(t, chunkenc.ValHistogram, it.Next())
	it.AtHistogram(nil)
	require.Equal(t, chunkenc.ValNone, it.Next())
	require.ErrorAs(t, it.Err(), new(memoryLimitError))
}

type histogramSample struct {
	chunks.Sample
	t int64
	h *histogram.Histogram
	f *histogram.FloatHistogram
}

func (s histogramSample) T() int64 { return s.t }

func (s histogramSample) ST() int64 { return 0 }

func (s histogramSample) H() *histogram.Histogram { return s.h }

func (s histogramSample) FH() *histogram.FloatHistogram { return s.f }

func (s histogramSample) Type() chunkenc.ValueType {
	if s.h != nil {
		return chunkenc.ValHistogram
	}
	return chunkenc.ValFloatHistogram
}

func TestLimitLabelHints(t *testing.T) {
	// The limit is one more than fits into memory, and never more than the client requested.
	none := &memoryUse{}
	require.Nil(t, none.LimitLabelHints(nil))
	small := &memoryUse{bytes: stringBytes, maxBytes: 3 * stringBytes}
	require.Equal(t, 3, small.LimitLabelHints(nil).Limit)
	require.Equal(t, 3, small.LimitLabelHints(&storage.LabelHints{Limit: 9}).Limit)
	require.Equal(t, 2, small.LimitLabelHints(&storage.LabelHints{Limit: 2}).Limit)
	require.Error(t, small.HoldStrings([]string{"", "", ""}, nil), "one string more than fits must fail")
}
