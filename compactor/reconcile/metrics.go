package reconcile

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// Values of the outcome label of duramen_reconcile_tenant_scans_total.
const (
	scanDone   = "done"
	scanFailed = "failed"
)

// Reasons for deleting a block from the bucket, used as label values of
// duramen_reconcile_deleted_blocks_total.
const (
	deletedRemoved = "removed"
	deletedOrphan  = "orphan"
)

type metrics struct {
	scans, adopted, deleted                       *prometheus.CounterVec
	purged, peerFiles, peerFailures               prometheus.Counter
	incompleteRollups, deletedRollups             prometheus.Counter
	excluded                                      *prometheus.GaugeVec
	corrupt, foreign, failing, deleting, lastScan prometheus.Gauge
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	counter := func(name, help string) prometheus.Counter {
		return f.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}
	gauge := func(name, help string) prometheus.Gauge {
		return f.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	}
	counters := func(name, help, label string, values ...string) *prometheus.CounterVec {
		vec := f.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{label})
		for _, value := range values { // Export each series at 0, so that its first increment is visible.
			vec.WithLabelValues(value)
		}
		return vec
	}
	m := &metrics{
		scans: counters("duramen_reconcile_tenant_scans_total",
			"Total number of scans that compared a tenant's blocks in the bucket with its manifest (block list), "+
				"by outcome.", "outcome", scanDone, scanFailed),
		adopted: counters("duramen_reconcile_adopted_blocks_total",
			`Total number of blocks that a bucket scan found missing from their tenant's manifest (block list) and `+
				`added to it. The writer label is "duramen" for blocks that Duramen uploaded, or "foreign" for `+
				`blocks from another system.`, "writer", "duramen", "foreign"),
		deleted: counters("duramen_reconcile_deleted_blocks_total",
			`Total number of blocks deleted from the bucket, by type. Type "removed" counts blocks that had been `+
				`removed from the tenant's block list. Type "orphan" counts blocks that were never listed, such as `+
				`interrupted uploads.`, "type", deletedRemoved, deletedOrphan),
		incompleteRollups: counter("duramen_reconcile_incomplete_rollups_total",
			"Total number of rollups that were dropped because an object was missing or had the wrong size."),
		deletedRollups: counter("duramen_reconcile_deleted_rollups_total",
			"Total number of obsolete or unfinished rollups deleted from the bucket."),
		excluded: f.NewGaugeVec(prometheus.GaugeOpts{
			Name: "duramen_reconcile_excluded_blocks",
			Help: "Number of blocks in the bucket that queries ignore because they are not in their tenant's block " +
				"list, by reason. The reasons invalid_meta and uncovered_output mean that queries may miss samples.",
		}, []string{"reason"}),
		corrupt: gauge("duramen_reconcile_corrupt_blocks",
			"Number of queryable blocks that have objects missing from the bucket. Queries that read these "+
				"blocks fail."),
		foreign: gauge("duramen_reconcile_foreign_deletions",
			"Number of blocks that another system has deleted or marked for deletion, although Duramen still "+
				"needs them."),
		failing: gauge("duramen_reconcile_failing_tenants",
			"Number of tenants whose last bucket scan failed."),
		deleting: gauge("duramen_reconcile_deleting_tenants",
			"Number of tenants that are marked for deletion and not yet purged. This includes tenants marked by "+
				"Cortex or Mimir."),
		purged: counter("duramen_reconcile_deleted_tenants_total",
			"Total number of tenants whose data was permanently deleted from the bucket on request."),
		lastScan: gauge("duramen_reconcile_last_scan_timestamp_seconds",
			"Unix timestamp at which this process last finished scanning the bucket for the blocks of all tenants "+
				"assigned to it."),
		peerFiles: counter("duramen_reconcile_bucket_indexes_written_total",
			"Total number of bucket index files (bucket-index.json.gz) written for Cortex and Mimir."),
		peerFailures: counter("duramen_reconcile_compatibility_file_failures_total",
			"Total number of failed writes of the bucket indexes and block deletion marks that only Cortex, Mimir "+
				"and Thanos read."),
	}
	for _, reason := range excludedReasons {
		m.excluded.WithLabelValues(reason)
	}
	return m
}
