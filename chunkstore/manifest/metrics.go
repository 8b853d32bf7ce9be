package manifest

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/bucket/versions"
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
			`Total number of attempts to update a tenant's manifest (its list of blocks). The outcome is "success", `+
				`"conflict" (another process wrote first), "recovered" (succeeded despite an error), "failed" `+
				`(usually an object storage error) or "outdated" (discarded because newer versions existed).`,
			"outcome", string(versions.Success), string(versions.Recovered), string(versions.Conflict),
			string(versions.Failed), string(versions.Outdated)),
		added: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_manifest_blocks_added_total",
			Help: "Total number of blocks added to the tenants' manifests (block lists).",
		}),
		removed: counters("duramen_manifest_blocks_removed_total",
			`Total number of blocks removed from tenants' manifests (block lists), by reason. "replaced" means that `+
				`other blocks contain the samples. "dropped" means that the samples were deleted, for example `+
				`by retention.`, "reason", removedReplaced, removedDropped),
		corrupt: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_manifest_corrupt_total",
			Help: "Total number of reads of a tenant's manifest (block list) that failed because it is corrupt.",
		}),
	}
}
