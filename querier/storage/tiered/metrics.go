package tiered

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

type metrics struct {
	replans, lost                                             prometheus.Counter
	manifestRefreshes, manifestRefreshFailures, manifestStale prometheus.Counter

	incomplete *prometheus.CounterVec
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	counter := func(name, help string) prometheus.Counter {
		return f.NewCounter(prometheus.CounterOpts{Name: "duramen_querier_" + name + "_total", Help: help})
	}
	reads := f.NewCounterVec(prometheus.CounterOpts{
		Name: "duramen_querier_incomplete_reads_total",
		Help: "Total number of reads in which samples may be missing, by outcome: warned (the client received a " +
			"warning), continued (a rule or the Pushgateway API used the available samples), unverified (like " +
			"continued, but the only cause is an unreadable manifest), allowed (by limits.allow_incomplete_reads) " +
			"or rejected.",
	}, []string{"outcome"})
	for _, outcome := range []string{gapWarned, gapContinued, gapUnverified, gapAllowed, gapRejected} {
		reads.WithLabelValues(outcome)
	}
	return &metrics{
		incomplete: reads,
		replans: counter("replans",
			"Total number of query retries caused by an outdated list of the tenant's blocks (the manifest)."),
		lost: counter("lost_range_warnings",
			"Total number of queries that returned a warning because samples in their time range are known "+
				"to be lost."),
		manifestRefreshes: counter("manifest_refreshes",
			"Total number of times that a tenant's manifest (its list of blocks) was refreshed from the bucket."),
		manifestRefreshFailures: counter("manifest_refresh_failures",
			"Total number of failed reloads of a tenant's manifest (block list) from the bucket."),
		manifestStale: counter("manifest_too_old",
			"Total number of queries rejected because the tenant's block list could not be refreshed from the bucket "+
				"for 30 minutes."),
	}
}
