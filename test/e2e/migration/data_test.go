package migration

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/poll"
)

// The test samples have fixed timestamps in the past, so that the recorded testdata stays valid.
// They span three two-hour blocks. Prometheus keeps the last block range in its head, so most
// queries cover only the first two (querySpan). All values are in milliseconds.
const (
	interval  = 60_000
	span      = 6 * 3_600_000
	querySpan = 4 * 3_600_000
)

var begin = time.Date(2024, 1, 8, 0, 0, 0, 0, time.UTC).UnixMilli()

// seriesSource generates one series. Either float or histogram is set, and returns the sample with
// index i.
type seriesSource struct {
	labels    map[string]string
	float     func(i int) (v float64, ok bool)
	histogram func(i int) *histogram.Histogram
}

// sources returns the test series: counters with resets, gauges with stale markers and infinite
// values, a short-lived series, and a native histogram.
func sources() (all []seriesSource) {
	for i := range 4 {
		all = append(all, seriesSource{
			labels: map[string]string{
				"__name__": "requests_total", "job": "api", "instance": fmt.Sprintf("api-%d:80", i), "path": "/ü",
			},
			// The counters must not be near zero at the start of a rate window. Thanos removes
			// counter resets before it extrapolates, so its result would differ.
			float: func(n int) (float64, bool) { return float64((n+37)%(100+i)) * float64(i+1), true },
		})
	}
	for i := range 2 {
		all = append(all, seriesSource{
			labels: map[string]string{"__name__": "temperature", "job": "sensor", "room": fmt.Sprint(i)},
			float: func(n int) (float64, bool) {
				switch {
				case n%50 == 40:
					return math.Float64frombits(value.StaleNaN), true
				case n%50 > 40:
					return 0, false
				case n == 7:
					return math.Inf(1), true
				}
				return 20 + math.Sin(float64(n)/9)*float64(i+1), true
			},
		})
	}
	all = append(all, seriesSource{
		labels: map[string]string{"__name__": "shortlived", "job": "batch", "cluster": "own"},
		float:  func(n int) (float64, bool) { return float64(n), n >= 130 && n < 150 },
	}, seriesSource{
		labels:    map[string]string{"__name__": "latency_seconds", "job": "api"},
		histogram: func(n int) *histogram.Histogram { return tsdbutil.GenerateTestHistogram(int64(n)) },
	})
	return all
}

// pushAll writes all test samples in time order.
func pushAll(t *testing.T, c *client.Client) {
	t.Helper()
	push(t, c, begin, sources())
}

// push writes the samples of the series in time order. They cover span, starting at the given timestamp.
func push(t *testing.T, c *client.Client, start int64, series []seriesSource) {
	t.Helper()
	const steps = 30
	for from := 0; from < span/interval; from += steps {
		var w prompb.WriteRequest
		for _, s := range series {
			ts := prompb.TimeSeries{}
			for _, name := range slices.Sorted(maps.Keys(s.labels)) {
				ts.Labels = append(ts.Labels, prompb.Label{Name: name, Value: s.labels[name]})
			}
			for n := from; n < from+steps; n++ {
				at := start + int64(n)*interval
				if s.histogram != nil {
					ts.Histograms = append(ts.Histograms, prompb.FromIntHistogram(at, s.histogram(n)))
				} else if v, ok := s.float(n); ok {
					ts.Samples = append(ts.Samples, prompb.Sample{Timestamp: at, Value: v})
				}
			}
			if len(ts.Samples)+len(ts.Histograms) > 0 {
				w.Timeseries = append(w.Timeseries, ts)
			}
		}
		raw, err := w.Marshal()
		require.NoError(t, err)
		poll.Until(t, func() error { // Thanos and Cortex may reject the first writes even after they report ready.
			a, err := c.Push(t.Context(), client.V1, raw)
			if err == nil && !a.OK() {
				err = fmt.Errorf("%d %s", a.Status, a.Body)
			}
			return err
		}, waitTimeout, pollInterval)
	}
}
