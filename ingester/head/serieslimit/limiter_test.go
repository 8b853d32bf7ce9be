package serieslimit

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
)

// fixedShare is a Memory that gives each tenant the same bytes.
type fixedShare int64

func (s fixedShare) Share(string) int64 { return int64(s) }
func (fixedShare) Allocated(int64)      {}
func (fixedShare) SampleBudget() int64  { return 0 }

// testHead is a real head that uses its Limiter as an ingester does.
type testHead struct {
	*Limiter

	t    testing.TB
	now  time.Time
	next int
}

func start(t testing.TB, limits tenant.LimitsSource) *testHead {
	l := New("t", limits, nil, fixedShare(math.MaxInt64))
	options := tsdb.DefaultHeadOptions()
	options.ChunkDirRoot, options.SeriesCallback, options.StripeSize = t.TempDir(), l, 64
	head, err := tsdb.NewHead(nil, nil, nil, nil, options, nil)
	require.NoError(t, err)
	require.NoError(t, head.Init(0))
	t.Cleanup(func() { require.NoError(t, head.Close()) })
	require.NoError(t, l.Start(t.Context(), head))
	return &testHead{Limiter: l, t: t, now: time.Unix(1_900_000_000, 0)}
}

// write appends a sample with the given age, unless the Limiter rejects it.
func (h *testHead) write(series labels.Labels, age time.Duration, stale bool) error {
	h.Begin(h.now)
	app, t := h.head.Appender(h.t.Context()), h.now.Add(-age).UnixMilli()
	defer func() { require.NoError(h.t, app.Commit()) }()
	ref, _ := app.(storage.GetRef).GetRef(series, series.Hash())
	if err := h.Admit(ref, series, t, stale); err != nil {
		return err
	}
	ref, err := app.Append(ref, series, t, 1)
	require.NoError(h.t, err)
	h.Observe(ref, t, stale)
	return nil
}

func series(metric string, i int) labels.Labels {
	return labels.FromStrings("__name__", metric, "i", strconv.Itoa(i))
}

// create writes n new series, and returns the error of the last one.
func (h *testHead) create(metric string, n int) (err error) {
	for range n {
		err = h.write(series(metric, h.next), 0, false)
		h.next++
	}
	return err
}

func TestRejectionListsLargestMetricsAndRefreshesThem(t *testing.T) {
	h := start(t, tenant.StaticLimits(tenant.Values{MaxGlobalSeriesPerUser: 10}))
	for metric, n := range map[string]int{"a": 1, "b": 4, "c": 2, "d": 2, "e": 1} {
		require.NoError(t, h.create(metric, n))
	}
	require.EqualError(t, h.create("f", 1), "series limit exceeded: the tenant has 10 active series, and "+
		`max_global_series_per_user is 10; largest metrics: "b" (4), "c" (2), "d" (2); `+tenant.RaiseHint)
	rejected := series("f", 0)
	require.Zero(t, testing.AllocsPerRun(10, func() { _ = h.Admit(0, rejected, h.now.UnixMilli(), false) }))

	h.limits = tenant.StaticLimits(tenant.Values{MaxGlobalSeriesPerUser: 18})
	require.ErrorContains(t, h.create("e", 9), `largest metrics: "b" (4)`)
	h.now = h.now.Add(largestMaxAge)
	require.ErrorContains(t, h.create("f", 1), `largest metrics: "e" (9), "b" (4), "c" (2);`)
}

// halved gives an ingester half of each limit.
type halved struct{ singleNode }

func (halved) Share(_ string, limit int) int { return limit / 2 }

func TestRejectionInClusterReportsShareAndConfiguredLimit(t *testing.T) {
	z := newTestZone(t)
	z.configure(tenant.Values{MaxSeriesPerMetric: 4000}, 0)
	require.Positive(t, z.write(6000, 0))
	h := z.heads[0]
	share := h.owner.Share(4000)
	require.InDelta(t, 1100, share, 150)
	require.ErrorContains(t, h.rejections.last, fmt.Sprintf(`metric "m" has %d active series on one ingester, whose `+
		"share of the limit is %[1]d, and max_series_per_metric is 4000", share))
}

func TestRejectionByWholeLimitDoesNotReportShare(t *testing.T) {
	limits := tenant.StaticLimits(tenant.Values{MaxSeriesPerMetric: 4})
	h := start(t, limits)
	require.NoError(t, h.create("a", 4))
	h.cluster = halved{}
	require.ErrorContains(t, h.create("a", 1), "4 active series on one ingester, including any that have "+
		"moved to other ingesters, and max_series_per_metric is 4")
}

func TestLimitsCountActiveSeries(t *testing.T) {
	for _, v := range []tenant.Values{{MaxGlobalSeriesPerUser: 1}, {MaxSeriesPerMetric: 1}} {
		h := start(t, tenant.StaticLimits(v))
		write := func(i int, stale bool) error {
			h.now = h.now.Add(time.Minute)
			return h.write(series("m", i), 0, stale)
		}
		require.NoError(t, write(0, false))
		require.Error(t, write(1, false))
		require.NoError(t, write(0, true))
		require.NoError(t, write(1, false), "a stale marker makes room")
		require.Error(t, write(0, false), "an ended series needs room too")
		for range 18 {
			require.Error(t, write(2, false))
		}
		require.NoError(t, write(2, false), "20 minutes without a sample make room")
	}
}

func TestSpikeDoesNotDisplaceSenderThatIsBehind(t *testing.T) {
	h := start(t, tenant.StaticLimits(tenant.Values{MaxGlobalSeriesPerUser: 10}))
	for minutes := range time.Duration(3) {
		for i := range 5 {
			require.NoError(t, h.write(series("late", i), (50-minutes)*time.Minute, false))
		}
		h.now = h.now.Add(time.Minute)
		require.Error(t, h.create("spike", 100))
	}
}

func TestStaleMarkersOfRejectedSeriesDoNotFillHead(t *testing.T) {
	h := start(t, tenant.StaticLimits(tenant.Values{MaxGlobalSeriesPerUser: 10}))
	require.Error(t, h.create("spike", 100))
	h.now = h.now.Add(time.Minute)
	for i := range 100 {
		require.Equal(t, i < 10, h.write(series("spike", i), 0, true) == nil, i)
	}
	require.NoError(t, h.create("ordinary", 10))
}

func TestEndedSeriesAreBounded(t *testing.T) {
	h := start(t, tenant.StaticLimits(tenant.Values{MaxGlobalSeriesPerUser: 5}))
	for i := range inHeadBase + 5*inHeadFactor {
		require.NoError(t, h.write(series("m", i), 0, true))
	}
	require.ErrorContains(t, h.create("m2", 1), "10050 active or recently ended series")
}

func TestSizeAfterRestartEqualsCountedSize(t *testing.T) {
	h := start(t, tenant.StaticLimits(tenant.Values{}))
	require.NoError(t, errors.Join(h.create("a", 100), h.create("bb", 10)))
	counted := h.Bytes()
	require.NoError(t, h.Start(t.Context(), h.head))
	require.Equal(t, counted, h.Bytes())

	require.NoError(t, h.head.Truncate(h.now.UnixMilli()+1))
	h.ForgetDeleted()
	require.Zero(t, h.Bytes())
}

func TestShareOfMemoryBoundsHistogramsWithoutLimit(t *testing.T) {
	h := start(t, tenant.StaticLimits(tenant.Values{}))
	h.memory = fixedShare(1 << 20)
	h.Begin(h.now)
	_, err := h.CheckHistogram(0, 1<<20)
	require.NoError(t, err)
	_, err = h.CheckHistogram(0, 2<<20)
	require.ErrorContains(t, err, "short of memory")
}

func TestLongLabelsReserveMemoryForTheirCompaction(t *testing.T) {
	h := start(t, tenant.StaticLimits(tenant.Values{}))
	require.NoError(t, h.write(labels.FromStrings("url", strings.Repeat("x", 4000)), 0, false))
	require.Greater(t, h.Bytes(), int64(3*4000))
}

// BenchmarkRejection measures the cost of a new series for a tenant that is at its limit and has
// 100,000 metrics.
func BenchmarkRejection(b *testing.B) {
	h := start(b, tenant.StaticLimits(tenant.Values{MaxGlobalSeriesPerUser: 100_000}))
	for i := range 100_000 {
		require.NoError(b, h.create(strconv.Itoa(i), 1))
	}
	rejected := series("new", 0)
	b.ReportAllocs()
	for b.Loop() {
		if h.Admit(0, rejected, h.now.UnixMilli(), false) == nil {
			b.Fatal("the series was accepted")
		}
	}
}
