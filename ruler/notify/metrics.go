package notify

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/internal/gaugefunc"
)

type metrics struct {
	sent     prometheus.Counter
	dropped  *prometheus.CounterVec
	failures prometheus.Counter
	duration prometheus.Histogram
}

// Values of the reason label of duramen_ruler_notifications_dropped_total.
const (
	droppedQueueFull = "queue_full"
	droppedExpired   = "expired"
	droppedRejected  = "rejected"
	droppedStopped   = "stopped"
	droppedBuiltIn   = "built_in"
)

func newMetrics(reg prometheus.Registerer, queued func() float64) *metrics {
	f := promauto.With(reg)
	gaugefunc.Register(reg, prometheus.GaugeOpts{
		Name: "duramen_ruler_notifications_queued",
		Help: "Number of alerts that are queued for sending, counted once per Alertmanager. A growing value " +
			"indicates that an Alertmanager is not accepting alerts.",
	}, queued)
	m := &metrics{
		sent: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_ruler_notifications_sent_total",
			Help: "Total number of alerts that an external Alertmanager accepted, including resent alerts.",
		}),
		dropped: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_ruler_notifications_dropped_total",
			Help: "Total number of alerts dropped before an Alertmanager accepted them, by reason: queue_full, " +
				"expired (in the queue), rejected (by the Alertmanager), stopped (ruler shutdown) or built_in (on " +
				"the way to the built-in Alertmanager).",
		}, []string{"reason"}),
		failures: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_ruler_notification_failures_total",
			Help: "Total number of requests to external Alertmanagers that failed and will be retried.",
		}),
		duration: f.NewHistogram(prometheus.HistogramOpts{
			Name: "duramen_ruler_notification_duration_seconds", Buckets: []float64{.005, .05, .5, 5, 30},
			Help: "Duration of requests to Alertmanagers in seconds. An increase indicates that an Alertmanager is " +
				"overloaded.",
		}),
	}
	for _, reason := range []string{droppedQueueFull, droppedExpired, droppedRejected, droppedStopped, droppedBuiltIn} {
		m.dropped.WithLabelValues(reason)
	}
	return m
}

func (m *metrics) drop(reason string, n int) { m.dropped.WithLabelValues(reason).Add(float64(n)) }
