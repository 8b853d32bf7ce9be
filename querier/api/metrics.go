package api

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

type metrics struct {
	requests prometheus.Gauge
	seconds  *prometheus.HistogramVec
	errors   *prometheus.CounterVec
	blocked  prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	buckets := prometheus.ExponentialBuckets(0.001, 4, 9) // 1 ms to 65 s
	return &metrics{
		requests: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_querier_requests_in_flight",
			Help: "Number of Prometheus API requests that are currently being served.",
		}),
		seconds: f.NewHistogramVec(prometheus.HistogramOpts{
			Name: "duramen_querier_request_duration_seconds", Buckets: buckets,
			Help: "Duration of Prometheus API requests in seconds, by route.",
		}, []string{"route"}),
		blocked: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_querier_blocked_queries_total",
			Help: "Total number of requests that were rejected with 422 because they match limits.blocked_queries.",
		}),
		errors: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_querier_errors_total",
			Help: `Total number of Prometheus API requests that failed, by type of error. Errors with kind="corrupt" ` +
				`or kind="internal" need investigation.`,
		}, []string{"kind"}),
	}
}
