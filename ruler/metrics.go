package ruler

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

type metrics struct {
	groups, waiting, behind                  prometheus.Gauge
	evaluated, missed, retries, resentAlerts prometheus.Counter
	discarded                                prometheus.Counter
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
			"Number of rule groups whose evaluation is paused by an ingestion outage, or until remote-write clients "+
				"have caught up after one. The alerts of these groups are delayed."),
		discarded: counter("duramen_ruler_discarded_writes_total",
			"Total number of times that the ruler wrote rule results and samples were discarded, which leaves gaps "+
				"in recorded series. The rule's last error gives the reason."),
		behind: gauge("duramen_ruler_evaluation_lag_seconds",
			"Delay in seconds of the most overdue rule group evaluation. If there are several tenants, the most "+
				"delayed tenant is excluded because it has its own alert."),
		evaluated: counter("duramen_ruler_evaluations_total",
			"Total number of completed rule group evaluations. If it stops increasing while there are rule groups, "+
				"alerts are delayed."),
		missed: counter("duramen_ruler_missed_evaluations_total",
			"Total number of rule group evaluations that were skipped because they were overdue for too long or a "+
				"rule kept failing. Skipped evaluations leave gaps in the results of recording rules."),
		retries: counter("duramen_ruler_retries_total",
			"Total number of rule evaluations and result writes that failed with a temporary error and are retried. "+
				"An increase indicates that queries or writes are unavailable."),
		resentAlerts: counter("duramen_ruler_resent_alerts_total",
			"Total number of firing alerts that were resent to keep Alertmanager from resolving them while their "+
				"rules could not be evaluated."),
		duration: with.NewHistogram(prometheus.HistogramOpts{
			Name: "duramen_ruler_evaluation_duration_seconds",
			Help: "Duration of rule group evaluations in seconds. If an evaluation takes longer than the interval " +
				"of its group, the group's alerts are delayed.",
			Buckets: []float64{.01, .1, 1, 10, 60},
		}),
	}
}
