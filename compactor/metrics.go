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
)

type metrics struct {
	scans, scanFailures, conflicts, expired, expiredEarly prometheus.Counter

	jobs, samples, repairs *prometheus.CounterVec
	jobSeconds             *prometheus.HistogramVec
}

func newMetrics(reg prometheus.Registerer, c *Compactor) *metrics {
	f := promauto.With(reg)
	counter := func(name, help string) prometheus.Counter {
		return f.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}
	vec := func(name, help string, labels ...string) *prometheus.CounterVec {
		return f.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	m := &metrics{
		scans: counter("duramen_compactor_scans_total",
			"Times that a tenant's blocks were looked through for work. When it stands still nothing is compacted and nothing expires."),
		scanFailures: counter("duramen_compactor_scan_failures_total",
			"Scans of a tenant's blocks that failed; a rise means that the bucket fails or a manifest cannot be read."),
		jobs: vec("duramen_compactor_jobs_total",
			"Jobs that ended, by kind and outcome. stale, moved and stopped are harmless. A rise of conflict means that two "+
				"processes work on one tenant, of unavailable that the bucket or the disk fails, of damaged and repaired that "+
				"blocks are damaged, of too_large that a tenant has too many series, of fault a fault to report.", "kind", "outcome"),
		jobSeconds: f.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "duramen_compactor_job_duration_seconds",
			Help:    "Time of one job, however it ended; a rise means larger blocks or a slower bucket.",
			Buckets: prometheus.ExponentialBuckets(0.1, 4, 9), // 100 ms to 109 min
		}, []string{"kind"}),
		samples: vec("duramen_compactor_samples_total",
			"Samples of blocks that were merged: read as input, written as output, left out as duplicate of another "+
				"replica's or as deleted. A rise of output alone means that replicas are not merged.", "kind"),
		conflicts: counter("duramen_compactor_conflicting_samples_total",
			"Times at which blocks had different values of one series, of which one was kept. A rise means that several "+
				"senders write the same series, such as a pair of Prometheus servers without deduplication."),
		repairs: vec("duramen_compactor_repairs_total",
			"Damaged blocks that were dealt with, by outcome. Any rise means that the bucket has damaged objects: the log "+
				"and the report beside the block say what was lost.", "outcome"),
		expired: counter("duramen_compactor_expired_blocks_total",
			"Blocks that left a manifest because all of their samples were older than the tenant's retention; a jump means "+
				"that a retention was shortened."),
		expiredEarly: counter("duramen_compactor_expired_early_blocks_total",
			"Blocks beyond the tenant's retention that left a manifest before limits.expiry_grace was over. Any rise means "+
				"that the disk of the bucket is nearly full, and that a wrong retention can not be taken back."),
	}

	c.registerGauges(reg)
	// Initialize all series, so that the first failure shows as an increase.
	for _, kind := range append(plan.Kinds(), kindRepair) {
		m.jobSeconds.WithLabelValues(string(kind))
		for _, o := range outcomes {
			m.jobs.WithLabelValues(string(kind), string(o))
		}
	}
	for _, o := range []string{repairDone, repairFailed, repairImpossible} {
		m.repairs.WithLabelValues(o)
	}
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

// registerGauges registers the gauges that are computed at scrape time, so that the lag keeps
// growing even if the compactor is stuck.
func (c *Compactor) registerGauges(reg prometheus.Registerer) {
	gaugefunc.Register(reg, prometheus.GaugeOpts{
		Name: "duramen_compactor_oldest_uncompacted_range_age_seconds",
		Help: "Time since the oldest two-hour range of any tenant should have been merged and was not, or since a tenant cannot be " +
			"scanned; 0 when there is none. A rise above some hours means that compaction does not keep up, or that something keeps " +
			"a job from being done: /compactor says what. Queries stay right and become slower.",
	}, func() float64 { return c.lag().Seconds() })

	// sum registers a gauge that sums a value over the tenants of this process.
	sum := func(name, help string, labels prometheus.Labels, value func(t *tenantState) int) {
		gaugefunc.Register(reg, prometheus.GaugeOpts{Name: name, Help: help, ConstLabels: labels}, func() float64 {
			c.mu.Lock()
			defer c.mu.Unlock()
			total := 0
			for _, t := range c.tenants {
				total += value(t)
			}
			return float64(total)
		})
	}
	sum("duramen_compactor_failing_tenants",
		"Tenants whose manifest could not be read or changed when it was last tried. Above 0 means that the bucket fails "+
			"or a manifest is damaged: /compactor and the log name the tenant.", nil, func(t *tenantState) int {
			if t.failedAt.IsZero() {
				return 0
			}
			return 1
		})
	sum("duramen_compactor_pending_jobs",
		"Jobs that are planned, those that run or wait after a failure included; a rise that stays means that compaction "+
			"does not keep up: raise compactor.concurrency, or add compactors.", nil, func(t *tenantState) int { return len(t.jobs) })
	sum("duramen_compactor_pending_deletions",
		"Deletions of series that are hidden from queries and not yet taken out of all blocks; a rise that stays means that "+
			"rewriting does not keep up.", nil, func(t *tenantState) int { return t.sum.PendingDeletions })
	for _, reason := range plan.Reasons() {
		sum("duramen_compactor_skipped_blocks",
			"Blocks that are left as they are, by reason. A rise of foreign_compactor means that a peer compacts the same "+
				"bucket, of oversized that a tenant has too many series, of excluded and refused that something is damaged or "+
				"broken: /compactor says what to do. A jump of expiring means that a retention was shortened or that the clock is "+
				"wrong: until limits.expiry_grace is over nothing is lost by it.", prometheus.Labels{"reason": string(reason)},
			func(t *tenantState) int { return t.sum.skipped[reason] })
	}
}

// lag returns the largest compaction lag of all tenants.
func (c *Compactor) lag() (most time.Duration) {
	now := c.now()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, t := range c.tenants {
		most = max(most, t.lag(now))
	}
	return most
}

// lag returns how long the tenant's oldest range has been due for compaction, or how long its scans
// have been failing if that is longer. The caller must hold Compactor.mu.
func (t *tenantState) lag(now time.Time) (lag time.Duration) {
	if t.sum.oldest != 0 {
		lag = max(0, now.Sub(time.UnixMilli(t.sum.oldest)))
	}
	if !t.failedAt.IsZero() {
		lag = max(lag, now.Sub(t.failedAt))
	}
	return lag
}
