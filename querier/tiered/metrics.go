package tiered

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

type metrics struct {
	replans, lost                                             prometheus.Counter
	manifestRefreshes, manifestRefreshFailures, manifestStale prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	counter := func(name, help string) prometheus.Counter {
		return f.NewCounter(prometheus.CounterOpts{Name: "duramen_querier_" + name + "_total", Help: help})
	}
	return &metrics{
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
