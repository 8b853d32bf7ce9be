package ruler

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

type metrics struct {
	groups, waiting, behind                  prometheus.Gauge
	skipped, disabled, deniedGroups          prometheus.Gauge
	evaluated, missed, retries, resentAlerts prometheus.Counter
	discarded, incomplete, denied            prometheus.Counter
	failures                                 *prometheus.CounterVec
	duration                                 prometheus.Histogram
}

func newMetrics(reg prometheus.Registerer) *metrics {
	with := promauto.With(reg)
	counter := func(name, help string) prometheus.Counter {
		return with.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}
	gauge := func(name, help string) prometheus.Gauge {
		return with.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	}
	return &metrics{
		groups: gauge("duramen_ruler_groups",
			"Number of rule groups that this ruler evaluates. If it is 0 on all rulers, no alerts are sent."),
		waiting: gauge("duramen_ruler_waiting_groups",
			"Number of rule groups whose evaluation is paused until an ingestion outage ends and remote-write "+
				"clients catch up."),
		skipped: gauge("duramen_ruler_skipped_groups",
			"Number of rule groups that are not evaluated because they were running during repeated crashes."),
		disabled: gauge("duramen_ruler_disabled_groups",
			"Number of rule groups that are not evaluated because limits.rules_disabled is set for their tenant."),
		deniedGroups: gauge("duramen_ruler_memory_denied_groups",
			"Number of rule groups whose newest version is not loaded because the tenant's memory account is full."),
		discarded: counter("duramen_ruler_discarded_writes_total",
			"Total number of writes of rule results in which samples were discarded."),
		incomplete: counter("duramen_ruler_incomplete_evaluations_total",
			"Total number of rule evaluations that continued although samples may be missing from their input."),
		denied: counter("duramen_ruler_memory_denied_evaluations_total",
			"Total number of rule evaluations that failed or dropped new alerts because the tenant's memory account "+
				"was exhausted."),
		behind: gauge("duramen_ruler_evaluation_lag_seconds",
			"Longest delay in seconds of a rule group evaluation. If there are several tenants, the tenant with the "+
				"longest delay is ignored, so that one slow tenant does not raise the value."),
		evaluated: counter("duramen_ruler_evaluations_total",
			"Total number of completed rule group evaluations. If it stops increasing while there are rule groups, "+
				"alerts are delayed."),
		missed: counter("duramen_ruler_missed_evaluations_total",
			"Total number of rule group evaluations that were skipped because they were overdue for too long or a "+
				"rule kept failing."),
		retries: counter("duramen_ruler_retries_total",
			"Total number of rule evaluations and result writes that failed with a temporary error and are retried."),
		resentAlerts: counter("duramen_ruler_resent_alerts_total",
			"Total number of firing alerts that were resent while their rules could not be evaluated. Resending "+
				"keeps Alertmanager from resolving the alerts."),
		failures: with.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_ruler_evaluation_failures_total",
			Help: "Total number of rule evaluations that failed with an error that is not retried.",
		}, []string{"tenant"}),
		duration: with.NewHistogram(prometheus.HistogramOpts{
			Name:    "duramen_ruler_evaluation_duration_seconds",
			Help:    "Duration of rule group evaluations in seconds.",
			Buckets: []float64{.01, .1, 1, 10, 60},
		}),
	}
}
