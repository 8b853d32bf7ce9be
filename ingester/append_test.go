package ingester

import (
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

func floatsOf(v float64, ts ...int64) []sample {
	var out []sample
	for _, t := range ts {
		out = append(out, sample{t: t, v: v})
	}
	return out
}

func TestPushAndRead(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	r := f.push(new(batch).floats(named("x"), 1, t0, t0+1000).floats(named("y"), 2, t0))
	require.Equal(t, 3, r.Floats)
	require.Empty(t, r.Rejected)
	require.NotZero(t, r.TSDBEpoch)
	require.NotZero(t, r.Refs[0])

	b := new(batch).byRef(r.Refs[0], 1, t0+2000)
	b.TSDBEpoch = r.TSDBEpoch
	r2 := f.push(b)
	require.Equal(t, 1, r2.Floats)
	require.Equal(t, r.Refs[0], r2.Refs[0])
	require.Equal(t, map[string][]sample{
		`{__name__="x"}`: floatsOf(1, t0, t0+1000, t0+2000), `{__name__="y"}`: floatsOf(2, t0),
	}, f.read())

	f.restart()
	require.Len(t, f.read(), 2)
	require.Equal(t, []int{0}, f.push(b).Stale, "references from before the restart must be stale")
}

func TestUnknownReferenceMakesWholeSeriesStale(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	r := f.push(new(batch).floats(named("x"), 1, t0))
	b := new(batch).byRef(r.Refs[0]+100, 2, t0, t0+1).floats(named("x"), 1, t0+1).byRef(r.Refs[0], 1, t0+2)
	b.TSDBEpoch = r.TSDBEpoch
	r = f.push(b)
	require.Equal(t, []int{0}, r.Stale)
	require.Equal(t, 2, r.Floats)
	require.Equal(t, map[string][]sample{`{__name__="x"}`: floatsOf(1, t0, t0+1, t0+2)}, f.read())
}

// Without an out-of-order window, the TSDB rejects an old sample before it looks up the series. The
// out-of-order path must then detect the unknown reference.
func TestUnknownReferenceWithOldSamples(t *testing.T) {
	f := newStoppedFixture(t)
	f.limits.change(func(l *tenant.Limits) { l.OutOfOrderTimeWindow = 0 })
	f.start()
	t0, old := ms(testStart), ms(testStart.Add(-2*time.Hour))
	first := f.push(new(batch).floats(named("x"), 1, t0))
	known := first.Refs[0]

	b := new(batch).byRef(known, 1, t0+1).byRef(known+100, 2, old, old+1).byRef(known+101, 3, old)
	b.TSDBEpoch = first.TSDBEpoch
	r := f.push(b)
	require.Equal(t, []int{1, 2}, r.Stale)
	require.Equal(t, 1, r.Floats)
	require.Empty(t, r.Rejected)

	// The invalid histogram is already rejected, so resending the series would count it twice.
	b = new(batch).byRef(known+100, 2, old)
	b.Histograms = []ingesterapi.Histogram{{T: old + 1, H: &histogram.Histogram{Count: 1}}}
	b.Series[0].HistogramsEnd, b.TSDBEpoch = 1, first.TSDBEpoch
	require.ErrorIs(t, f.send(b, &ingesterapi.PushResult{}), errSeriesCollected)
	require.Equal(t, map[string][]sample{`{__name__="x"}`: floatsOf(1, t0, t0+1)}, f.read())
}

func TestRepeatedSeriesInOneBatch(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	// Commit must not silently drop the second of two descending samples, or one of two values at
	// the same timestamp.
	r := f.push(new(batch).floats(named("x"), 1, t0+1000).floats(named("x"), 1, t0).floats(named("x"), 5, t0+1000).
		floats(named("x"), 1, t0+1000, t0+2000, t0+1500))
	require.Equal(t, 5, r.Floats)
	require.Equal(t, []ingesterapi.Rejection{{
		Series: 2, Reason: ingesterapi.ReasonDuplicate, Floats: 1, Timestamp: t0 + 1000, Detail: detailDuplicate,
		Samples: []int32{2},
	}}, r.Rejected)
	require.Equal(t, map[string][]sample{`{__name__="x"}`: floatsOf(1, t0, t0+1000, t0+1500, t0+2000)}, f.read())
}

func TestDuplicateSamplesCountAsStored(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	b := new(batch)
	for i := range int64(20) {
		b.floats(named("x"), float64(i), t0+i*60_000)
	}
	require.Equal(t, 20, f.push(b).Floats)
	resend := func(when string) {
		r := f.push(b)
		require.Equal(t, 20, r.Floats, when)
		require.Empty(t, r.Rejected, when)
		require.Len(t, f.read()[`{__name__="x"}`], 20, when)
	}
	resend("in the head")
	f.clock.advance(time.Hour)
	_, err := f.Flush(t.Context(), "a", false)
	require.NoError(t, err)
	resend("in a block")
	other := new(batch).floats(named("x"), 77, t0+60_000)
	require.Equal(t, ingesterapi.ReasonDuplicate, f.push(other).Rejected[0].Reason)
	f.restart()
	resend("after a restart")
}

func TestTooOldRejectionReportsAgeAndWindow(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	f.push(new(batch).floats(named("x"), 1, t0))
	old := t0 - (4 * time.Hour).Milliseconds()
	r := f.push(new(batch).floats(named("x"), 1, old, old+1).floats(named("new"), 1, old))
	require.Zero(t, r.Floats)
	require.Len(t, r.Rejected, 2)
	require.Equal(t, ingesterapi.ReasonTooOld, r.Rejected[0].Reason)
	require.Equal(t, 2, r.Rejected[0].Floats)
	require.Equal(t, old, r.Rejected[0].Timestamp)
	require.Contains(t, r.Rejected[0].Detail, "4h older")
	require.Contains(t, r.Rejected[0].Detail, "window is 3h (limit out_of_order_time_window)")
	require.Contains(t, r.Rejected[0].Detail, "docs/how-to/migrate.md")
}

func TestInvalidHistogramDoesNotRejectOtherSamples(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	bad := testHistogram(1, 0)
	bad.Count = 1
	b := &batch{}
	b.Histograms = append(b.Histograms, ingesterapi.Histogram{
		T: t0, H: testHistogram(1, 0),
	}, ingesterapi.Histogram{T: t0 + 1, H: bad}, ingesterapi.Histogram{T: t0 + 2, FH: testHistogram(1, 0).ToFloat(nil)})
	b.end(ingesterapi.Series{Labels: named("x")})
	r := f.push(b)
	require.Equal(t, 2, r.Histograms)
	require.Len(t, r.Rejected, 1)
	require.Equal(t, ingesterapi.ReasonInvalidHistogram, r.Rejected[0].Reason)
	require.Equal(t, 1, r.Rejected[0].Histograms)
	require.Equal(t, t0+1, r.Rejected[0].Timestamp)
	require.Equal(t, []int32{^1}, r.Rejected[0].Samples)
}

func TestDuplicateHistogramsMatchAfterChunkLayoutGrows(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	b := &batch{}
	for i := range 3 { // Each histogram has different buckets, so Prometheus adds empty buckets to the earlier ones.
		b.Histograms = append(b.Histograms, ingesterapi.Histogram{T: t0 + int64(i), H: testHistogram(1, i)})
	}
	b.end(ingesterapi.Series{Labels: named("x")})
	require.Equal(t, 3, f.push(b).Histograms)
	r := f.push(b)
	require.Equal(t, 3, r.Histograms)
	require.Empty(t, r.Rejected)
}

func TestSeriesPerMetricLimitFollowsRestartsAndFlushes(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart) - 1000 // A flush keeps samples that are ahead of the clock.
	pod := func(id string) labels.Labels { return labels.FromStrings("__name__", "m", "pod", id) }
	f.push(new(batch).floats(pod("1"), 1, t0).floats(pod("2"), 1, t0))
	f.limits.change(func(l *tenant.Limits) { l.MaxSeriesPerMetric = 2 })
	for i := range int64(2) {
		r := f.push(new(batch).floats(pod("3"), 1, t0+i).floats(pod("1"), 1, t0+i).floats(named("other"), 1, t0+i))
		require.Equal(t, 2, r.Floats, "existing series and other metrics are not affected")
		require.Equal(t, ingesterapi.ReasonPerMetricSeriesLimit, r.Rejected[0].Reason)
		require.Contains(t, r.Rejected[0].Detail, `metric "m" has 2 active series, and max_series_per_metric is 2`)
		f.restart()
	}

	_, err := f.Flush(t.Context(), "a", false)
	require.NoError(t, err)
	t1 := t0 + time.Minute.Milliseconds()
	r := f.push(new(batch).floats(pod("3"), 1, t1).floats(pod("4"), 1, t1).floats(pod("5"), 1, t1))
	require.Equal(t, 2, r.Floats, "flushed series no longer count")
}

func TestSeriesLimit(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	f.push(new(batch).floats(named("a"), 1, t0).floats(named("b"), 1, t0))
	f.limits.change(func(l *tenant.Limits) { l.MaxGlobalSeriesPerUser = 2 })
	r := f.push(new(batch).floats(named("c"), 1, t0, t0+1).floats(named("a"), 1, t0+1))
	require.Equal(t, 1, r.Floats)
	require.Equal(t, []ingesterapi.Rejection{{
		Series: 0, Reason: ingesterapi.ReasonSeriesLimit, Floats: 2, Timestamp: t0, Samples: []int32{0, 1},
		Detail: "series limit exceeded: the tenant has 2 active series, and max_global_series_per_user is 2; " +
			`largest metrics: "a" (1), "b" (1); the operator can raise this limit for the tenant`,
	}}, r.Rejected)
	require.Zero(t, r.Refs[0])
	f.limits.change(func(l *tenant.Limits) { l.MaxGlobalSeriesPerUser = 1 })
	f.restart()
	require.Len(t, f.read(), 2, "a lower limit must not drop existing series")
}

func TestSeenTableSeparatesReferencesWithOneFirstProbe(t *testing.T) {
	const series, stride = 1024, 1 << 20
	var s seenTable
	s.reserve(series)
	for i := range storage.SeriesRef(series) {
		*s.find(i * stride) = seenEntry{ref: i * stride, t: int64(i), epoch: s.epoch}
	}
	for i := range storage.SeriesRef(series) {
		require.EqualValues(t, i, s.find(i*stride).t)
	}
}
