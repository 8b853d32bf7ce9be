package distributor

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/internal/gaugefunc"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// metrics holds the distributor's metrics. Series with a tenant label are deleted when the
// distributor removes that tenant from memory for being idle.
type metrics struct {
	requests *prometheus.CounterVec
	seconds  prometheus.Histogram

	received  *prometheus.CounterVec
	discarded *prometheus.CounterVec
	warnings  *prometheus.CounterVec
	dropped   *prometheus.CounterVec

	rateLimited  *prometheus.CounterVec
	deduplicated *prometheus.CounterVec
	listed       *prometheus.CounterVec

	hits        prometheus.Counter
	misses      prometheus.Counter
	stale       prometheus.Counter
	evictions   prometheus.Counter
	unaccounted prometheus.Counter
}

func newMetrics(reg prometheus.Registerer, d *Distributor) *metrics {
	f := promauto.With(reg)
	counter := func(name, help string) prometheus.Counter {
		return f.NewCounter(prometheus.CounterOpts{Name: "duramen_distributor_" + name, Help: help})
	}
	vec := func(name, help string, by ...string) *prometheus.CounterVec {
		return f.NewCounterVec(prometheus.CounterOpts{Name: "duramen_distributor_" + name, Help: help}, by)
	}
	gauge := func(name, help string, value func() float64) {
		gaugefunc.Register(reg, prometheus.GaugeOpts{Name: "duramen_distributor_" + name, Help: help}, value)
	}
	gauge("series_cache_budget_bytes", "Memory limit in bytes for the caches of recently written series that speed "+
		"up write requests. It changes only on restart.", func() float64 { return float64(d.budget.Limit()) })
	gauge("series_cache_budget_used_bytes", "Memory in bytes used by the caches of recently written series that "+
		"speed up write requests.", func() float64 { return float64(d.budget.Used()) })
	gauge("series_cache_bytes", "Memory in bytes used by the distributor's series caches. It grows with the number "+
		"of active series.", func() float64 { return float64(d.tenants.Bytes()) })
	gauge("series_cache_entries",
		"Number of series in the distributor's caches, across all tenants. It grows with the number of active series.",
		func() float64 {
			_, entries := d.tenants.Count()
			return float64(entries)
		})
	gauge("tenants", "Number of tenants that sent a write request in the last 30 minutes. A decrease means that a "+
		"tenant has stopped writing.",
		func() float64 {
			tenants, _ := d.tenants.Count()
			return float64(tenants)
		})
	m := &metrics{
		requests: vec("requests_total", "Total number of write requests by format and result. A result other than ok "+
			"means that some or all samples of the request were not stored.", "format", "result"),
		seconds: f.NewHistogram(prometheus.HistogramOpts{
			Name:    "duramen_distributor_push_duration_seconds",
			Buckets: []float64{.001, .005, .01, .05, .1, .5, 1, 5, 30},
			Help: "Time to process a write request after its body was received. An increase usually means that " +
				"ingesters are slow.",
		}),
		received: vec("received_samples_total",
			"Total number of samples received, including rejected samples.",
			"tenant"),
		discarded: vec("discarded_samples_total",
			"Total number of samples discarded, by reason. Clients do not retry these samples, so they are lost.",
			"tenant", "reason"),
		rateLimited: vec("rate_limited_samples_total",
			"Total number of samples rejected because of limits.ingestion_rate. Clients retry them.", "tenant"),
		deduplicated: vec("deduplicated_samples_total",
			"Total number of samples that were dropped because they come from the standby replica of an HA pair.",
			"tenant"),
		listed: vec("dropped_samples_total",
			"Total number of samples that were acknowledged but not stored because of limits.drop_series or "+
				"limits.metric_relabel_configs.",
			"tenant"),
		dropped: vec("dropped_total",
			"Total number of invalid exemplars and metadata entries that were dropped. The request does not fail "+
				"because of them.", "type"),
		warnings: vec("write_warnings_total",
			"Total number of write requests that were accepted with a warning, by reason.", "reason"),
		hits: counter("series_cache_hits_total",
			"Total number of written series that were found in the distributor's series cache. A lower hit ratio "+
				"means that writes cost more CPU."),
		misses: counter("series_cache_misses_total",
			"Total number of written series that were not found in the distributor's series cache."),
		stale: counter("stale_series_total",
			"Total number of series that the distributor resent with full labels because an ingester did not "+
				"recognize the short ID sent in place of the labels."),
		evictions: counter("series_cache_evictions_total",
			"Total number of inactive series evicted from the distributor's series caches. An increase means that "+
				"the caches reached their memory limit."),
		unaccounted: counter("unaccounted_pushes_total",
			"Total number of write requests in which ingesters reported some samples as neither stored nor rejected. "+
				"Any increase is a bug."),
	}
	// Initialize the series that can mean a loss, so that the first warning shows as an increase.
	m.warnings.WithLabelValues(ingesterapi.WarningMergedStreams)
	m.warnings.WithLabelValues(ingesterapi.WarningUnverifiedRetry)
	m.warnings.WithLabelValues(warningReducedResolution)
	return m
}

// deleteTenant deletes the metric series of a tenant, given the reasons for which its samples were
// discarded. Deleting by partial match would scan the series of all tenants.
func (m *metrics) deleteTenant(id string, discarded []RejectionSummary) {
	m.received.DeleteLabelValues(id)
	m.rateLimited.DeleteLabelValues(id)
	m.deduplicated.DeleteLabelValues(id)
	m.listed.DeleteLabelValues(id)
	for _, d := range discarded {
		m.discarded.DeleteLabelValues(id, string(d.Reason))
	}
}
