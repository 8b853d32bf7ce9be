// Package servermetrics defines the request metrics of a server: count, duration, requests in
// flight and panics. The HTTP and gRPC servers both use it, so their metrics have the same shape.
// New registers the metrics of one server.
package servermetrics

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// Metrics holds the request metrics of one HTTP or gRPC server.
type Metrics struct {
	Requests *prometheus.CounterVec
	Duration *prometheus.HistogramVec
	InFlight prometheus.Gauge
	Panics   prometheus.Counter
}

// New registers the metrics of a server, with the prefix duramen_<name>_. The request counter has
// all the given labels, followed by "code". The duration histogram has only the first label.
func New(reg prometheus.Registerer, name string, labels ...string) *Metrics {
	f := promauto.With(reg)
	return &Metrics{
		Requests: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_" + name + "_requests_total",
			Help: "Total number of completed requests, by status code.",
		}, append(labels, "code")),
		Duration: f.NewHistogramVec(prometheus.HistogramOpts{
			Name: "duramen_" + name + "_request_duration_seconds",
			Help: "Time from receiving the request headers to the end of the response. It includes the time that " +
				"the client takes to read the response.",
			Buckets: []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60, 120},
		}, labels[:1]),
		InFlight: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_" + name + "_requests_in_flight",
			Help: "Number of requests that are currently being served. A sustained increase means that requests " +
				"arrive faster than they complete.",
		}),
		Panics: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_" + name + "_panics_total",
			Help: "Total number of request handlers that panicked. Any increase indicates a bug, and the log " +
				"contains the stack trace.",
		}),
	}
}
