package distributor

import (
	"fmt"
	"log/slog"
	"math"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

func TestEveryEntryPointRejectsWideSeries(t *testing.T) {
	d, _ := newTestDistributor(t, pusherFunc(acceptAll), tenant.StaticLimits(tenant.DefaultValues()))
	pairs := []string{"__name__", "m"}
	for i := range 9 {
		require.Less(t, post(t, d, oneSample(pairs...)).Code, 300)
		pairs = append(pairs, fmt.Sprint("l", i), strings.Repeat("v", 4000))
	}
	fill := func(r *remotewrite.Request) error {
		return r.AddSample(&remotewrite.Sample{Labels: labels.FromStrings(pairs...)})
	}
	explain := func(result WriteResult, err error) string {
		require.NoError(t, err)
		return result.Explain()
	}

	for range 2 { // The second rejection comes from the cache.
		for _, response := range []string{
			post(t, d, oneSample(pairs...)).Body.String(),
			post(t, d, toFormat2(oneSample(pairs...))).Body.String(),
			explain(upload(d, "", nil, func(_ Input, r *remotewrite.Request) error { return fill(r) })),
			explain(d.Write(t.Context(), "t", "test", fill)),
			explain(d.WriteRuleResults(t.Context(), "t", fill)),
		} {
			require.Regexp(t, "labels_too_large: .* 36027 bytes, limit max_label_bytes_per_series is 32768", response)
		}
	}

	response := post(t, d, oneSample("__name__", strings.Repeat("m", 40_000)))
	require.Contains(t, response.Body.String(), "label_value_too_long", "the more specific reason")

	w := oneSample("__name__", "m")
	w.Timeseries[0].Exemplars = []prompb.Exemplar{{Labels: lset(pairs...)}, {Labels: lset("trace_id", "1")}}
	require.Equal(t, "1", post(t, d, toFormat2(w)).Header().Get(headerExemplars))
}

// TestAcceptedHistogramHasNoLargeSlice finds the slices by reflection, so it also covers new fields.
func TestAcceptedHistogramHasNoLargeSlice(t *testing.T) {
	const large = 10_000
	for _, typ := range []reflect.Type{
		reflect.TypeFor[histogram.Histogram](), reflect.TypeFor[histogram.FloatHistogram](),
	} {
		for _, field := range reflect.VisibleFields(typ) {
			if field.Type.Kind() != reflect.Slice {
				continue
			}
			for _, schema := range []int64{0, 20, int64(histogram.CustomBucketsSchema)} {
				for _, length := range []int{0, large} {
					slice := reflect.MakeSlice(field.Type, length, large)
					for i := 0; i < length && slice.Index(i).CanFloat(); i++ {
						slice.Index(i).SetFloat(float64(i))
					}
					v := reflect.New(typ)
					v.Elem().FieldByName("Schema").SetInt(schema)
					v.Elem().FieldByIndex(field.Index).Set(slice)

					var h ingesterapi.Histogram
					h.H, _ = reflect.TypeAssert[*histogram.Histogram](v)
					h.FH, _ = reflect.TypeAssert[*histogram.FloatHistogram](v)
					if checkHistogram(&h, 100) == nil {
						require.Less(t, v.Elem().FieldByIndex(field.Index).Cap(), large,
							"%s.%s, schema %d, length %d", typ, field.Name, schema, length)
					}
				}
			}
		}
	}
}

func TestBucketLimitReducesResolution(t *testing.T) {
	h := &histogram.Histogram{
		Schema: 3, Count: 8, PositiveSpans: []histogram.Span{{Offset: 1, Length: 8}},
		PositiveBuckets: []int64{1, 0, 0, 0, 0, 0, 0, 0},
	}
	fh := h.ToFloat(nil)
	require.Nil(t, checkHistogram(&ingesterapi.Histogram{H: h}, 2))
	require.Nil(t, checkHistogram(&ingesterapi.Histogram{FH: fh}, 2))
	for _, got := range []*histogram.FloatHistogram{h.ToFloat(nil), fh} {
		require.EqualValues(t, 1, got.Schema)
		require.Equal(t, []float64{4, 4}, got.PositiveBuckets)
	}
}

func TestReducedResolutionIsReported(t *testing.T) {
	dense := []histogram.Span{{Offset: 1, Length: 4}}
	for name, tc := range map[string]struct {
		schema   int32
		spans    []histogram.Span
		bounds   []float64
		warnings int
		rejected string
	}{
		"above the limit":    {schema: 3, spans: dense, warnings: 1},
		"unsupported schema": {schema: 9, spans: dense},
		"custom buckets": {
			schema: histogram.CustomBucketsSchema, spans: dense, bounds: []float64{1, 2, 3, 4}, rejected: "4 buckets",
		},
		"too sparse": {
			schema: 8, spans: []histogram.Span{{Length: 2}, {Offset: 50_000, Length: 2}}, rejected: "too_many_buckets",
		},
		"index overflow": {
			schema: 3, spans: []histogram.Span{{Offset: math.MaxInt32, Length: 4}}, rejected: "invalid_histogram",
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := &histogram.Histogram{
				Schema: tc.schema, Count: 4, CustomValues: tc.bounds,
				PositiveSpans: tc.spans, PositiveBuckets: []int64{1, 0, 0, 0},
			}
			for _, sample := range []prompb.Histogram{
				prompb.FromIntHistogram(1, h), prompb.FromFloatHistogram(1, h.ToFloat(nil)),
			} {
				limits := permissiveLimits()
				limits.MaxNativeHistogramBuckets = 2
				d, _ := newTestDistributor(t, pusherFunc(acceptAll), limits)
				var log strings.Builder
				d.log = slog.New(slog.NewTextHandler(&log, nil))
				response := post(t, d, &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{
					{Labels: lset("__name__", "latency"), Histograms: []prompb.Histogram{sample}},
				}})

				require.Equal(t, tc.rejected == "", response.Code < 300, response.Body)
				require.Contains(t, response.Body.String(), tc.rejected)
				counter := d.metrics.warnings.WithLabelValues("histogram_resolution_reduced")
				require.EqualValues(t, tc.warnings, testutil.ToFloat64(counter))
				require.Equal(t, tc.warnings, strings.Count(log.String(), "schema 2 instead of 3"))

				// One request must be reported for long enough to fire an alert.
				sent := time.Now()
				for hours, want := range []int{tc.warnings, 0} {
					d.now = func() time.Time { return sent.Add(12*time.Minute + time.Duration(hours)*time.Hour) }
					problems := d.Problems(tenant.Selection{})
					require.Len(t, problems, want)
					for _, p := range problems {
						require.Equal(t, "histogram_resolution_reduced", p.Reason)
						require.Contains(t, p.Example, "latency")
					}
				}
			}
		})
	}
}
