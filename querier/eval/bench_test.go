package eval

import (
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/cputime"
)

// dashboardDB returns a TSDB with about six hours of samples at 15 s intervals. It has three
// metrics with 2,400 series each: a counter, a gauge, and the buckets of 200 classic histograms.
func dashboardDB(b *testing.B) db {
	const length = 6*hour + hour/2
	stored := openDB(b)
	var all []labels.Labels
	for i := range 2400 {
		more := []string{
			"pod", fmt.Sprint("pod-", i/4), "ns", fmt.Sprint("ns-", i%20), "zone", "eu-1", "cluster", "main",
		}
		all = append(all,
			labels.FromStrings(append(more, labels.MetricName, "requests_total", "code", fmt.Sprint(200+i%4*100))...),
			labels.FromStrings(append(more, labels.MetricName, "memory_bytes", "container", fmt.Sprint(i%4))...),
			labels.FromStrings(labels.MetricName, "seconds_bucket", "job", fmt.Sprint("job-", i/12%10),
				"pod", fmt.Sprint("pod-", i/12),
				"le", []string{"0.01", "0.05", "0.1", "0.2", "0.5", "1", "2", "5", "10", "20", "50", "+Inf"}[i%12]))
	}
	refs := make([]storage.SeriesRef, len(all))
	for at := int64(begin); at < begin+length; at += scrape {
		app := stored.AppenderV2(b.Context())
		n := (at - begin) / scrape
		for i, lset := range all {
			var err error
			f := float64(n * int64(i%36+1))
			if i%3 == 1 {
				f = float64(4096 * (n * int64(i) * 7919 % 100_000))
			}
			refs[i], err = app.Append(refs[i], lset, 0, at+int64(i%100), f, nil, nil, storage.AOptions{})
			require.NoError(b, err)
		}
		require.NoError(b, app.Commit())
	}
	require.NoError(b, stored.Compact(b.Context()))
	return db{stored}
}

// compare runs the query alternately with Prometheus' engine alone and over arrays, and
// reports the CPU time of both.
func (q testQuery) compare(b *testing.B, engine *promql.Engine, from db) {
	var alone, together time.Duration
	for b.Loop() {
		before := cputime.Used()
		q.run(engine, from)
		between := cputime.Used()
		require.Empty(b, q.runOverArrays(engine, from, nil).fallback)
		alone, together = alone+between-before, together+cputime.Used()-between
	}
	b.ReportMetric(alone.Seconds()*1000/float64(b.N), "alone-ms/op")
	b.ReportMetric(together.Seconds()*1000/float64(b.N), "arrays-ms/op")
	b.ReportMetric(together.Seconds()/alone.Seconds(), "ratio")
	b.ReportMetric(0, "ns/op")
}

func BenchmarkArrays(b *testing.B) {
	from, engine := dashboardDB(b), newPrometheusEngine()
	const start, end = begin + hour/2, begin + 6*hour + hour/2 - minute
	for _, c := range []struct {
		name string
		testQuery
	}{
		{"rate", testQuery{`sum by (ns) (rate(requests_total[5m]))`, start, end, minute, true}},
		{"rate 1h", testQuery{`sum by (ns) (rate(requests_total[1h]))`, start, end, minute, true}},
		{
			"errors", testQuery{
				`sum(rate(requests_total{code=~"5.."}[5m])) / sum(rate(requests_total[5m])) * 100`, start,
				end, minute, true,
			},
		},
		{
			"share", testQuery{
				`sum by (ns) (rate(requests_total[5m])) / ignoring(ns) group_left() sum(rate(requests_total[5m]))`,
				start, end, minute, true,
			},
		},
		{"above", testQuery{`sum by (ns) (rate(requests_total[5m]) > 0.5)`, start, end, minute, true}},
		{"per minute", testQuery{`rate(requests_total{ns="ns-1"}[5m]) * 60`, start, end, minute, true}},
		{"topk", testQuery{`topk(5, sum by (pod) (rate(requests_total[5m])))`, start, end, minute, true}},
		{
			"quantile", testQuery{
				`histogram_quantile(0.99, sum by (le, job) (rate(seconds_bucket[5m])))`, start, end, minute, true,
			},
		},
		{
			"join", testQuery{
				`sum by (ns) (rate(requests_total[5m]) * on (pod) group_left (ns) max by (pod, ns) (memory_bytes))`,
				start, end, minute, true,
			},
		},
		{"gauge", testQuery{`sum by (ns) (memory_bytes) / 1024 / 1024`, start, end, minute, true}},
		{"gauges", testQuery{`memory_bytes / 1024`, start, end, minute, true}},
		{"plain", testQuery{`memory_bytes`, start, end, minute, true}},
		{"band", testQuery{`memory_bytes > 1e8 and memory_bytes < 3e8`, start, end, minute, true}},
		{"max", testQuery{`max by (pod) (max_over_time(memory_bytes[10m]))`, start, end, minute, true}},
		{"quantiles", testQuery{`quantile_over_time(0.9, memory_bytes[1h])`, start, end, 10 * minute, true}},
		{"functions", testQuery{`max(clamp_min(round(memory_bytes), 10))`, start, end, minute, true}},
		{"long steps", testQuery{`sum(rate(requests_total[5m]))`, start, end, hour, true}},
		{"short", testQuery{`sum(rate(requests_total[5m]))`, end - 5*minute, end, minute, true}},
		{"instant", testQuery{`sum(rate(requests_total[5m]))`, end, end, 0, true}},
		{"few", testQuery{`rate(requests_total{pod="pod-7"}[5m])`, end, end, 0, true}},
		{"few gauges", testQuery{`memory_bytes{pod="pod-7"} > 10`, end, end, 0, true}},
		{"instant gauges", testQuery{`memory_bytes > 1e9`, end, end, 0, true}},
		{"number", testQuery{`1 + 1`, end, end, 0, true}},
	} {
		b.Run(c.name, func(b *testing.B) { c.compare(b, engine, from) })
	}
}
