package samplesums

import (
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

func newRecorder() *Recorder {
	return New(math.MinInt64, func(ref storage.SeriesRef) (labels.Labels, bool) {
		return labels.FromStrings("i", fmt.Sprint(ref)), true
	}, rand.Uint64)
}

func (r *Recorder) store(now time.Time, ref storage.SeriesRef, t int64) {
	r.Begin(now)
	r.Stage(ref, Sample{T: t})
	r.Commit(1)
}

func TestOldestSumsBecomeUnknown(t *testing.T) {
	r := newRecorder()
	for n := range int64(maxIntervals + 2) {
		r.store(time.Time{}, 1, ingesterapi.StoredFrom(n))
	}
	r.store(time.Time{}, 2, 0)

	sums := r.Between(math.MinInt64, math.MaxInt64)
	require.Len(t, sums.Intervals, maxIntervals)
	_, known := sums.Total(1, 5)
	require.False(t, known)
	_, known = sums.Total(2, 5)
	require.True(t, known)
	require.Equal(t, sums.Intervals[1:3], r.Between(ingesterapi.StoredFrom(4)-1, ingesterapi.StoredFrom(4)).Intervals)
}

func TestEndedSeriesLeaveTheCache(t *testing.T) {
	r := newRecorder()
	for n := range 10 {
		r.store(time.Time{}.Add(time.Duration(n)*expiryInterval), storage.SeriesRef(n*pageSize), 0)
	}
	require.Len(t, r.series.pages, 2)
}

// The test changes the fields by reflection, so it fails if the hash omits a new field.
func TestHashCoversEachField(t *testing.T) {
	spans := func() []histogram.Span { return []histogram.Span{{Length: 1}} }
	seen, h := map[uint64]bool{}, hasher{}
	var changeEach func(v reflect.Value, s *Sample)
	changeEach = func(v reflect.Value, s *Sample) {
		switch {
		case v.Kind() == reflect.Pointer:
			if !v.IsNil() {
				changeEach(v.Elem(), s)
			}
			return
		case v.Kind() == reflect.Slice:
			changeEach(v.Index(0), s)
			return
		case v.Kind() == reflect.Struct:
			for i := range v.NumField() {
				// A length without a bucket is invalid, and a histogram has no float value.
				if name := v.Type().Field(i).Name; name != "Length" && (name != "V" || s.H == nil && s.FH == nil) {
					changeEach(v.Field(i), s)
				}
			}
			return
		}
		v.Set(reflect.ValueOf(2).Convert(v.Type()))
		require.False(t, seen[h.hash(1, *s)], "%+v", s)
		seen[h.hash(1, *s)] = true
	}

	for _, s := range []*Sample{
		{},
		{H: &histogram.Histogram{
			PositiveSpans: spans(), NegativeSpans: spans(), PositiveBuckets: []int64{1}, NegativeBuckets: []int64{1},
			CustomValues: []float64{1},
		}},
		{FH: &histogram.FloatHistogram{
			PositiveSpans: spans(), NegativeSpans: spans(), PositiveBuckets: []float64{1},
			NegativeBuckets: []float64{1}, CustomValues: []float64{1},
		}},
	} {
		seen[h.hash(1, *s)] = true
		changeEach(reflect.ValueOf(s), s)
	}
}

func TestHashIgnoresEmptyBuckets(t *testing.T) {
	var h hasher
	padded := &histogram.Histogram{
		PositiveSpans: []histogram.Span{{Offset: 1, Length: 5}}, PositiveBuckets: []int64{0, 3, -3, 0, 4},
	}
	compact := padded.Copy().Compact(0)
	require.Len(t, compact.PositiveBuckets, 2)
	require.Equal(t, h.hash(1, Sample{H: padded}), h.hash(1, Sample{H: compact}))
	require.Equal(t, h.hash(1, Sample{FH: padded.ToFloat(nil)}), h.hash(1, Sample{FH: compact.ToFloat(nil)}))
}
