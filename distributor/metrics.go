package distributor

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/internal/gaugefunc"
)

// metrics holds the distributor's metrics. Series with a tenant label are deleted when the state of
// an idle tenant is closed.
type metrics struct {
	requests *prometheus.CounterVec
	seconds  prometheus.Histogram

	received *prometheus.CounterVec
	refused  *prometheus.CounterVec
	dropped  *prometheus.CounterVec

	rateLimited *prometheus.CounterVec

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
	gauge("inflight_bytes", "Memory held by requests in flight. Near the limit, writes are answered with 503.",
		func() float64 { return float64(d.inflight.Load()) })
	gauge("series_cache_budget_bytes", "Memory limit of the series caches of the distributor and the replicator. It "+
		"changes only at a restart.",
		func() float64 { return float64(d.budget.Limit()) })
	gauge("series_cache_budget_used_bytes", "Memory of the series caches of the distributor and the replicator. At the "+
		"limit, new series are not cached and cost more CPU.",
		func() float64 { return float64(d.budget.Used()) })
	gauge("series_cache_bytes", "Memory of the distributor's series caches. It rises with the number of active series.",
		func() float64 { return float64(d.tenants.Bytes()) })
	gauge("series_cache_entries", "Series in the caches of all tenants. A rise is a rise in active series, and takes memory.",
		func() float64 {
			_, entries := d.tenants.Count()
			return float64(entries)
		})
	gauge("tenants", "Tenants that wrote within the last half hour. A fall means that senders are gone.",
		func() float64 {
			tenants, _ := d.tenants.Count()
			return float64(tenants)
		})
	return &metrics{
		requests: vec("requests_total", "Write requests by format and how they ended. A rise of anything but ok is a "+
			"sender's or our trouble.",
			"format", "result"),
		seconds: f.NewHistogram(prometheus.HistogramOpts{
			Name: "duramen_distributor_push_seconds", Buckets: []float64{.001, .005, .01, .05, .1, .5, 1, 5, 30},
			Help: "Time from a received body to its answer. A rise means that ingesters are slow.",
		}),
		received: vec("received_samples_total", "Samples received, whatever became of them. Its rate is "+
			"the tenant's load; a fall means that its senders are gone.", "tenant"),
		refused: vec("refused_samples_total", "Samples refused for good by reason. A rise means that they are "+
			"lost to the sender.",
			"tenant", "reason"),
		rateLimited: vec("rate_limited_samples_total", "Samples rejected with 429 by the limit ingestion_rate. "+
			"They are lost unless the client retries them.", "tenant"),
		dropped: vec("dropped_total", "Exemplars and metadata that could not be used. A rise means that a sender writes wrong "+
			"ones; requests do not fail for them.",
			"what"),
		hits: counter("series_cache_hits_total", "Series that went on by reference. A fall beside misses means dearer writes."),
		misses: counter("series_cache_misses_total",
			"Series whose labels had to be built. A steady rise means churn or too small a cache."),
		stale: counter("stale_series_total",
			"Series sent again with labels since the ingester did not know the reference. It rises when TSDBs reopen."),
		evictions: counter("series_cache_evictions_total",
			"Inactive series evicted from the distributor's caches. A rise means that the budget was full."),
		unaccounted: counter("unaccounted_pushes_total",
			"Pushes whose verdict did not account for every sample. Any rise is a bug; the sender retries."),
	}
}

// deleteTenant deletes the metric series of a tenant.
func (m *metrics) forget(id string) {
	m.received.DeleteLabelValues(id)
	m.rateLimited.DeleteLabelValues(id)
	m.refused.DeletePartialMatch(prometheus.Labels{"tenant": id})
}
