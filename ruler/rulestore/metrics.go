package rulestore

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// Values of the outcome label of duramen_rulestore_writes_total.
const (
	writeWon    = "won"
	writeLost   = "lost"
	writeFailed = "failed"
	writeForked = "forked"
)

type metrics struct {
	writes  *prometheus.CounterVec
	corrupt prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	m := &metrics{
		writes: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_rulestore_writes_total",
			Help: "Attempts to store the next version of a tenant's rules: won, lost to another writer and repeated, failed, forked and " +
				"undone after a long pause. A rise of failed means trouble with the bucket, of forked processes that stand still.",
		}, []string{"outcome"}),
		corrupt: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_rulestore_corrupt_total",
			Help: "Reads of a tenant's rules that failed because they are damaged. Any rise means that its rules cannot be changed, and are " +
				"not evaluated by processes that start.",
		}),
	}
	// Initialize the series, so that the first write shows as an increase.
	for _, outcome := range []string{writeWon, writeLost, writeFailed, writeForked} {
		m.writes.WithLabelValues(outcome)
	}
	return m
}
