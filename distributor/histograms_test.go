package distributor

import (
	"math"
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

func TestUnusableHistogramsAreRejected(t *testing.T) {
	for name, tc := range map[string]struct {
		h    histogram.Histogram
		want string // empty if the histogram is valid
	}{
		"NaN threshold": {histogram.Histogram{ZeroThreshold: math.NaN()}, "zero threshold"},
		"high index": {
			histogram.Histogram{
				PositiveSpans: []histogram.Span{{Offset: 1 << 30, Length: 1}}, PositiveBuckets: []int64{0},
			},
			"out of range",
		},
		"low index": {
			histogram.Histogram{
				NegativeSpans: []histogram.Span{{Offset: -1 << 30, Length: 1}}, NegativeBuckets: []int64{0},
			},
			"out of range",
		},
		"smallest and largest float": {h: histogram.Histogram{
			Schema: 8, PositiveBuckets: []int64{0, 0},
			PositiveSpans: []histogram.Span{{Offset: -1074 << 8, Length: 1}, {Offset: 2098 << 8, Length: 1}},
		}},
		"high index before the reduction": {h: histogram.Histogram{
			Schema: 20, PositiveSpans: []histogram.Span{{Offset: 1 << 30, Length: 1}}, PositiveBuckets: []int64{0},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			for _, h := range []ingesterapi.Histogram{{H: tc.h.Copy()}, {FH: tc.h.ToFloat(nil)}} {
				got := checkHistogram(&h, 0)
				if tc.want == "" {
					require.Nil(t, got)
					continue
				}
				require.NotNil(t, got)
				require.Equal(t, ingesterapi.ReasonInvalidHistogram, got.reason)
				require.Contains(t, got.text, tc.want)
			}
		})
	}
}

func TestSumOfHistogramsWithEmptySpans(t *testing.T) {
	for name, tc := range map[string]struct {
		h    histogram.Histogram
		want string
	}{
		"no buckets": {histogram.Histogram{PositiveSpans: []histogram.Span{{}}}, "{count:1, sum:0, (0.5,1]:1}"},
		"later bucket": {
			histogram.Histogram{
				Count: 5, PositiveSpans: []histogram.Span{{}, {Offset: 1}, {Offset: 2, Length: 1}},
				PositiveBuckets: []int64{5},
			},
			"{count:6, sum:0, (0.5,1]:1, (4,8]:5}",
		},
	} {
		t.Run(name, func(t *testing.T) {
			integer, float := tc.h.Copy(), tc.h.ToFloat(nil)
			require.Nil(t, checkHistogram(&ingesterapi.Histogram{H: integer}, 0))
			require.Nil(t, checkHistogram(&ingesterapi.Histogram{FH: float}, 0))
			for _, h := range []*histogram.FloatHistogram{float, integer.ToFloat(nil)} {
				sum, _, _, err := h.Add(&histogram.FloatHistogram{
					Count: 1, PositiveSpans: []histogram.Span{{Length: 1}}, PositiveBuckets: []float64{1},
				})
				require.NoError(t, err)
				require.Equal(t, tc.want, sum.String())
			}
		})
	}
}

// A head compaction copies a chunk sample by sample, and fails if the copy needs a second chunk.
func TestChunkWithStaleGaugeHistogramCanBeCopied(t *testing.T) {
	for _, typ := range []chunkenc.ValueType{chunkenc.ValHistogram, chunkenc.ValFloatHistogram} {
		add := func(c chunkenc.Chunk, ts int64, h ingesterapi.Histogram, appendOnly bool) (err error) {
			app, err := c.Appender()
			require.NoError(t, err)
			if typ == chunkenc.ValHistogram {
				_, _, _, err = app.AppendHistogram(nil, 0, ts, h.H, appendOnly)
			} else {
				_, _, _, err = app.AppendFloatHistogram(nil, 0, ts, h.FH, appendOnly)
			}
			return err
		}

		head, err := typ.NewChunk(false, false)
		require.NoError(t, err)
		for i, sum := range []float64{1, math.Float64frombits(value.StaleNaN)} {
			h := ingesterapi.Histogram{H: &histogram.Histogram{CounterResetHint: histogram.GaugeType, Sum: sum}}
			if typ == chunkenc.ValFloatHistogram {
				h = ingesterapi.Histogram{FH: h.H.ToFloat(nil)}
			}
			require.Nil(t, checkHistogram(&h, 0))
			require.NoError(t, add(head, int64(i), h, false))
		}

		copied, err := typ.NewChunk(false, false)
		require.NoError(t, err)
		for it := head.Iterator(nil); it.Next() != chunkenc.ValNone; {
			var h ingesterapi.Histogram
			if typ == chunkenc.ValHistogram {
				_, h.H = it.AtHistogram(nil)
			} else {
				_, h.FH = it.AtFloatHistogram(nil)
			}
			require.NoError(t, add(copied, it.AtT(), h, true))
		}
	}
}
