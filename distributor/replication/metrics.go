package replication

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/internal/gaugefunc"
	"github.com/duramendb/duramen/internal/ingesterapi"
)

// Label values of the metrics for late responses and for retries.
const (
	lateStored  = "stored"
	lateRefused = "refused"
	lateStale   = "stale"
	lateFailed  = "failed"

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
	staleRing   prometheus.Counter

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
	gauge("inflight_bytes", "Memory of what is on its way to ingesters. Near the limit, writes are answered with 503.",
		func() float64 { return float64(r.inflight.Load()) })
	gauge("series_cache_bytes", "Memory of the replicator's series caches. It rises with the number of active series.",
		func() float64 { return float64(r.caches.Bytes()) })
	gauge("series_cache_entries", "Series in the tables of all tenants. A rise is a rise in active series, and takes memory.",
		func() float64 {
			_, series := r.caches.Count()
			return float64(series)
		})
	return &metrics{
		noQuorum: counter("no_quorum_total",
			"Batches with samples that no quorum of replicas took. A rise means that ingesters of two zones do not answer."),
		late: vec("late_answers_total", "Answers that came after their request was answered, by what they said. A rise of "+
			"failed or stale, of a reference that the ingester did not know, means that replicas lack samples which others have.", "result"),
		retries: vec("retries_total", "Subrequests that failed and were sent again for want of a quorum (failed), and batches that "+
			"were routed anew by a newer ring (moved). A rise means that ingesters do not answer.", "why"),
		unaccounted: counter("unaccounted_replies_total", "Verdicts of ingesters that did not account for every sample once. "+
			"Any rise is a bug; the sections count as failed."),
		staleRing: counter("stale_ring_responses_total", "Ingester responses that were not counted because this process still "+
			"routed writes to a forgotten ingester. A steady rise means that gossip does not reach this process."),
		sends: vec("subrequests_total", "Sections sent to each ingester. A fall of one means that it gets fewer series.", "member"),
		fails: vec("subrequest_failures_total",
			"Sections that an ingester did not answer for. A rise means that it is down, slow or unreachable.", "member"),
		evictions: counter("series_cache_evictions_total",
			"Inactive series evicted from the replicator's caches. A rise means that the budget was full."),
	}
}

// countLate counts a subrequest response that arrived after its push attempt had ended.
func (m *metrics) countLate(res *ingesterapi.PushResult, err error) {
	result := lateStored
	switch {
	case err != nil:
		result = lateFailed
	case len(res.Stale) > 0:
		result = lateStale
	case len(res.Refused) > 0:
		result = lateRefused
	}
	m.late.WithLabelValues(result).Inc()
}
