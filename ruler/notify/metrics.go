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
	seconds  prometheus.Histogram
}

// Values of the reason label of duramen_ruler_notifications_dropped_total.
const (
	droppedFull    = "full"
	droppedLate    = "late"
	droppedRefused = "refused"
	droppedStopped = "stopped"
)

func newMetrics(reg prometheus.Registerer, queued func() float64) *metrics {
	f := promauto.With(reg)
	gaugefunc.Register(reg, prometheus.GaugeOpts{
		Name: "duramen_ruler_notifications_queued",
		Help: "Alerts that wait to be sent, counted for each Alertmanager. A rise means that one does not take them.",
	}, queued)
	m := &metrics{
		sent: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_ruler_notifications_sent_total",
			Help: "Alerts that an Alertmanager has taken, repeated ones included. A fall to 0 means that nobody is told of anything.",
		}),
		dropped: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_ruler_notifications_dropped_total",
			Help: "Alerts that an Alertmanager was not told of, by reason: no room for so many of a tenant (full), no success while it " +
				"mattered (late), the Alertmanager found fault with one of the request (refused), the process ended (stopped). Rules say " +
				"each alert again every minute; a rise that lasts means that people are not told.",
		}, []string{"reason"}),
		failures: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_ruler_notification_failures_total",
			Help: "Requests to Alertmanagers that failed and were sent again. A rise means that one is away, and the log says which.",
		}),
		seconds: f.NewHistogram(prometheus.HistogramOpts{
			Name: "duramen_ruler_notification_seconds", Buckets: []float64{.005, .05, .5, 5, 30},
			Help: "Time that Alertmanagers take for a request. A rise means that one is overloaded.",
		}),
	}
	for _, reason := range []string{droppedFull, droppedLate, droppedRefused, droppedStopped} {
		m.dropped.WithLabelValues(reason)
	}
	return m
}

func (m *metrics) drop(reason string, n int) { m.dropped.WithLabelValues(reason).Add(float64(n)) }
