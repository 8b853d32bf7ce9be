package ingester

import (
	"context"
	"math"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/tracing"
)

// metrics holds the metrics that the ingester updates as events occur. See collector for the
// remaining metrics.
type metrics struct {
	samples          *prometheus.CounterVec // type
	refused          *prometheus.CounterVec // reason
	silentDrops      prometheus.Counter
	exemplars        prometheus.Counter
	exemplarsDropped *prometheus.CounterVec // reason
	startTimes       prometheus.Counter
	metadataFull     prometheus.Counter
	pushSeconds      prometheus.Histogram
	openTenants      prometheus.Gauge
	reopens          prometheus.Counter
	headCompactions  *prometheus.CounterVec // outcome
	damagedTenants   prometheus.Gauge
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
		samples: vec("samples_total", "Samples stored or held already, by type. Its rate is the load; a fall means that "+
			"senders stopped or are refused.", "type"),
		refused: vec("samples_refused_total", "Samples refused for good, by reason. A rise means that senders lose data: the "+
			"reason says which limit or clock to look at.", "reason"),
		silentDrops: counter("silent_drops_total", "Samples that the TSDB took and then did not keep, found by counting and "+
			"stored after all or refused by name. A rise is a fault to report."),
		exemplars: counter("exemplars_total", "Exemplars stored, or held already. A rise above the ring's size within a "+
			"query's range means that older ones are forgotten."),
		exemplarsDropped: vec("exemplars_dropped_total", "Exemplars dropped, by reason; writes do not fail for them. A rise "+
			"means that queries miss exemplars: of series without samples, older than the tenant's newer ones allow, with too "+
			"long labels, or because the tenant's limit keeps none.", "reason"),
		startTimes: counter("start_timestamps_dropped_total", "Samples whose start timestamp was dropped because "+
			"-ingester.start-timestamps is off. A rise means that senders send what is not kept."),
		metadataFull: counter("metadata_dropped_total", "Metadata of metric families dropped because the tenant's limit is "+
			"reached. A rise means that the metadata API misses families."),
		pushSeconds: f.NewHistogram(prometheus.HistogramOpts{
			Name:    "duramen_ingester_push_seconds",
			Help:    "Time to append one batch, log sync included. A rise means that the disk or a tenant's lock is slow.",
			Buckets: prometheus.ExponentialBuckets(0.0005, 4, 9),
		}),
		openTenants: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_ingester_open_tenants", Help: "TSDBs in memory. A rise takes memory.",
		}),
		reopens: counter("reopens_total", "TSDBs closed and opened again because a write failed. Any rise means that a disk "+
			"is failing or full."),
		headCompactions: vec("head_compactions_total", "Cuts of blocks from the head, by outcome. A rise of \"failed\" "+
			"means that memory and logs will grow.", "outcome"),
		damagedTenants: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_ingester_damaged_tenants",
			Help: "Tenants whose write log or blocks were found damaged and set aside. Anything above 0 needs an operator.",
		}),
	}

	for _, r := range []ingesterapi.Reason{
		ingesterapi.ReasonTooOld, ingesterapi.ReasonOutOfOrder, ingesterapi.ReasonDuplicate, ingesterapi.ReasonSeriesLimit,
		ingesterapi.ReasonInvalidHistogram, ingesterapi.ReasonDuplicateLabel,
	} {
		m.refused.WithLabelValues(string(r))
	}
	for _, reason := range []string{dropUnknownSeries, dropOutOfOrder, dropInvalid, dropNotKept} {
		m.exemplarsDropped.WithLabelValues(reason)
	}
	return m
}

// endPushSpan adds the outcome of a push to its span, and ends the span.
func endPushSpan(span tracing.Span, tenantID string, r *ingesterapi.PushResult, err error) {
	if !span.Recording() {
		return
	}
	refused := 0
	for i := range r.Refused {
		refused += r.Refused[i].Floats + r.Refused[i].Histograms
	}
	span.String("tenant", tenantID)
	span.Int("samples.stored", int64(r.Floats+r.Histograms))
	span.Int("samples.refused", int64(refused))
	span.Int("series.stale", int64(len(r.Stale)))
	span.Fail(err)
	span.End()
}

// lockAppend acquires appendMu. If it must wait for another push or for a head compaction, it
// records the wait as a span.
func (l *tsdbInstance) lockAppend(ctx context.Context) {
	if l.appendMu.TryLock() {
		return
	}
	_, span := tracing.Start(ctx, "ingester.wait_for_lock")
	l.appendMu.Lock()
	span.End()
}

// collector computes gauges from the state of the ingester at scrape time, so that they cost
// nothing between scrapes.
type collector struct {
	ing *Ingester

	series, head, blocks, unshipped, age, logs, volumeFree, volume, minFree *prometheus.Desc
}

func newCollector(ing *Ingester) *collector {
	desc := func(name, help string) *prometheus.Desc {
		return prometheus.NewDesc("duramen_ingester_"+name, help, nil, nil)
	}
	return &collector{
		ing:    ing,
		series: desc("series", "Series in memory, all tenants together. A rise takes memory."),
		head: desc("longest_head_seconds", "Time between the oldest and the newest sample in memory, of the tenant where it "+
			"is longest. A rise above 3 h that lasts means that blocks are not cut."),
		blocks: desc("local_blocks", "Blocks on the local disk, of tenants that are open: 6 for each, and up to 20 when samples come "+
			"late, which have blocks of their own. A rise beyond that means that they cannot be deleted, most likely because the "+
			"bucket does not have them."),
		unshipped: desc("unshipped_blocks", "Local blocks that the bucket is not known to have. A rise that lasts means that "+
			"the bucket is unreachable."),
		age: desc("oldest_unshipped_block_age_seconds", "Time since the oldest block was cut that the bucket is not known to "+
			"have, 0 without one. A rise above some minutes means that shipping fails."),
		logs: desc("wal_bytes", "Bytes of the write logs of all tenants that are open, and of the chunks made of them. A rise "+
			"beyond what three hours of load take means that blocks are not cut."),
		volumeFree: desc("volume_free_bytes", "Bytes free on the volume of the tenants' folders. A fall to "+
			"duramen_ingester_volume_min_free_bytes means that writes are refused."),
		volume: desc("volume_size_bytes", "Size of the volume of the tenants' folders. A change means another disk."),
		minFree: desc("volume_min_free_bytes", "Free bytes below which writes are refused. A change means another disk or "+
			"setting."),
	}
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		c.series, c.head, c.blocks, c.unshipped, c.age, c.logs, c.volumeFree, c.volume, c.minFree,
	} {
		ch <- d
	}
}

// Collect implements prometheus.Collector. It skips closed tenants, whose data is completely in the
// bucket. It omits the volume metrics if the file system returns an error.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	send := func(d *prometheus.Desc, v float64) { ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v) }

	var series, blocks, unshipped, logBytes, longest int64
	var age time.Duration
	for l := range c.ing.tenants.open() {
		head, local := l.db.Head(), l.db.Blocks()
		series += int64(head.NumSeries())
		logBytes += head.Size()
		if mint := head.MinTime(); mint != math.MaxInt64 {
			longest = max(longest, head.MaxTime()-mint)
		}
		blocks += int64(len(local))
		for _, b := range l.blocks.Unshipped(local) {
			unshipped++
			age = max(age, c.ing.now().Sub(b.Meta().ULID.Timestamp()))
		}
	}

	send(c.series, float64(series))
	send(c.head, float64(longest)/1000)
	send(c.blocks, float64(blocks))
	send(c.unshipped, float64(unshipped))
	send(c.age, age.Seconds())
	send(c.logs, float64(logBytes))

	free, size, err := c.ing.free.space(c.ing.cfg.Dir)
	if err != nil {
		return
	}
	send(c.volumeFree, float64(free))
	send(c.volume, float64(size))
	send(c.minFree, float64(c.ing.free.least(size)))
}
