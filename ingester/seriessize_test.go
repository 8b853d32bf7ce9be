package ingester

import (
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

const sizeTestLimit = 1500

// seriesShape describes the series of a test of the size limit.
type seriesShape struct {
	labels    int
	label     func(series, label int) (name, value string)
	histogram *histogram.Histogram // nil for floats
}

// push writes one sample for each series in [from, to), and returns the number of stored samples.
func (s seriesShape) push(f *fixture, from, to int, t int64) (stored int) {
	for i := from; i < to; i++ {
		lset := labels.NewBuilder(labels.FromStrings("__name__", "m", "i", strconv.Itoa(i)))
		for j := range s.labels {
			lset.Set(s.label(i, j))
		}
		var b ingesterapi.Batch
		if s.histogram == nil {
			b.Add(0, lset.Labels(), []ingesterapi.Float{{T: t}}, nil, nil)
		} else {
			h := s.histogram.Copy()
			h.CustomValues = append([]float64(nil), h.CustomValues...)
			b.Add(0, lset.Labels(), nil, []ingesterapi.Histogram{{T: t, H: h}}, nil)
		}

		var r ingesterapi.PushResult
		require.NoError(f.t, f.Push(f.t.Context(), "a", &b, &r))
		stored += r.Floats + r.Histograms
		for _, rejection := range r.Rejected {
			require.Equal(f.t, ingesterapi.ReasonSeriesLimit, rejection.Reason)
			require.Contains(f.t, rejection.Detail, "because of their size")
		}
	}
	return stored
}

func withBuckets(n int) seriesShape {
	return seriesShape{histogram: &histogram.Histogram{
		PositiveSpans: []histogram.Span{{Length: uint32(n)}}, PositiveBuckets: make([]int64, n),
	}}
}

func newSizeFixture(t *testing.T) *fixture {
	f := newFixture(t)
	f.limits.change(func(l *tenant.Limits) { l.MaxGlobalSeriesPerUser = sizeTestLimit })
	return f
}

func heapAfterGC() int {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// TestSeriesLimitBoundsHeap enlarges each part of a series in turn, and measures the real heap.
func TestSeriesLimitBoundsHeap(t *testing.T) {
	long := strings.Repeat("x", 4000)
	bounds := make([]float64, 1000)
	for i := range bounds {
		bounds[i] = float64(i)
	}
	for name, shape := range map[string]seriesShape{
		"long values": {labels: 7, label: func(_, j int) (string, string) { return fmt.Sprint("l", j), long }},
		"long metric": {labels: 1, label: func(i, _ int) (string, string) { return "__name__", fmt.Sprint(long, i) }},
		"many names":  {labels: 30, label: func(i, j int) (string, string) { return fmt.Sprint(i, j), "v" }},
		"many values": {labels: 98, label: func(i, j int) (string, string) { return strconv.Itoa(j), strconv.Itoa(i) }},
		"buckets":     withBuckets(1000),
		"spans":       {histogram: &histogram.Histogram{PositiveSpans: make([]histogram.Span, 1000)}},
		"bounds":      {histogram: &histogram.Histogram{Schema: histogram.CustomBucketsSchema, CustomValues: bounds}},
	} {
		t.Run(name, func(t *testing.T) {
			f, t0 := newSizeFixture(t), ms(testStart)
			shape.push(f, 0, 1, t0)
			before := heapAfterGC()
			stored := shape.push(f, 0, sizeTestLimit, t0)
			require.Less(t, (heapAfterGC()-before)/sizeTestLimit, 5<<10)

			f.restart()
			require.Zero(t, shape.push(f, stored+1, stored+10, t0), "a restart must not make room")
			require.Equal(t, stored, shape.push(f, 0, stored, t0+1), "existing series must continue")

			_, err := f.Flush(t.Context(), "a", false)
			require.NoError(t, err)
			require.InDelta(t, stored, shape.push(f, 0, stored+10, t0+60_000), 1, "flushed series must not count")
		})
	}
}

func TestOrdinarySeriesReachSeriesLimit(t *testing.T) {
	// Istio has about 25 labels, and relabeling adds those of the pod. Each pod has 100 series here.
	istio := seriesShape{labels: 45, label: func(i, j int) (string, string) {
		return fmt.Sprint("destination_workload_", j), fmt.Sprint("checkout-7d9f8b6c5d-", i/100)
	}}
	for _, shape := range []seriesShape{istio, withBuckets(160)} {
		require.Equal(t, sizeTestLimit, shape.push(newSizeFixture(t), 0, sizeTestLimit, ms(testStart)))
	}
}

func TestSeriesLimitBoundsGrowthOfExistingSeries(t *testing.T) {
	for _, offset := range []int64{1, -1} { // in order and out of order
		f, t0 := newSizeFixture(t), ms(testStart)
		seriesShape{}.push(f, 0, sizeTestLimit, t0)
		require.Less(t, withBuckets(1000).push(f, 0, sizeTestLimit, t0+offset), sizeTestLimit/4)
		require.Equal(t, sizeTestLimit, withBuckets(50).push(f, 0, sizeTestLimit, t0+2))
	}
}

func TestHistogramsCanGrowWhileNewSeriesAreRejected(t *testing.T) {
	f, t0 := newSizeFixture(t), ms(testStart)
	stored := withBuckets(900).push(f, 0, sizeTestLimit, t0)
	require.Less(t, stored, sizeTestLimit)
	require.Equal(t, stored, withBuckets(1000).push(f, 0, sizeTestLimit, t0+1))
}

// pushShifted writes one batch with the samples [from, to) of each of n series. Each sample is small, and
// has different buckets. It returns the number of stored samples.
func pushShifted(f *fixture, kind string, n, from, to int) int {
	const buckets = 63
	var b ingesterapi.Batch
	for i := range n {
		var samples []ingesterapi.Histogram
		for k := from; k < to; k++ {
			h := withBuckets(buckets).histogram
			h.PositiveSpans[0].Offset = int32(k * buckets)
			s := ingesterapi.Histogram{T: ms(testStart) + int64(k), H: h}
			switch kind {
			case "gauge":
				h.CounterResetHint, h.Count, h.PositiveBuckets[0] = histogram.GaugeType, buckets, 1
			case "negative float":
				negative := histogram.Histogram{NegativeSpans: h.PositiveSpans, NegativeBuckets: h.PositiveBuckets}
				s.H, s.FH = nil, negative.ToFloat(nil)
			}
			samples = append(samples, s)
		}
		b.Add(0, labels.FromStrings("__name__", "m", "i", strconv.Itoa(i)), nil, samples, nil)
	}
	var r ingesterapi.PushResult
	require.NoError(f.t, f.Push(f.t.Context(), "a", &b, &r))
	return r.Histograms
}

func TestSeriesLimitCountsMergedBuckets(t *testing.T) {
	const series, samples = sizeTestLimit - 100, 10
	for _, kind := range []string{"gauge", "empty counter", "negative float"} {
		for _, perBatch := range []int{1, samples - 1} {
			t.Run(fmt.Sprint(kind, perBatch), func(t *testing.T) {
				f := newSizeFixture(t)
				rejection := func() string {
					var b ingesterapi.Batch
					var r ingesterapi.PushResult
					b.Add(0, labels.FromStrings("__name__", "new"), []ingesterapi.Float{{T: ms(testStart)}}, nil, nil)
					require.NoError(t, f.Push(t.Context(), "a", &b, &r))
					require.Len(t, r.Rejected, 1)
					return r.Rejected[0].Detail
				}
				pushShifted(f, kind, series, 0, 1)
				heap := heapAfterGC()
				for k := 1; k < samples; k += perBatch {
					pushShifted(f, kind, series, k, k+perBatch)
				}
				require.Less(t, (heapAfterGC()-heap)/sizeTestLimit, 10<<10)

				before := rejection()
				f.restart()
				require.Equal(t, before, rejection(), "a restart must not change the size")
				require.Equal(t, series, pushShifted(f, kind, series, 0, 1), "a retry must succeed")
				if kind != "negative float" {
					require.Equal(t, series, withBuckets(63).push(f, 0, series, ms(testStart)+samples),
						"samples without new buckets must continue")
				}
			})
		}
	}
}
