package ingester

import (
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/prometheus/config"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/util/compression"

	"github.com/duramendb/duramen/internal/bytesize"
	"github.com/duramendb/duramen/internal/duration"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/internal/wallclock"
)

const (
	// blockRange is the length of every local block: the peers', which their readers and compactors expect.
	blockRange = 2 * time.Hour
	// stripeSize is the size of each head's series table. An empty head takes 3 MB at Prometheus's 16,384 and 0.2 MB at this;
	// 100,000 series make chains of 100 under 1,024 locks, which one appender at a time does not contend for.
	stripeSize = 1024
	// headChunksWriteBuffer is allocated for every open head; Prometheus's default of 4 MiB is meant for one head a process.
	headChunksWriteBuffer = 64 << 10
	// chunkSegmentSize bounds the chunk files of a block. One is allocated whole while a block is cut, so Prometheus's 512 MiB
	// keep a disk with less room from ever being relieved; this is half of the reserve.
	chunkSegmentSize = 32 << 20
	// openConcurrency is how many TSDBs replay at a time at start, and after failed writes: it bounds the memory of a replay.
	openConcurrency = 2
)

// SyncMode says when acknowledged samples survive a power cut. A crash of the process loses nothing in either mode.
type SyncMode string

const (
	// SyncInterval syncs once a second: a power cut loses at most the last second of this replica, and whatever the sync
	// that it interrupts had not yet written.
	SyncInterval SyncMode = "interval"
	// SyncCommit syncs before the answer: a power cut loses nothing acknowledged.
	SyncCommit SyncMode = "commit"
)

// Config holds what an operator may set.
type Config struct {
	// Dir is where the tenants' folders lie. The app derives it from the data directory.
	Dir string `yaml:"-"`
	// InventoryDir holds the records with which lost data in Dir is detected. It must be outside of Dir.
	InventoryDir string `yaml:"-"`
	// ReportLoss is called before a tenant with lost samples serves queries. All lost samples have
	// timestamps below before, in milliseconds since the Unix epoch. It is nil outside of a cluster.
	ReportLoss func(before int64) error `yaml:"-"`
	// Replicated means that other ingesters hold copies of all acknowledged samples. Otherwise a loss
	// is also recorded in the manifest, so that queries carry a warning.
	Replicated bool `yaml:"-"`
	// Writer names this ingester in the meta.json of its blocks. The app sets it.
	Writer string `yaml:"-"`
	// Tracing begins the traces of cuts and uploads; nil means none. The app sets it.
	Tracing *tracing.Provider `yaml:"-"`
	// ClockCheck is asked before a local block is deleted for its age. The app sets it.
	ClockCheck wallclock.Check `yaml:"-"`
	// VolumeSpace replaces fsutil.Space if it is set. Tests use it to simulate a full disk.
	VolumeSpace func(dir string) (free, size int64, err error) `yaml:"-"`

	WALSync         SyncMode      `yaml:"wal_sync"`
	WALCompression  string        `yaml:"wal_compression"`
	MinFreeBytes    uint64        `yaml:"min_free_bytes"`
	IdleTimeout     time.Duration `yaml:"idle_timeout"`
	BlockRetention  time.Duration `yaml:"block_retention"`
	ShipInterval    time.Duration `yaml:"ship_interval"`
	StartTimestamps bool          `yaml:"start_timestamps"`
}

// RegisterFlags registers the flags and sets the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	c.WALSync, c.WALCompression = SyncInterval, compression.None
	f.Func("ingester.wal-sync", "When the write log reaches the disk: \"interval\" (once a second; a power cut loses up to "+
		"a second) or \"commit\" (before each answer). A crash of the process loses nothing either way. (default \"interval\")",
		func(s string) error { c.WALSync = SyncMode(s); return nil })
	f.StringVar(&c.WALCompression, "ingester.wal-compression", c.WALCompression,
		"Compression of the write log: none, snappy or zstd. Saves disk writes, costs about 30 % more CPU per sample.")
	bytesize.Var(f, &c.MinFreeBytes, "ingester.min-free-bytes", 64<<20,
		"Writes are refused with 503 while the volume has fewer free bytes; reads and shipping go on. 0: the larger of 2 GiB "+
			"and 5 % of the volume, right for a cluster.")
	duration.Var(f, &c.IdleTimeout, "ingester.idle-timeout", time.Hour,
		"A tenant without writes for this long is flushed to the bucket and its memory given back.")
	duration.Var(f, &c.BlockRetention, "ingester.block-retention", 12*time.Hour,
		"How old a local block must be before it is deleted; it must be in the bucket for an hour, too. At least 12h: "+
			"queries count on it.")
	duration.Var(f, &c.ShipInterval, "ingester.ship-interval", time.Minute, "How often local blocks are looked for to upload.")
	f.BoolVar(&c.StartTimestamps, "ingester.start-timestamps", false,
		"Store the start timestamps of remote write 2.0, and use them in rate, irate, increase, resets and start_timestamp, "+
			"as a Prometheus with the features st-storage and use-start-timestamps. Log and blocks are then written in "+
			"encodings that Prometheus before 3.14 and other readers of blocks may not know. Otherwise they are counted and "+
			"dropped.")
}

// Validate says which field is wrong and what would be right.
func (c *Config) Validate() error {
	var errs []error
	if c.WALSync != SyncInterval && c.WALSync != SyncCommit {
		errs = append(errs, fmt.Errorf("ingester.wal-sync is %q; use %q or %q", c.WALSync, SyncInterval, SyncCommit))
	}
	if !slices.Contains(compression.Types(), c.WALCompression) {
		errs = append(errs, fmt.Errorf("ingester.wal-compression is %q; use %s", c.WALCompression,
			strings.Join(compression.Types(), ", ")))
	}
	if c.IdleTimeout < time.Minute {
		errs = append(errs, fmt.Errorf("ingester.idle-timeout is %s; at least 1m is needed", duration.Text(c.IdleTimeout)))
	}
	if c.BlockRetention < 12*time.Hour {
		errs = append(errs, fmt.Errorf("ingester.block-retention is %s; at least 12h is needed", duration.Text(c.BlockRetention)))
	}
	if c.ShipInterval < time.Second {
		errs = append(errs, fmt.Errorf("ingester.ship-interval is %s; at least 1s is needed", duration.Text(c.ShipInterval)))
	}
	return errors.Join(errs...)
}

// tsdbOptions returns the options of one tenant's TSDB. Prometheus's own block retention, block compaction and head cut are
// off: local deletion is ours (package shipper), merging is the compactor's, cutting is ours (flush.go).
func (c *Config) tsdbOptions(window time.Duration, exemplars int, blocksToDelete tsdb.BlocksToDeleteFunc,
	series tsdb.SeriesLifecycleCallback,
) *tsdb.Options {
	o := tsdb.DefaultOptions()
	o.RetentionDuration = 0
	o.MaxBytes = 0
	o.MinBlockDuration = blockRange.Milliseconds()
	o.MaxBlockDuration = blockRange.Milliseconds()
	o.WALCompression = c.WALCompression
	o.StripeSize = stripeSize
	o.HeadChunksWriteBufferSize = headChunksWriteBuffer
	o.MaxBlockChunkSegmentSize = chunkSegmentSize
	o.HeadChunksWriteQueueSize = 0 // a queue per head holds memory and hides write errors
	o.IsolationDisabled = true     // 64 bytes a series; appends and cuts of a tenant exclude one another by appendMu
	o.EnableOverlappingCompaction = false
	o.StaleSeriesCompactionThreshold = 0
	o.EnableSharding = true
	o.EnableExemplarStorage = true
	o.MaxExemplars = int64(exemplars)
	o.OutOfOrderTimeWindow = window.Milliseconds()
	o.BlocksToDelete = blocksToDelete
	o.SeriesLifecycleCallback = series
	if c.StartTimestamps {
		o.EnableSTStorage = true
		o.FloatChunkEncoding = chunkenc.EncXOR2
		o.EnableHistogramSTEncoding = true
	}
	return o
}

// Limits are asked for a tenant each time and never copied. Epoch changes whenever one of the tenant's limits does.
type Limits interface {
	Epoch(tenant string) uint64
	// MaxSeries is how many series the tenant may have in memory; 0 means no limit.
	MaxSeries(tenant string) int
	// MaxMetadata is how many metric families' metadata are kept, MaxExemplars the size of the tenant's ring.
	MaxMetadata(tenant string) int
	MaxExemplars(tenant string) int
	// OutOfOrderWindow is how much older than the tenant's newest sample a sample may be.
	OutOfOrderWindow(tenant string) time.Duration
}

// seriesGate refuses the creation of series over the tenant's limit. Prometheus calls it for each new series, in a replay too:
// until head is set it lets everything pass, for what was accepted stays accepted when the limit falls.
type seriesGate struct {
	tenant string
	limits Limits
	head   atomic.Pointer[tsdb.Head]
}

// PreCreation implements tsdb.SeriesLifecycleCallback.
func (g *seriesGate) PreCreation(labels.Labels) error {
	h := g.head.Load()
	if h == nil {
		return nil
	}
	limit := g.limits.MaxSeries(g.tenant)
	if have := h.NumSeries(); limit > 0 && have >= uint64(limit) {
		return fmt.Errorf("%w is %d, tenant has %d series in memory", errSeriesLimit, limit, have)
	}
	return nil
}

// PostCreation implements tsdb.SeriesLifecycleCallback.
func (g *seriesGate) PostCreation(labels.Labels) {}

// PostDeletion implements tsdb.SeriesLifecycleCallback.
func (g *seriesGate) PostDeletion(map[chunks.HeadSeriesRef]labels.Labels) {}

// applyLimits brings the TSDB in line with the tenant's limits when they changed since the last call, or when the first
// exemplar asks for the ring. The caller holds appendMu. While a cut runs it is put off to the next push: Prometheus swaps its
// out-of-order log without a lock.
func (l *tsdbInstance) applyLimits(hasExemplars bool) error {
	limits := l.tenant.ing.limits
	epoch := limits.Epoch(l.tenant.id)
	ring := hasExemplars && !l.hasExemplarRing && limits.MaxExemplars(l.tenant.id) > 0
	if epoch == l.limitsEpoch && !ring {
		return nil
	}
	select {
	case l.compactLock <- struct{}{}:
		defer func() { <-l.compactLock }()
	default:
		return nil
	}
	window, exemplars := limits.OutOfOrderWindow(l.tenant.id).Milliseconds(), 0
	if l.hasExemplarRing || ring {
		exemplars = limits.MaxExemplars(l.tenant.id)
	}
	if err := l.db.ApplyConfig(&config.Config{StorageConfig: config.StorageConfig{
		TSDBConfig:      &config.TSDBConfig{OutOfOrderTimeWindow: window},
		ExemplarsConfig: &config.ExemplarsConfig{MaxExemplars: int64(exemplars)},
	}}); err != nil {
		return fmt.Errorf("apply limits of tenant %s: %w", l.tenant.id, err)
	}
	l.limitsEpoch, l.hasExemplarRing = epoch, exemplars > 0
	return l.counters.FindWBL(window > 0)
}
