package distributor

import (
	"context"
	"math"
	"net/http"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

const staleRef = 99

// fakeHead stores samples like a TSDB without an out-of-order window. It rejects samples that are an hour older
// than the newest sample of earlier pushes.
type fakeHead struct {
	newest  int64
	stored  map[string][]int64 // timestamps by series
	largest int                // samples of one push
	// defers reports whether the samples of a series must be deferred. It may be nil.
	defers func(series string) bool
}

func newFakeHead() *fakeHead {
	return &fakeHead{newest: math.MinInt64 / 2, stored: map[string][]int64{}}
}

func (f *fakeHead) push(_ context.Context, b *ingesterapi.Batch, res *ingesterapi.PushResult) error {
	f.largest, res.TSDBEpoch = max(f.largest, len(b.Floats)+len(b.Histograms)), 7
	oldest := f.newest - time.Hour.Milliseconds()
	for i, s := range b.Series {
		id := s.Labels.Get("i")
		ref, _ := strconv.Atoi(id)
		if res.Refs = append(res.Refs, uint64(ref)+1); s.Ref == staleRef {
			res.Stale = append(res.Stale, i)
			continue
		}
		add := func(index int32, t int64, stored *int) {
			r := ingesterapi.Rejection{Series: i, Samples: []int32{index}, Floats: 1, Reason: ingesterapi.ReasonTooOld}
			switch earlier := f.stored[id]; {
			case f.defers != nil && f.defers(id):
				r.Reason = ingesterapi.ReasonDeferred
			case t >= oldest && (len(earlier) == 0 || t > earlier[len(earlier)-1]):
				f.stored[id], f.newest = append(earlier, t), max(f.newest, t)
				*stored++
				return
			}
			if index < 0 {
				r.Floats, r.Histograms = 0, 1
			}
			res.Rejected = append(res.Rejected, r)
		}
		float, hist, exemplar := b.Start(i)
		for ; float < s.FloatsEnd; float++ {
			add(int32(float), b.Floats[float].T, &res.Floats)
		}
		for ; hist < s.HistogramsEnd; hist++ {
			add(^int32(hist), b.Histograms[hist].T, &res.Histograms)
		}
		if len(f.stored[id]) > 0 {
			res.Exemplars += s.ExemplarsEnd - exemplar
		}
	}
	return res.Check(b)
}

// largeBatch returns series with samples at the given interval. Every tenth series has histograms, and every
// seventh has one sample that is out of order. The last entry has an exemplar for a series that starts late.
func largeBatch(series, samples int, interval time.Duration) *ingesterapi.Batch {
	b := &ingesterapi.Batch{}
	at := func(k int) int64 { return int64(k) * interval.Milliseconds() }
	for i := range series {
		var floats []ingesterapi.Float
		var histograms []ingesterapi.Histogram
		for k := range samples {
			if i%7 == 0 && k == samples/2 {
				k /= 2
			}
			if i%10 == 0 {
				histograms = append(histograms, ingesterapi.Histogram{T: at(k), H: &histogram.Histogram{}})
			} else {
				floats = append(floats, ingesterapi.Float{T: at(k)})
			}
		}
		b.Add(0, labels.FromStrings("i", strconv.Itoa(i)), floats, histograms, make([]ingesterapi.Exemplar, i%2))
	}
	late := labels.FromStrings("i", strconv.Itoa(series))
	b.Add(staleRef, labels.EmptyLabels(), []ingesterapi.Float{{T: 0}, {T: at(samples)}}, nil, nil)
	b.Add(0, late, []ingesterapi.Float{{T: at(samples)}}, nil, nil)
	b.Add(0, late, nil, nil, make([]ingesterapi.Exemplar, 1))
	return b
}

func rejectedSamples(res *ingesterapi.PushResult) (samples []int32) {
	for _, r := range res.Rejected {
		samples = append(samples, r.Samples...)
	}
	slices.Sort(samples)
	return samples
}

func TestPartsHaveTheEffectOfOnePush(t *testing.T) {
	for name, b := range map[string]*ingesterapi.Batch{
		"one timestamp": largeBatch(3*partSamples, 1, time.Second),
		"minutes":       largeBatch(3000, 100, time.Second),
		"dense hours":   largeBatch(1000, 600, 15*time.Second),
		"sparse months": largeBatch(100, 3000, time.Hour),
	} {
		t.Run(name, func(t *testing.T) {
			whole, parted := newFakeHead(), newFakeHead()
			var want, got ingesterapi.PushResult
			require.NoError(t, whole.push(t.Context(), b, &want))
			require.NoError(t, pushInParts(t.Context(), parted.push, b, &got))
			require.NoError(t, got.Check(b))

			require.Less(t, parted.largest, 2*partSamples)
			require.Equal(t, rejectedSamples(&want), rejectedSamples(&got))
			want.Rejected, got.Rejected = nil, nil
			require.Equal(t, want, got)
			require.Equal(t, whole.stored, parted.stored)
		})
	}
}

func TestLaterPartsSkipADeferredSeries(t *testing.T) {
	b, head := largeBatch(100, 3000, time.Minute), newFakeHead()
	head.defers = func(series string) bool { return (series == "1" || series == "10") && head.stored["99"] == nil }
	var res ingesterapi.PushResult
	require.NoError(t, pushInParts(t.Context(), head.push, b, &res))
	require.NoError(t, res.Check(b))
	require.Empty(t, head.stored["1"])
	require.Empty(t, head.stored["10"])
	require.Len(t, head.stored["2"], 3000)
}

func TestReferenceThatBecomesStaleFailsThePush(t *testing.T) {
	b, head := largeBatch(100, 3000, time.Minute), newFakeHead()
	push := func(ctx context.Context, part *ingesterapi.Batch, res *ingesterapi.PushResult) error {
		defer func() { b.Series[1].Ref = staleRef }()
		return head.push(ctx, part, res)
	}
	err := pushInParts(t.Context(), push, b, &ingesterapi.PushResult{})
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
}

func TestLargeRequestHasBoundedBatches(t *testing.T) {
	const series, samples = 3000, 100
	largest, total := 0, 0
	d, _ := newTestDistributor(t, pusherFunc(
		func(ctx context.Context, id string, b *ingesterapi.Batch, res *ingesterapi.PushResult) error {
			largest, total = max(largest, len(b.Floats)), total+len(b.Floats)
			return acceptAll(ctx, id, b, res)
		}), permissiveLimits())
	w := &prompb.WriteRequest{}
	for i := range series {
		s := prompb.TimeSeries{Labels: lset("__name__", "m", "i", strconv.Itoa(i))}
		for k := range samples {
			s.Samples = append(s.Samples, prompb.Sample{Timestamp: time.Now().Add(-time.Hour).UnixMilli() + int64(k)})
		}
		w.Timeseries = append(w.Timeseries, s)
	}
	require.Equal(t, http.StatusOK, post(t, d, w).Code)
	require.Equal(t, series*samples, total)
	require.LessOrEqual(t, largest, partSamples+samples)
}
