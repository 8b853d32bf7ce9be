package replication

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/internal/gaugefunc"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// These constants are metric label values. The "late" values give the outcome of a late ingester
// response. The "retry" values give the reason why a write was retried.
const (
	lateStored   = "stored"
	lateRejected = "rejected"
	lateStale    = "stale"
	lateFailed   = "failed"

	retryFailed = "failed"
	retryMoved  = "moved"
)

// metrics holds the Replicator's metrics. Series with a member label are deleted when the member
// leaves the ring.
type metrics struct {
	noQuorum    prometheus.Counter
	late        *prometheus.CounterVec
	retries     *prometheus.CounterVec
	unaccounted prometheus.Counter

	sends     *prometheus.CounterVec
	fails     *prometheus.CounterVec
	evictions prometheus.Counter
}

func newMetrics(reg prometheus.Registerer, r *Replicator) *metrics {
	f := promauto.With(reg)
	counter := func(name, help string) prometheus.Counter {
		return f.NewCounter(prometheus.CounterOpts{Name: "duramen_replication_" + name, Help: help})
	}
	vec := func(name, help string, by ...string) *prometheus.CounterVec {
		return f.NewCounterVec(prometheus.CounterOpts{Name: "duramen_replication_" + name, Help: help}, by)
	}
	gauge := func(name, help string, value func() float64) {
		gaugefunc.Register(reg, prometheus.GaugeOpts{Name: "duramen_replication_" + name, Help: help}, value)
	}
	gauge("inflight_bytes", "Memory in bytes used by writes that await a response from an ingester. Near the limit, "+
		"new writes are rejected with HTTP 503.", func() float64 { return float64(r.inflight.Load()) })
	gauge("series_cache_bytes", "Memory in bytes that the distributor uses to cache the series that it sends to "+
		"ingesters. It grows with the number of active series.", func() float64 { return float64(r.caches.Bytes()) })
	gauge("series_cache_entries",
		"Number of series whose target ingesters are cached, across all tenants. It grows with the number of "+
			"active series.",
		func() float64 {
			_, series := r.caches.Count()
			return float64(series)
		})
	return &metrics{
		noQuorum: counter("no_quorum_total",
			"Total number of write batches that failed because some samples did not reach a quorum of ingesters."),
		late: vec("late_responses_total",
			`Total number of ingester responses that arrived after the distributor had already answered the write `+
				`request, by result. The results "failed" and "stale" mean that the ingester did not store `+
				`all samples.`, "result"),
		retries: vec("retries_total", `Total number of retried writes to ingesters, by reason: "failed" (resent to `+
			`reach a quorum) or "moved" (rerouted after a ring change).`, "reason"),
		unaccounted: counter("unaccounted_responses_total",
			"Total number of ingester write responses whose sample counts did not match the request. Any "+
				"increase is a bug."),
		sends: vec("subrequests_total",
			"Total number of writes sent to ingesters, by ingester.", "member"),
		fails: vec("subrequest_failures_total",
			"Total number of failed writes to ingesters, by ingester. An increase means that the ingester is down, "+
				"slow or unreachable.", "member"),
		evictions: counter("series_cache_evictions_total",
			"Total number of inactive series evicted from the caches that map series to ingesters. An increase means "+
				"that the caches reached their memory limit."),
	}
}

// countLate counts an ingester response that arrived after the write no longer waited for it, for
// example because a quorum had already responded.
func (m *metrics) countLate(res *ingesterapi.PushResult, err error) {
	result := lateStored
	switch {
	case err != nil:
		result = lateFailed
	case len(res.Stale) > 0:
		result = lateStale
	case len(res.Rejected) > 0:
		result = lateRejected
	}
	m.late.WithLabelValues(result).Inc()
}
