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
		replans: counter("replans", "Queries planned again because an ingester had deleted blocks meanwhile. Many mean that manifests "+
			"are read late."),
		lost: counter("lost_range_warnings", "Queries answered with a warning because samples of their time range are known to be "+
			"lost. A rise means that somebody looks at such times."),
		manifestRefreshes: counter("manifest_refreshes", "Requests for a newer manifest in the bucket, by the poller or by a query. A "+
			"rise is one of tenants queried."),
		manifestRefreshFailures: counter("manifest_refresh_failures", "Requests for a newer manifest that failed. A rise means that "+
			"the bucket cannot be reached; the manifest in memory is used for half an hour, without the blocks that others add."),
		manifestStale: counter("manifest_too_old", "Queries refused because the manifest could not be compared with the bucket for "+
			"half an hour. A rise means that older samples cannot be queried until the bucket is back."),
	}
}
