package ingester

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/util/compression"

	"github.com/duramendb/duramen/ingester/head/serieslimit"
	"github.com/duramendb/duramen/internal/settings/bytesize"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/internal/wallclock"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

const (
	// blockRange is the duration of a local block. The readers and compactors of Cortex, Mimir and
	// Thanos expect the same value.
	blockRange = 2 * time.Hour
	// stripeSize is the number of stripes in each head's series table. An empty head takes 3 MB
	// with Prometheus' default of 16,384, and 0.2 MB with this value. With 100,000 series, about
	// 100 series share a lock. That causes no contention, because a tenant has only one appender at
	// a time.
	stripeSize = 1024
	// smallStripeSize replaces stripeSize if more than largeTenants TSDBs are open, and the tenant's WAL is
	// smaller than largeLogBytes. The number of stripes does not limit the number of series. With few stripes, the
	// writes of a large tenant only wait longer during the garbage collection of its head.
	smallStripeSize             = 32
	largeTenants, largeLogBytes = 8, 32 << 20
	// headChunksWriteBuffer is the size of the write buffer that each open head allocates.
	// Prometheus' default of 4 MiB assumes one head per process.
	headChunksWriteBuffer = 64 << 10
	// chunkSegmentSize is the maximum size of a block's chunk file. Head compaction preallocates
	// the whole file, so Prometheus' default of 512 MiB could never free space on a nearly full
	// disk. This value is half of the default of -ingester.min-free-bytes.
	chunkSegmentSize = 32 << 20
	// openConcurrency is the number of TSDBs that replay their WAL concurrently, at startup and
	// after failed writes. It limits the memory used by replays.
	openConcurrency = 2
)

// SyncMode selects when the WAL is synced to disk, and thus which acknowledged samples survive a
// power failure. A crash of the process loses no samples in either mode.
type SyncMode string

const (
	// SyncInterval syncs the WAL once per second. A power failure loses at most the last second of
	// this replica, plus the data of an interrupted sync.
	SyncInterval SyncMode = "interval"
	// SyncCommit syncs the WAL before each write is acknowledged. A power failure loses no
	// acknowledged samples.
	SyncCommit SyncMode = "commit"
)

// Config holds the operator settings of an Ingester.
type Config struct {
	WALSync              SyncMode      `yaml:"wal_sync"`
	WALCompression       string        `yaml:"wal_compression"`
	MinFreeBytes         uint64        `yaml:"min_free_bytes"`
	MaxTenants           int           `yaml:"max_tenants"`
	IdleTimeout          time.Duration `yaml:"idle_timeout"`
	LocalRetentionPeriod time.Duration `yaml:"local_retention_period"`
	ShipInterval         time.Duration `yaml:"ship_interval"`
	CortexTenantLabel    bool          `yaml:"cortex_tenant_label"`
}

// Options holds the values and dependencies that the application provides to an Ingester.
type Options struct {
	// Dir holds one subdirectory per tenant. The application derives it from the data directory.
	Dir string
	// InventoryDir holds the inventory, which lists the files that each tenant's directory must
	// contain so that deleted data is detected. It must be outside of Dir.
	InventoryDir string
	// InventoryCounter detects removed records of the inventory. It may be nil.
	InventoryCounter InventoryCounter
	// ReportLoss is called before a tenant serves queries if it may have lost replicated samples, or if
	// the inventory cannot show that it has not. It is nil outside of a cluster.
	ReportLoss func(reason string) error
	// Replicated reports whether other ingesters hold replicas of all acknowledged samples. If not, the
	// time range of any lost samples is recorded in the tenant's manifest, so that queries over that
	// range return a warning. It must be set together with ReportLoss.
	Replicated func() bool
	// Cluster divides the series limits among the ingesters. It is nil on a single node.
	Cluster serieslimit.Cluster
	// Writer identifies this ingester in the meta.json of its blocks.
	Writer string
	// Tracing starts the traces of head compactions and uploads. It may be nil.
	Tracing *tracing.Provider
	// ClockCheck detects clock skew. While it reports skew, local blocks are not deleted, and
	// samples far in the future are accepted.
	ClockCheck wallclock.Check
	// Accounts is charged for the state of tenants other than their series. It may be nil.
	Accounts *memaccount.Accounts
	// Pressure reports how close the process is to its memory limit. It may be nil.
	Pressure func() memory.Pressure
	// SeriesBudget is the memory for the series of all tenants. The zero value means no limit.
	SeriesBudget memory.SeriesBudget
	// Allocated is called with the approximate bytes of each new series, so that Pressure does not lag. It may be nil.
	Allocated func(bytes int64)
	// VolumeSpace replaces fsutil.Space if it is set. Tests use it to simulate a full disk.
	VolumeSpace func(dir string) (free, size int64, err error)
	// SyncVolume is wal.SyncerOptions.SyncVolume. Tests use it to simulate a power failure.
	SyncVolume func(dir *os.File) error
}

// RegisterFlags registers the ingester's flags with f, and sets the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	c.WALSync, c.WALCompression = SyncCommit, compression.None
	f.StringVar((*string)(&c.WALSync), "ingester.wal-sync", string(c.WALSync),
		`When to sync the WAL to disk: "commit" (before each write is acknowledged) or "interval" (once per second; `+
			`a power failure loses up to one second). A process crash loses no data in either mode.`)
	f.StringVar(&c.WALCompression, "ingester.wal-compression", c.WALCompression,
		"WAL compression: none, snappy or zstd. Compression reduces disk writes and uses about 30% more CPU "+
			"per sample.")
	bytesize.Var(f, &c.MinFreeBytes, "ingester.min-free-bytes", 64<<20,
		"Minimum free disk space in bytes. Below it, the ingester rejects writes with HTTP 503. 0 means 2 GiB or 5% "+
			"of the volume, whichever is larger, and is recommended for clusters.")
	f.IntVar(&c.MaxTenants, "ingester.max-tenants", 20_000,
		"Maximum number of tenants on one ingester, including idle tenants that have a directory on its disk. Writes "+
			"for further tenants are rejected with 503. Existing tenants are not affected. 0 means no limit.")
	duration.Var(f, &c.IdleTimeout, "ingester.idle-timeout", time.Hour,
		"Time without writes after which a tenant is flushed to the bucket and its memory is released.")
	duration.RetentionVar(f, &c.LocalRetentionPeriod, "ingester.local-retention-period", 12*time.Hour,
		"Minimum time that an ingester keeps a block on local disk. Must be at least 12h, because queries read "+
			"recent data from ingesters. Blocks also stay on disk for at least 1h after they are uploaded.")
	duration.Var(f, &c.ShipInterval, "ingester.ship-interval", time.Minute,
		"Interval between checks for local blocks to upload.")
	f.BoolVar(&c.CortexTenantLabel, "ingester.cortex-tenant-label", false,
		"Add the label __org_id__ to the meta.json of uploaded blocks. Set this while a Cortex compactor works on "+
			"the same bucket, because it fails on blocks without the label. Thanos would show it as a series label.")
}

// Validate returns an error that lists every invalid setting and its valid values.
func (c *Config) Validate() error {
	var errs []error
	if c.WALSync != SyncInterval && c.WALSync != SyncCommit {
		errs = append(errs, fmt.Errorf("ingester.wal-sync is %q, must be %q or %q",
			c.WALSync, SyncInterval, SyncCommit))
	}
	if !slices.Contains(compression.Types(), c.WALCompression) {
		errs = append(errs, fmt.Errorf("ingester.wal-compression is %q, must be one of %s", c.WALCompression,
			strings.Join(compression.Types(), ", ")))
	}
	if c.MaxTenants < 0 {
		errs = append(errs, fmt.Errorf("ingester.max-tenants is %d, must be positive, or 0 for no limit", c.MaxTenants))
	}
	if c.IdleTimeout < time.Minute {
		errs = append(errs, fmt.Errorf("ingester.idle-timeout is %s, must be at least 1m",
			duration.Text(c.IdleTimeout)))
	}
	if c.LocalRetentionPeriod < 12*time.Hour {
		errs = append(errs, fmt.Errorf("ingester.local-retention-period is %s, must be at least 12h",
			duration.Text(c.LocalRetentionPeriod)))
	}
	if c.ShipInterval < time.Second {
		errs = append(errs, fmt.Errorf("ingester.ship-interval is %s, must be at least 1s",
			duration.Text(c.ShipInterval)))
	}
	return errors.Join(errs...)
}

// tsdbOptions returns the options for the TSDB of one tenant. They disable Prometheus' retention
// and block compaction. Package shipper decides when to delete local blocks, the compactor merges
// blocks, and headCompactor compacts the head.
func (c *Config) tsdbOptions(window time.Duration, exemplars int, blocksToDelete tsdb.BlocksToDeleteFunc,
	series tsdb.SeriesLifecycleCallback, startTimestamps bool,
) *tsdb.Options {
	o := tsdb.DefaultOptions()
	o.NoLockfile = true // The process locks the whole data directory.
	o.RetentionDuration = 0
	o.MaxBytes = 0
	o.MinBlockDuration = blockRange.Milliseconds()
	o.MaxBlockDuration = blockRange.Milliseconds()
	o.WALCompression = c.WALCompression
	o.StripeSize = stripeSize
	o.HeadChunksWriteBufferSize = headChunksWriteBuffer
	o.MaxBlockChunkSegmentSize = chunkSegmentSize
	o.HeadChunksWriteQueueSize = 0 // A queue per head would use memory and hide write errors.
	// Isolation costs 64 bytes per series, and appender.mu already separates appends from head
	// compactions.
	o.IsolationDisabled = true
	o.EnableOverlappingCompaction = false
	o.StaleSeriesCompactionThreshold = 0
	o.EnableSharding = true
	o.EnableExemplarStorage = true
	o.MaxExemplars = int64(max(exemplars, 1)) // See exemplarBuffer.configured.
	o.OutOfOrderTimeWindow = window.Milliseconds()
	o.BlocksToDelete = blocksToDelete
	o.SeriesLifecycleCallback = series
	if startTimestamps {
		o.EnableSTStorage = true
		o.FloatChunkEncoding = chunkenc.EncXOR2
		o.EnableHistogramSTEncoding = true
	}
	return o
}
