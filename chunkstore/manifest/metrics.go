package manifest

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// Values of the outcome label of duramen_manifest_writes_total.
const (
	swapWon       = "won"
	swapRecovered = "recovered"
	swapLost      = "lost"
	swapFailed    = "failed"
	swapForked    = "forked"
)

// Values of the reason label of duramen_manifest_blocks_removed_total.
const (
	removedReplaced = "replaced"
	removedDropped  = "dropped"
)

type metrics struct {
	swaps, removed *prometheus.CounterVec
	added, corrupt prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	counters := func(name, help, label string, values ...string) *prometheus.CounterVec {
		vec := f.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{label})
		for _, value := range values { // Export each series at 0, so that its first increment is visible.
			vec.WithLabelValues(value)
		}
		return vec
	}
	return &metrics{
		swaps: counters("duramen_manifest_writes_total",
			"Attempts to create the next version of a manifest: won, lost to a rival, recovered after an answer "+
				"that looked like a failure, failed, forked and undone after a long pause. A rise of lost means several "+
				"owners of one tenant, of failed trouble with the bucket, of forked clocks or processes that stand still.",
			"outcome", swapWon, swapRecovered, swapLost, swapFailed, swapForked),
		added: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_manifest_blocks_added_total",
			Help: "Blocks added to manifests; no rise for hours under load means that nothing is shipped.",
		}),
		removed: counters("duramen_manifest_blocks_removed_total",
			"Blocks that left manifests: replaced by others that hold their samples, or dropped together with them. A "+
				"rise of dropped is a rise in samples that queries no longer see, by retention, by deletion or by a peer's mark.",
			"reason", removedReplaced, removedDropped),
		corrupt: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_manifest_corrupt_total",
			Help: "Reads of a manifest that failed because it is damaged; any rise means that a tenant cannot be queried below its recent data.",
		}),
	}
}
