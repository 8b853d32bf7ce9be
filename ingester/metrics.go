package ingester

import (
	"math"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// metrics holds the metrics that the ingester updates as events occur. See collector for the
// remaining metrics.
type metrics struct {
	samples                *prometheus.CounterVec // type
	rejected               *prometheus.CounterVec // reason
	deferred               prometheus.Counter
	silentDrops            prometheus.Counter
	exemplars              prometheus.Counter
	exemplarsDropped       *prometheus.CounterVec // reason
	startTimestampsDropped prometheus.Counter
	metadataFailures       prometheus.Counter
	metadataDropped        prometheus.Counter
	pushSeconds            prometheus.Histogram
	openTenants            prometheus.Gauge
	tenantLimitRejections  prometheus.Counter
	canceledReads          prometheus.Counter
	reopens                prometheus.Counter
	headCompactions        *prometheus.CounterVec // outcome
	snapshots              *prometheus.CounterVec // outcome
	corruptTenants         prometheus.Gauge
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	counter := func(name, help string) prometheus.Counter {
		return f.NewCounter(prometheus.CounterOpts{Name: "duramen_ingester_" + name, Help: help})
	}
	vec := func(name, help, label string) *prometheus.CounterVec {
		return f.NewCounterVec(prometheus.CounterOpts{Name: "duramen_ingester_" + name, Help: help}, []string{label})
	}

	m := &metrics{
		samples: vec("ingested_samples_total",
			"Total number of ingested samples by type, including duplicates of stored samples.", "type"),
		rejected: vec("discarded_samples_total",
			"Total number of samples that were permanently rejected, by reason. An increase means that clients are "+
				"losing data.", "reason"),
		deferred: counter("deferred_samples_total",
			"Total number of samples that were rejected with a retryable error for lack of memory."),
		silentDrops: counter("silent_drops_total",
			"Total number of samples that the TSDB dropped without returning an error. Any increase is a bug."),
		exemplars: counter("ingested_exemplars_total",
			"Total number of ingested exemplars, including duplicates of stored exemplars."),
		exemplarsDropped: vec("exemplars_dropped_total",
			"Total number of dropped exemplars, by reason. The reasons are unknown_series (the series has no "+
				"samples), out_of_order (too old), invalid (labels too long) and disabled (the tenant's limit is 0).",
			"reason"),
		metadataFailures: counter("metadata_save_failures_total",
			"Total number of failed attempts to save the metric metadata of a tenant in the bucket."),
		startTimestampsDropped: counter("start_timestamps_dropped_total",
			"Total number of samples whose start timestamp was dropped because limits.start_timestamps "+
				"is disabled."),
		metadataDropped: counter("metadata_dropped_total",
			"Total number of metadata entries that were dropped because the tenant's limit of metric families was "+
				"reached or its memory account was exhausted. The metadata API does not return these families."),
		pushSeconds: f.NewHistogram(prometheus.HistogramOpts{
			Name:    "duramen_ingester_push_duration_seconds",
			Help:    "Time in seconds to append the samples of one write request, including the WAL sync.",
			Buckets: prometheus.ExponentialBuckets(0.0005, 4, 9),
		}),
		openTenants: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_ingester_open_tenants", Help: "Number of tenants with an open TSDB.",
		}),
		tenantLimitRejections: counter("tenant_limit_rejections_total",
			"Total number of writes for new tenants that were rejected with 503 because of ingester.max_tenants."),
		reopens: counter("reopens_total",
			"Total number of times that a TSDB was reopened because a write failed. Any increase means that a disk "+
				"is failing or full."),
		canceledReads: counter("canceled_reads_total",
			"Total number of reads that were canceled because they delayed a head compaction or a TSDB close."),
		headCompactions: vec("head_compactions_total",
			"Total number of head compactions, by outcome. While compactions fail, memory usage and the WAL grow.",
			"outcome"),
		snapshots: vec("head_snapshots_total",
			"Total number of head snapshots found at startup, by outcome (loaded or discarded). If a snapshot is "+
				"discarded, the ingester replays the WAL instead.", "outcome"),
		corruptTenants: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_ingester_corrupt_tenants",
			Help: "Number of tenants on this ingester with a corrupt WAL or a quarantined (corrupt) block. Any value " +
				"above 0 requires operator action.",
		}),
	}

	for _, r := range []ingesterapi.Reason{
		ingesterapi.ReasonTooOld, ingesterapi.ReasonOutOfOrder, ingesterapi.ReasonDuplicate,
		ingesterapi.ReasonSeriesLimit, ingesterapi.ReasonPerMetricSeriesLimit,
		ingesterapi.ReasonInvalidHistogram, ingesterapi.ReasonDuplicateLabel,
	} {
		m.rejected.WithLabelValues(string(r))
	}
	for _, reason := range []string{dropUnknownSeries, dropOutOfOrder, dropInvalid, dropDisabled} {
		m.exemplarsDropped.WithLabelValues(reason)
	}
	m.snapshots.WithLabelValues(snapshotLoaded)
	m.snapshots.WithLabelValues(snapshotDiscarded)
	return m
}

// endPushSpan adds the outcome of a push to its span, and ends the span.
func endPushSpan(span tracing.Span, tenantID string, r *ingesterapi.PushResult, err error) {
	if !span.Recording() {
		return
	}
	rejected := 0
	for i := range r.Rejected {
		rejected += r.Rejected[i].Floats + r.Rejected[i].Histograms
	}
	span.String("tenant", tenantID)
	span.Int("samples.stored", int64(r.Floats+r.Histograms))
	span.Int("samples.rejected", int64(rejected))
	span.Int("series.stale", int64(len(r.Stale)))
	span.Fail(err)
	span.End()
}

// collector computes gauges from the state of the ingester at scrape time, so that they cost
// nothing between scrapes.
type collector struct {
	ing *Ingester

	series, head, blocks, unshipped, age, logs, volumeFree, volume, minFree *prometheus.Desc

	tenants, maxTenants, severalWriters *prometheus.Desc
}

func newCollector(ing *Ingester) *collector {
	desc := func(name, help string) *prometheus.Desc {
		return prometheus.NewDesc("duramen_ingester_"+name, help, nil, nil)
	}
	return &collector{
		ing:    ing,
		series: desc("memory_series", "Number of series in the memory of the ingester, active or not."),
		head: desc("max_head_range_seconds",
			"Longest time range in seconds that the TSDB head of any tenant covers."),
		blocks: desc("local_blocks",
			"Number of blocks on the ingester's local disk, across all tenants with an open TSDB."),
		unshipped: desc("unshipped_blocks",
			"Number of local blocks whose upload to the bucket is not yet confirmed."),
		age: desc("oldest_unshipped_block_age_seconds",
			"Age in seconds of the oldest local block whose upload to the bucket is not yet confirmed, or 0 if "+
				"there is none."),
		logs: desc("wal_bytes", "Size in bytes of the WALs and head chunk files of all open tenant TSDBs."),
		volumeFree: desc("volume_free_bytes",
			"Free space on the ingester's volume in bytes. Writes are rejected if it falls below "+
				"duramen_ingester_volume_min_free_bytes."),
		volume:  desc("volume_size_bytes", "Size of the ingester's volume in bytes."),
		minFree: desc("volume_min_free_bytes", "Free space in bytes below which the ingester rejects writes."),
		tenants: desc("tenants", "Number of tenants on the ingester, including idle tenants whose TSDB is closed. "+
			"Further tenants are rejected once it reaches duramen_ingester_max_tenants."),
		maxTenants: desc("max_tenants", "Value of ingester.max_tenants. 0 means no limit."),
		severalWriters: prometheus.NewDesc("duramen_ingester_series_with_several_writers",
			"Number of series to which several clients write. Tenants without such series are omitted.",
			[]string{"tenant"}, nil),
	}
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		c.series, c.head, c.blocks, c.unshipped, c.age, c.logs, c.volumeFree, c.volume, c.minFree,
		c.tenants, c.maxTenants, c.severalWriters,
	} {
		ch <- d
	}
}

// Collect implements prometheus.Collector. It skips closed tenants. It omits
// the volume metrics if the file system returns an error.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	send := func(d *prometheus.Desc, v float64) { ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v) }

	var series, blocks, unshipped, logBytes, longest int64
	var age time.Duration
	for inst := range c.ing.tenants.openInstances() {
		head, local := inst.db.Head(), inst.db.Blocks()
		series += int64(head.NumSeries())
		if n := inst.appender.writers.count(); n > 0 {
			ch <- prometheus.MustNewConstMetric(c.severalWriters, prometheus.GaugeValue, float64(n), inst.tenant.id)
		}
		logBytes += inst.tenant.logBytes()
		if mint := head.MinTime(); mint != math.MaxInt64 {
			longest = max(longest, head.MaxTime()-mint)
		}
		blocks += int64(len(local))
		for _, b := range inst.blocks.Unshipped(local) {
			unshipped++
			age = max(age, c.ing.now().Sub(b.Meta().ULID.Timestamp()))
		}
	}

	for _, t := range c.ing.tenants.all() {
		if parked := t.parked.Load(); parked != nil {
			for _, id := range parked.unshipped {
				unshipped, age = unshipped+1, max(age, c.ing.now().Sub(id.Timestamp()))
			}
		}
	}
	send(c.series, float64(series))
	send(c.head, float64(longest)/1000)
	send(c.blocks, float64(blocks))
	send(c.unshipped, float64(unshipped))
	send(c.age, age.Seconds())
	send(c.logs, float64(logBytes))
	send(c.tenants, float64(c.ing.tenants.count()))
	send(c.maxTenants, float64(c.ing.cfg.MaxTenants))

	free, size, err := c.ing.free.space(c.ing.opts.Dir)
	if err != nil {
		return
	}
	send(c.volumeFree, float64(free))
	send(c.volume, float64(size))
	send(c.minFree, float64(c.ing.free.requiredFree(size)))
}
