package selfmonitoring

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/faketime"
)

func newRecentOf(expr string) (*Recent, error) {
	return NewRecent([]rulefmt.RuleGroup{{Rules: []rulefmt.Rule{{Alert: "Test", Expr: expr}}}})
}

func TestRecentKeepsSelectedMetricsForABoundedTime(t *testing.T) {
	r, err := newRecentOf("selected  >  0")
	require.NoError(t, err)
	require.True(t, r.Covers("selected > 0", time.Now()))
	require.False(t, r.Covers("selected > 0", time.Now().Add(-time.Hour)))
	require.False(t, r.Covers("other > 0", time.Now()))

	reg := prometheus.NewRegistry()
	selected := promauto.With(reg).NewGaugeVec(prometheus.GaugeOpts{Name: "selected"}, []string{"tenant"})
	promauto.With(reg).NewGauge(prometheus.GaugeOpts{Name: "other"})
	now := time.Unix(1e9, 0)
	scrape := func(after time.Duration) string {
		now = now.Add(after)
		families, err := reg.Gather()
		require.NoError(t, err)
		r.Record(now, labels.FromStrings("job", "j"), families)
		result, err := r.Query(t.Context(), "sum by (job, tenant) (selected)", now)
		require.NoError(t, err)
		if len(result) == 0 {
			return ""
		}
		return result[0].Metric.String() + " " + labels.FormatOpenMetricsFloat(result[0].F)
	}

	selected.WithLabelValues("a").Set(1)
	require.Equal(t, `{job="j", tenant="a"} 1.0`, scrape(0))
	require.Len(t, r.series, 1)
	selected.WithLabelValues("a").Set(2)
	require.Equal(t, `{job="j", tenant="a"} 2.0`, scrape(-time.Hour), "the clock was set back")
	selected.Reset()
	require.Empty(t, scrape(interval), "the series is stale at once")
	scrape(maxLag + maxRange + interval)
	require.Empty(t, r.series)
}

func TestRecentRejectsExpressionsThatItCannotEvaluate(t *testing.T) {
	for _, expr := range []string{`rate(m[1h])`, `{job="j"}`, `m offset 1h`, `max_over_time(m[5m:])`, `m >`} {
		_, err := newRecentOf(expr)
		require.Error(t, err, expr)
	}
}

func TestRecentUsesTheFallbackWhileACollectorHangs(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		r, err := newRecentOf("status")
		require.NoError(t, err)
		fallback := prometheus.NewRegistry()
		status := promauto.With(fallback).NewGauge(prometheus.GaugeOpts{Name: "status"})
		release := make(chan struct{})
		var calls atomic.Int32
		all := prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
			calls.Add(1)
			<-release
			return fallback.Gather()
		})
		s := r.Service(all, fallback, func() string { return "node" }, slog.New(slog.DiscardHandler))
		require.NoError(t, s.Start(t.Context()))

		status.Set(2)
		time.Sleep(10 * time.Minute)
		result, err := r.Query(t.Context(), `status{instance="node"} == 2`, time.Now())
		require.NoError(t, err)
		require.Len(t, result, 1)
		require.EqualValues(t, 1, calls.Load())

		close(release)
		time.Sleep(time.Minute)
		require.Greater(t, calls.Load(), int32(1))
		require.NoError(t, s.Stop())
	})
}
