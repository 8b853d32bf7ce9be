package rulestore

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/bucket/versions"
	"github.com/duramendb/duramen/internal/errkind"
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
			Help: `Total number of attempts to store a tenant's rules, by outcome: "success", "failed" (object ` +
				`storage error), "conflict" (concurrent update, retried) or "outdated" (the write took too ` +
				`long, retried).`,
		}, []string{"outcome"}),
		corrupt: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_rulestore_corrupt_total",
			Help: "Total number of reads of a tenant's rules that failed because the stored object is corrupt.",
		}),
	}
	// Initialize the series, so that the first write shows as an increase.
	for _, outcome := range []versions.Outcome{
		versions.Success, versions.Conflict, versions.Failed, versions.Outdated,
	} {
		m.writes.WithLabelValues(string(outcome))
	}
	return m
}

func (m *metrics) countWrite(outcome versions.Outcome) {
	if outcome == versions.Recovered {
		outcome = versions.Success
	}
	m.writes.WithLabelValues(string(outcome)).Inc()
}

// countRead counts err if it reports a corrupt version.
func (m *metrics) countRead(err error) {
	if errkind.Of(err) == errkind.Corrupt {
		m.corrupt.Inc()
	}
}
