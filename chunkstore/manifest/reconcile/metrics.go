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

// Label values of duramen_reconcile_deleted_blocks_total.
const (
	deletedRemoved = "removed"
	deletedOrphan  = "orphan"
)

type metrics struct {
	scans, adopted, deleted                       *prometheus.CounterVec
	purged, peerFiles, peerFailures               prometheus.Counter
	excluded                                      *prometheus.GaugeVec
	damaged, foreign, failing, deleting, lastScan prometheus.Gauge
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
			"Comparisons of a tenant's folder with its manifest, by outcome. A rise of failed means that the bucket fails "+
				"or that a manifest cannot be read: the log names the tenant.", "outcome", scanDone, scanFailed),
		adopted: counters("duramen_reconcile_adopted_blocks_total",
			"Blocks that were found in the bucket and listed, by whose they are. A rise of own means that announcements "+
				"are lost, of peer that another system writes to the bucket.", "writer", "own", "peer"),
		deleted: counters("duramen_reconcile_deleted_blocks_total",
			"Blocks whose objects were deleted: removed from the manifest before, or orphans that no manifest has named. "+
				"A rise of orphan means uploads or compactions that break off.", "what", deletedRemoved, deletedOrphan),
		excluded: f.NewGaugeVec(prometheus.GaugeOpts{
			Name: "duramen_reconcile_excluded_blocks",
			Help: "Blocks in the bucket that no manifest lists and that are left alone, by reason. A lasting rise of " +
				"uncovered_output or doubtful means samples that queries do not see: the log names the blocks.",
		}, []string{"reason"}),
		damaged: gauge("duramen_reconcile_damaged_blocks",
			"Listed blocks of which objects are missing. Anything above 0 means that queries over them fail."),
		foreign: gauge("duramen_reconcile_foreign_deletions",
			"Listed blocks of ours that somebody else has marked for deletion or deleted, and whose samples are in no other "+
				"block. Anything above 0 means that the compactor or the retention of a peer works on the bucket: stop it."),
		failing: gauge("duramen_reconcile_failing_tenants",
			"Tenants whose last comparison failed; a lasting value above 0 means that their blocks drift from the manifest."),
		deleting: gauge("duramen_reconcile_deleting_tenants",
			"Tenants that are to be deleted and are not yet. A rise means that somebody has asked for it, or that a peer's "+
				"mark was found; until the time of grace is over it can be taken back."),
		purged: counter("duramen_reconcile_deleted_tenants_total",
			"Tenants of which all objects were deleted, on request. A rise means that this cannot be taken back."),
		lastScan: gauge("duramen_reconcile_last_scan_timestamp_seconds",
			"When all tenants had been compared last, in Unix time; falling behind the clock means that it does not happen."),
		peerFiles: counter("duramen_reconcile_bucket_indexes_written_total",
			"Indexes of blocks written for Cortex and Mimir; no rise for an hour means that their queries find them too old."),
		peerFailures: counter("duramen_reconcile_peer_file_failures_total",
			"Files for peers that could not be written and are tried again; a steady rise means that readers of Cortex, "+
				"Mimir or Thanos see an old state. Nothing else suffers."),
	}
	for _, reason := range excludedReasons {
		m.excluded.WithLabelValues(reason)
	}
	return m
}
