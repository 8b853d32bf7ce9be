package ruler

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

type metrics struct {
	groups, waiting, behind              prometheus.Gauge
	evaluated, givenUp, retries, reminds prometheus.Counter
	discarded                            prometheus.Counter
	seconds                              prometheus.Histogram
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
			"Rule groups that this process evaluates. When it falls to 0 on all rulers, nobody is told of alerts."),
		waiting: gauge("duramen_ruler_waiting_groups",
			"Rule groups that wait because writes are not accepted, or because clients are still resending "+
				"samples after an outage. While it is above 0, their alerts are delayed."),
		discarded: counter("duramen_ruler_discarded_writes_total",
			"Writes of rule results in which samples were discarded. A rise means gaps in recorded series; the "+
				"rule's last error has the reason."),
		behind: gauge("duramen_ruler_behind_seconds",
			"How long the oldest evaluation of a rule group has been due, leaving out the tenant that is furthest behind unless it is the only "+
				"one: that is told itself. When it rises, alerts are late; after ten minutes evaluations are given up."),
		evaluated: counter("duramen_ruler_evaluations_total",
			"Evaluations of rule groups that are done. When it stops to rise while there are groups, alerts are late."),
		givenUp: counter("duramen_ruler_missed_evaluations_total",
			"Evaluations that were given up, as they were too old or one of the rules had no answer: recorded series have gaps "+
				"there. The log and the state of the group say which."),
		retries: counter("duramen_ruler_retries_total",
			"Evaluations that failed for a reason that can pass, and are tried again. When it rises, the store does not answer."),
		reminds: counter("duramen_ruler_kept_alerts_total",
			"Firing alerts that were sent again without an evaluation, so that they are not resolved. When it rises, rules cannot be evaluated."),
		seconds: with.NewHistogram(prometheus.HistogramOpts{
			Name:    "duramen_ruler_evaluation_seconds",
			Help:    "How long evaluations of rule groups take. When one takes longer than the interval of its group, its alerts are late.",
			Buckets: []float64{.01, .1, 1, 10, 60},
		}),
	}
}
