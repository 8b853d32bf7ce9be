package serieslimit

import (
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
)

// start returns a started Limiter for an empty head.
func start(t testing.TB, limits Limits, now func() time.Time) *Limiter {
	options := tsdb.DefaultHeadOptions()
	options.ChunkDirRoot = t.TempDir()
	head, err := tsdb.NewHead(nil, nil, nil, nil, options, nil)
	require.NoError(t, err)
	require.NoError(t, head.Init(0))
	l := New("t", limits, now)
	require.NoError(t, l.Start(t.Context(), head))
	require.NoError(t, head.Close())
	return l
}

func series(metric string) labels.Labels { return labels.FromStrings("__name__", metric) }

func create(l *Limiter, metric string, n int) {
	for range n {
		l.PostCreation(series(metric))
	}
}

func TestRejectionListsLargestMetricsAndRefreshesThem(t *testing.T) {
	now := time.Now()
	l := start(t, tenant.StaticLimits(tenant.Values{MaxGlobalSeriesPerUser: 10}), func() time.Time { return now })
	for metric, n := range map[string]int{"a": 1, "b": 4, "c": 2, "d": 2, "e": 1} {
		create(l, metric, n)
	}
	rejected := series("f")
	require.EqualError(t, l.PreCreation(rejected), "series limit exceeded: the tenant has 10 active series, and "+
		`max_global_series_per_user is 10; largest metrics: "b" (4), "c" (2), "d" (2); `+tenant.RaiseHint)
	require.Zero(t, testing.AllocsPerRun(10, func() { _ = l.PreCreation(rejected) }))

	create(l, "e", 8)
	require.ErrorContains(t, l.PreCreation(rejected), `largest metrics: "b" (4)`)
	now = now.Add(largestMaxAge)
	require.ErrorContains(t, l.PreCreation(rejected), `largest metrics: "e" (9), "b" (4), "c" (2);`)
}

// halved gives an ingester half of the limit per metric.
type halved struct{ *tenant.Limits }

func (l halved) MaxSeriesPerMetric(id string) int { return l.Limits.MaxSeriesPerMetric(id) / 2 }

func TestRejectionInClusterReportsShareAndConfiguredLimit(t *testing.T) {
	l := start(t, halved{tenant.StaticLimits(tenant.Values{MaxSeriesPerMetric: 4})}, time.Now)
	create(l, "a", 2)
	require.ErrorContains(t, l.PreCreation(series("a")), `metric "a" has 2 active series on one ingester, whose `+
		"share of the limit is 2, and max_series_per_metric is 4")
}

func TestRejectionByWholeLimitDoesNotReportShare(t *testing.T) {
	l := start(t, halved{tenant.StaticLimits(tenant.Values{MaxSeriesPerMetric: 4})}, time.Now)
	for range 4 {
		l.PostCreation(series("a"))
	}
	require.ErrorContains(t, l.PreCreation(series("a")), "4 active series on one ingester, including any that have "+
		"moved to other ingesters, and max_series_per_metric is 4")
}

// BenchmarkRejection measures the cost of a new series for a tenant that is at its limit and has
// 100,000 metrics.
func BenchmarkRejection(b *testing.B) {
	l := start(b, tenant.StaticLimits(tenant.Values{MaxGlobalSeriesPerUser: 100_000}), time.Now)
	for i := range 100_000 {
		create(l, strconv.Itoa(i), 1)
	}
	rejected := series("new")
	b.ReportAllocs()
	for b.Loop() {
		if l.PreCreation(rejected) == nil {
			b.Fatal("the series was accepted")
		}
	}
}
