package compactor

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/internal/gaugefunc"
)

// Values of the outcome label of duramen_compactor_repairs_total.
const (
	repairDone       = "done"
	repairFailed     = "failed"
	repairImpossible = "impossible"
	repairWithheld   = "withheld"
)

// Values of the outcome label of duramen_compactor_lent_jobs_total.
const (
	loanDone   = "done"
	loanFailed = "failed"
)

type metrics struct {
	scans, scanFailures, conflicts, expired, expiredEarly, retentionRewrites prometheus.Counter

	jobs, samples, repairs *prometheus.CounterVec
	jobSeconds             *prometheus.HistogramVec
	lentJobs               *prometheus.CounterVec
	borrowedJobs           prometheus.Counter
	lendingFailedAt        prometheus.Gauge
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	counter := func(name, help string) prometheus.Counter {
		return f.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}
	vec := func(name, help string, labels ...string) *prometheus.CounterVec {
		return f.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	m := &metrics{
		scans: counter("duramen_compactor_scans_total",
			"Total number of scans of a tenant's blocks for compaction work. If it stops increasing, no compaction "+
				"or retention runs."),
		scanFailures: counter("duramen_compactor_scan_failures_total",
			"Total number of failed scans of a tenant's blocks."),
		jobs: vec("duramen_compactor_jobs_total",
			"Total number of finished compaction jobs, by kind and outcome. The outcomes stale (no longer needed), "+
				"moved (tenant reassigned), unsupported (the week cannot have a rollup) and stopped (shutdown) "+
				"are harmless. Failures are conflict (with another "+
				"compactor), unavailable (bucket or disk error), corrupt or repaired (corrupt input block), "+
				"too_large (too many series) and fault (bug or hardware error).", "kind", "outcome"),
		jobSeconds: f.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "duramen_compactor_job_duration_seconds",
			Help:    "Duration of compaction jobs in seconds, including failed jobs.",
			Buckets: prometheus.ExponentialBuckets(0.1, 4, 9), // 100 ms to 109 min
		}, []string{"kind"}),
		samples: vec("duramen_compactor_samples_total",
			"Total number of samples processed by compaction, by kind: input (read), output (written), duplicate "+
				"(dropped as a copy from another replica) or deleted (removed by a series deletion or a retention "+
				"rule).", "kind"),
		conflicts: counter("duramen_compactor_conflicting_samples_total",
			"Total number of timestamps at which compacted blocks had different values for the same series. "+
				"Compaction keeps one of the values."),
		lentJobs: vec("duramen_compactor_lent_jobs_total",
			"Total number of attempts to run a job on another compactor, by outcome (done or failed). Requests "+
				"that a busy compactor rejects are not counted.", "outcome"),
		lendingFailedAt: promauto.With(reg).NewGauge(prometheus.GaugeOpts{
			Name: "duramen_compactor_last_lending_failure_timestamp_seconds",
			Help: "Unix time of the last failed attempt to run a job on another compactor, or 0 if none has failed.",
		}),
		borrowedJobs: counter("duramen_compactor_borrowed_jobs_total",
			"Total number of jobs that this compactor has started for other compactors."),
		repairs: vec("duramen_compactor_repairs_total",
			"Total number of repair attempts for corrupt blocks, by outcome.", "outcome"),
		expired: counter("duramen_compactor_expired_blocks_total",
			"Total number of blocks dropped because all their samples were older than the tenant's retention. A "+
				"sudden increase means that a retention period was shortened."),
		retentionRewrites: counter("duramen_compactor_retention_rewrites_total",
			"Total number of blocks from which limits.retention_by_selector has erased expired series."),
		expiredEarly: counter("duramen_compactor_expired_early_blocks_total",
			"Total number of expired blocks removed before the end of limits.retention_grace_period because the "+
				"bucket's disk was nearly full."),
	}

	// Initialize all series, so that the first failure shows as an increase.
	for _, kind := range append(plan.Kinds(), kindRepair) {
		m.jobSeconds.WithLabelValues(string(kind))
		for _, o := range outcomes {
			m.jobs.WithLabelValues(string(kind), string(o))
		}
	}
	for _, o := range []string{repairDone, repairFailed, repairImpossible, repairWithheld} {
		m.repairs.WithLabelValues(o)
	}
	m.lentJobs.WithLabelValues(loanDone)
	m.lentJobs.WithLabelValues(loanFailed)
	m.count(&merge.Result{})
	return m
}

func (m *metrics) count(r *merge.Result) {
	m.samples.WithLabelValues("input").Add(float64(r.InputSamples))
	m.samples.WithLabelValues("output").Add(float64(r.OutputSamples))
	m.samples.WithLabelValues("duplicate").Add(float64(r.Duplicates))
	m.samples.WithLabelValues("deleted").Add(float64(r.Deleted))
	m.conflicts.Add(float64(r.Conflicts))
}

// registerGauges registers the compactor's gauges for compaction lag and backlog. They are computed
// at scrape time, so that the reported lag keeps growing even if the compactor is stuck.
func (c *Compactor) registerGauges(reg prometheus.Registerer) {
	gaugefunc.Register(reg, prometheus.GaugeOpts{
		Name: "duramen_compactor_oldest_uncompacted_range_age_seconds",
		Help: "Compaction lag in seconds: the longest time that any tenant's compaction has been overdue or failing, " +
			"or 0 if there is no backlog.",
	}, func() float64 { return c.lag().Seconds() })

	gaugefunc.Register(reg, prometheus.GaugeOpts{
		Name: "duramen_compactor_interval_seconds",
		Help: "Value of compactor.interval. 0 means that the compactor runs only on request.",
	}, c.cfg.Interval.Seconds)

	// sum registers a gauge that sums a value over the tenants of this process.
	sum := func(name, help string, labels prometheus.Labels, value func(t *tenantState) int) {
		gaugefunc.Register(reg, prometheus.GaugeOpts{Name: name, Help: help, ConstLabels: labels}, func() float64 {
			c.tenants.mu.Lock()
			defer c.tenants.mu.Unlock()
			total := 0
			for _, t := range c.tenants.byID {
				total += value(t)
			}
			return float64(total)
		})
	}
	sum("duramen_compactor_failing_tenants",
		"Number of tenants whose manifest (block list) the compactor could not read or update in its last scan.",
		nil, func(t *tenantState) int {
			if t.failedAt.IsZero() {
				return 0
			}
			return 1
		})
	sum("duramen_compactor_stuck_tenants", "Number of tenants with a failing compaction job, or whose last two "+
		"scans failed. Rollup jobs do not count.",
		nil, func(t *tenantState) int {
			if t.stuck() {
				return 1
			}
			return 0
		})
	sum("duramen_compactor_pending_jobs", "Number of planned compaction jobs, including running jobs and jobs "+
		"waiting for a retry.", nil, func(t *tenantState) int { return len(t.jobs) })
	sum("duramen_compactor_pending_deletions", "Number of series deletion requests whose samples are hidden from "+
		"queries but not yet erased from all blocks.", nil, func(t *tenantState) int { return t.sum.PendingDeletions })
	sum("duramen_compactor_unreviewed_lossy_repairs", "Number of block repairs that lost samples and that no "+
		"operator has undone or accepted.", nil, func(t *tenantState) int { return t.sum.lossyRepairs })
	sum("duramen_compactor_withheld_repairs", "Number of unreadable blocks that are not repaired, because the "+
		"corruption is unconfirmed or compactor.max_lossy_repairs is reached.", nil, (*tenantState).withheldRepairs)
	sum("duramen_compactor_rollups", "Number of weekly rollups in the manifests.",
		nil, func(t *tenantState) int { return t.sum.Rollups })
	sum("duramen_compactor_failing_rollups", "Number of weeks whose last rollup job failed.",
		nil, (*tenantState).failingRollups)
	sum("duramen_compactor_retention_pending_blocks", "Number of blocks that may still contain series that have "+
		"expired under limits.retention_by_selector.", nil, func(t *tenantState) int { return t.sum.RetentionPending })
	sum("duramen_compactor_retention_due_blocks", "Number of blocks whose rewrite for limits.retention_by_selector "+
		"is due, because the grace period is over.", nil, func(t *tenantState) int { return t.sum.RetentionDue })
	sum("duramen_compactor_suddenly_expired_blocks", "Number of blocks in the retention grace period that were "+
		"already far past their retention when it started.",
		nil, func(t *tenantState) int { return len(t.suddenExpiries) })
	sum("duramen_compactor_packed_blocks", "Number of packed blocks in the manifests.",
		nil, func(t *tenantState) int { return t.sum.Packing.Blocks })
	sum("duramen_compactor_pack_due_blocks", "Number of blocks that wait to be packed because of "+
		"limits.pack_blocks_after.", nil, func(t *tenantState) int { return t.sum.Packing.ToPack })
	sum("duramen_compactor_unpack_due_blocks", "Number of blocks that wait to be unpacked because of "+
		"limits.unpack_blocks.", nil, func(t *tenantState) int { return t.sum.Packing.ToUnpack })
	for _, reason := range plan.Reasons() {
		sum("duramen_compactor_skipped_blocks",
			`Number of blocks that compaction skips, by reason. The reason "expiring" means that retention will soon `+
				`delete the block.`, prometheus.Labels{"reason": string(reason)},
			func(t *tenantState) int { return t.sum.skipped[reason] })
	}
}

// lag returns how far compaction is behind schedule for the tenant that is furthest behind.
func (c *Compactor) lag() (longest time.Duration) {
	now := c.now()
	c.tenants.mu.Lock()
	defer c.tenants.mu.Unlock()
	for _, t := range c.tenants.byID {
		longest = max(longest, t.lag(now))
	}
	return longest
}

// lag returns how far compaction is behind for the tenant. This is the longer of two durations: how
// long a block has been waiting for compaction, and how long the scans of the tenant's blocks have
// been failing. The caller must hold tenantTable.mu.
func (t *tenantState) lag(now time.Time) (lag time.Duration) {
	if t.sum.oldest != 0 {
		lag = max(0, now.Sub(time.UnixMilli(t.sum.oldest)))
	}
	if !t.failedAt.IsZero() {
		lag = max(lag, now.Sub(t.failedAt))
	}
	return lag
}

// stuck reports whether the tenant's compaction keeps failing. The caller must hold tenantTable.mu.
func (t *tenantState) stuck() bool {
	for i := range t.jobs {
		job, f := &t.jobs[i], t.failures[failureKey{job: t.jobs[i].ID}]
		if f == nil || job.Kind == plan.KindRollup {
			continue
		}
		// The retry of an optional job can wait for hours, because all other jobs have priority.
		if f.count > 1 || f.count == 1 && !job.Optional() {
			return true
		}
	}
	return t.sum.skipped[plan.SkipFailed] > 0 || !t.failedAt.IsZero() && t.lastScan.After(t.failedAt)
}
