package alertmanager

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/internal/gaugefunc"
)

type metrics struct {
	alerts, attempts, copyFailures *prometheus.CounterVec
}

func newMetrics(reg prometheus.Registerer, countFaults func(fault) int) *metrics {
	for f := range faultCount {
		gaugefunc.Register(reg, prometheus.GaugeOpts{
			Name: "duramen_alertmanager_failing_tenants",
			Help: "Number of tenants that may miss notifications of the built-in Alertmanager, by reason: config, " +
				"storage, delivery, routing (memory was denied) or rejected (alerts exceed a limit).",
			ConstLabels: prometheus.Labels{"reason": faultNames[f]},
		}, func() float64 { return float64(countFaults(f)) })
	}

	counter := func(opts prometheus.CounterOpts, label string, values ...string) *prometheus.CounterVec {
		vec := promauto.With(reg).NewCounterVec(opts, []string{label})
		for _, value := range values {
			vec.WithLabelValues(value)
		}
		return vec
	}
	return &metrics{
		alerts: counter(prometheus.CounterOpts{
			Name: "duramen_alertmanager_alerts_received_total",
			Help: "Total number of alerts that the built-in Alertmanager received, including resent alerts, by " +
				"result: accepted or rejected.",
		}, "result", "accepted", "rejected"),
		attempts: counter(prometheus.CounterOpts{
			Name: "duramen_alertmanager_notification_attempts_total",
			Help: "Total number of attempts to notify a receiver, by result: delivered, warning (for example, " +
				"a template failed and the default text was sent) or failed.",
		}, "result", "delivered", "warning", "failed"),
		copyFailures: counter(prometheus.CounterOpts{
			Name: "duramen_alertmanager_state_failures_total",
			Help: "Total number of failures to read or update a copy of a tenant's Alertmanager state, by copy: " +
				"bucket, disk or replica.",
		}, "copy", "bucket", "disk", "replica"),
	}
}
