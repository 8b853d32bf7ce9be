package api

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

type metrics struct {
	requests prometheus.Gauge
	seconds  *prometheus.HistogramVec
	errors   *prometheus.CounterVec
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	buckets := prometheus.ExponentialBuckets(0.001, 4, 9) // 1 ms to 65 s
	return &metrics{
		requests: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_querier_requests_in_flight",
			Help: "Requests to the Prometheus API that are being answered. A rise means slow queries or " +
				"many clients.",
		}),
		seconds: f.NewHistogramVec(prometheus.HistogramOpts{
			Name: "duramen_querier_request_seconds", Buckets: buckets,
			Help: "Time to answer a request. A rise means larger queries, a slow bucket or a machine at its limit.",
		}, []string{"route"}),
		errors: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_querier_errors_total",
			Help: "Requests answered with an error, by kind. Corrupt and internal ones need someone to look.",
		}, []string{"kind"}),
	}
}
