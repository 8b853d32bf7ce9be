// Package compactor maintains the blocks of each tenant in the bucket. It merges blocks, enforces
// retention, erases deleted samples, and repairs corrupt blocks. New blocks are verified first, and
// then take effect through one atomic update of the tenant's manifest (its list of blocks). A
// failure affects only one job of one tenant and is shown in that tenant's status.
// The compactor also builds the weekly rollups of the blocks.
//
// New creates a Compactor, and Compactor.Service runs it. Package plan decides which jobs to run,
// and package merge executes them. Package lending passes them to other compactors.
package compactor

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/lending"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/compactor/repair"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/memory"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/settings/bytesize"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/internal/wallclock"
	"github.com/duramendb/duramen/tenant"
)

// Limits provides the per-tenant settings of the compactor. The compactor reads them on every use,
// so they may change at runtime.
type Limits interface {
	// RetentionPeriod returns the longest time for which any series is kept. 0 means forever.
	RetentionPeriod(tenantID string) time.Duration
	// RetentionRules give some series a shorter retention period. The result may be nil.
	RetentionRules(tenantID string) *tenant.RetentionRules
	// RetentionGracePeriod returns how long blocks stay in the manifest after they exceed RetentionPeriod.
	RetentionGracePeriod(tenantID string) time.Duration
	// OutOfOrderTimeWindow returns the maximum age of an accepted sample, relative to the tenant's
	// newest sample.
	OutOfOrderTimeWindow(tenantID string) time.Duration
	// RollupInterval returns the interval that rollups summarize. 0 disables rollups.
	RollupInterval(tenantID string) time.Duration
	// PackBlocksAfter returns the age at which blocks are packed. 0 means never.
	PackBlocksAfter(tenantID string) time.Duration
	// UnpackBlocks reports whether packed blocks must be rewritten as plain blocks.
	UnpackBlocks(tenantID string) bool
}

// Cluster lets the compactor look up which process compacts a tenant, up to what time the ingesters
// have uploaded their samples, and the replication factor.
type Cluster interface {
	// Owner returns the name of the process that compacts the tenant, and whether that is this
	// process. If no owner is known, the name is empty and every process compacts the tenant.
	Owner(tenantID string) (name string, here bool)
	// ShippedUpTo returns the time before which all ingesters have uploaded all their samples, in
	// milliseconds since the Unix epoch. It returns math.MinInt64 if that time is unknown.
	ShippedUpTo() int64
	// Replicas returns the replication factor, the number of ingesters that hold each series.
	Replicas() int
}

// Compactor compacts the blocks of the tenants that are assigned to this process. It is safe for
// several compactors to work on the same tenant. If two compactors merge the same blocks, only one
// output is added to the tenant's list of blocks. The unused output is deleted later.
type Compactor struct {
	cfg       Config
	opts      Options
	bkt       bucket.Bucket
	manifests *manifest.Owner
	limits    Limits
	cluster   Cluster
	now       func() time.Time
	log       *slog.Logger
	metrics   *metrics

	// Tests replace these functions.
	plan   func(*manifest.Manifest, time.Time, plan.Limits) *plan.Plan
	merge  func(ctx context.Context, tenantID string, job merge.Job, progress *merge.Progress) (*merge.Result, error)
	repair func(ctx context.Context, m *manifest.Manifest, corrupt manifest.Block, cause error) error

	scanWakeup chan struct{}
	listAt     time.Time // time of the next tenant listing; used only by scanLoop

	borrowing   *lending.Server[task]
	idleWorkers [poolCount]atomic.Int64

	runningLossyRepairs atomic.Int64

	mu          sync.Mutex
	tenants     map[string]*tenantState
	changed     map[string]struct{} // tenants whose manifest this process has changed since their last scan
	jobsBegun   uint64
	jobsChanged chan struct{} // closed and replaced when new work may be available or a job has ended
	// freedBytes is the total size of the blocks that were dropped early because the disk was
	// nearly full. Their objects may still exist until freedUntil.
	freedBytes int64
	freedUntil time.Time
	// peerFailedAt holds the peers that currently get no jobs, by ID.
	peerFailedAt map[string]time.Time
}

// New returns a compactor that is not yet running. The "manifests" argument manages each tenant's
// list of blocks and notifies the compactor when a list changes. All components of this process
// must share that manifest.Owner, so that the compactor is notified of their changes.
func New(
	cfg Config, opts Options, bkt bucket.Bucket, manifests *manifest.Owner, limits Limits, cluster Cluster,
	now func() time.Time, log *slog.Logger, reg prometheus.Registerer,
) (*Compactor, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	c := &Compactor{
		cfg: cfg, opts: opts,
		bkt: bkt, manifests: manifests, limits: limits, cluster: cluster, now: now, log: log,
		plan: plan.Make, scanWakeup: make(chan struct{}, 1), jobsChanged: make(chan struct{}),
		tenants: map[string]*tenantState{}, changed: map[string]struct{}{},
		peerFailedAt: map[string]time.Time{},
	}
	c.borrowing = lending.NewServer[task](int(poolCount), c.borrowableBytes)
	c.merge, c.repair = c.mergeBlocks, c.repairBlock
	c.metrics = newMetrics(reg, c)
	manifests.OnChange(c.noteChange)
	return c, nil
}

// Service returns the service that looks for blocks to compact in each tenant and runs the
// compactions. The service becomes ready immediately, even if the bucket is unavailable.
func (c *Compactor) Service() *service.Service {
	return service.NewService("compactor", service.Phases{Starting: c.starting, Running: c.running})
}

// starting removes the scratch files of interrupted jobs. A failure is only logged, because an
// unwritable disk should fail jobs and not the startup.
func (c *Compactor) starting(context.Context) error {
	entries, err := os.ReadDir(c.opts.Dir) // Keep the directory itself, which may be a symlink or a mount point.
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(c.opts.Dir, e.Name())))
	}
	if err != nil {
		c.log.Warn("failed to clean the compactor scratch directory", "dir", c.opts.Dir, "err", err)
	}
	return nil
}

func (c *Compactor) running(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return c.scanLoop(ctx) })
	for i := range c.cfg.Concurrency {
		g.Go(func() error { return c.workLoop(ctx, pool(i%2)) })
	}
	if c.opts.Peers != nil {
		for p := range poolCount {
			g.Go(func() error { return c.lendLoop(ctx, p) })
		}
	}
	return g.Wait()
}

// noteChange schedules a check of the tenant's blocks for new compaction work. It is called
// whenever this process updates the tenant's manifest, and it does not block.
func (c *Compactor) noteChange(tenantID string, _ uint64) {
	c.mu.Lock()
	c.changed[tenantID] = struct{}{}
	c.mu.Unlock()
	select {
	case c.scanWakeup <- struct{}{}:
	default:
	}
}

// Run starts compacting a tenant's blocks now. It skips the usual delays before retrying failed
// jobs and before compacting late blocks. If the wait argument is true, Run returns once no
// runnable job remains. Otherwise it returns as soon as the jobs are planned.
//
// Run returns an errkind.NotFound error if the tenant never had a block. If another process is
// responsible for the tenant, Run returns an errkind.Misdirected error that names that process.
func (c *Compactor) Run(ctx context.Context, tenantID string, wait bool) (TenantStatus, error) {
	if err := tenant.ValidateID(tenantID); err != nil {
		return TenantStatus{}, errkind.Wrap(errkind.Invalid, err)
	}
	if owner, here := c.cluster.Owner(tenantID); !here {
		return TenantStatus{}, errkind.New(errkind.Misdirected,
			"tenant %s is compacted by %s: send the request to that instance", tenantID, owner)
	}

	m, err := c.manifests.Refresh(ctx, tenantID)
	if err != nil {
		return TenantStatus{}, err
	}
	if m.Version == 0 {
		return TenantStatus{}, errkind.New(errkind.NotFound, "tenant %s has no blocks in the bucket", tenantID)
	}

	c.mu.Lock()
	t := c.tenant(tenantID)
	clear(t.failures)
	t.runRequested = true
	c.mu.Unlock()
	c.scan(ctx, t)

	for wait && ctx.Err() == nil {
		c.mu.Lock()
		rangeJob, _ := t.next(c.now(), rangePool, nil)
		otherJob, _ := t.next(c.now(), otherPool, nil)
		wait = rangeJob != nil || otherJob != nil || len(t.running) > 0
		jobsChanged := c.jobsChanged
		c.mu.Unlock()
		if wait {
			_ = service.WaitOrWake(ctx, longestWait, jobsChanged) // ctx is checked next
		}
	}
	if err := ctx.Err(); err != nil {
		return TenantStatus{}, err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	return t.status(c.now()), nil
}

// Stop cancels the running compaction jobs of a tenant that is being deleted, and reports whether
// all of them have ended. If it returns false, the caller must call it again later. Jobs that start
// afterwards detect that the tenant is marked for deletion and do nothing.
func (c *Compactor) Stop(tenantID string) (stopped bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	t := c.tenants[tenantID]
	if t == nil {
		return true
	}
	t.stopJobs()
	return len(t.running) == 0
}

// Config holds the settings of the compactor.
type Config struct {
	Concurrency   int           `yaml:"concurrency"`
	Interval      time.Duration `yaml:"interval"`
	MaxIndexBytes int64         `yaml:"max_index_bytes"`
	ShardSeries   int           `yaml:"shard_series"`

	// MemoryFraction is an input of the memory plan, which determines Options.MemoryBytes.
	MemoryFraction memory.Fraction `yaml:"memory_fraction"`

	CorruptBlockRetention time.Duration `yaml:"corrupt_block_retention"`
	MaxLossyRepairs       int           `yaml:"max_lossy_repairs"`
}

// Options holds the values and dependencies that the application provides to a Compactor.
type Options struct {
	// Dir is the scratch directory of jobs and is emptied at startup. BucketDir is the directory of
	// a filesystem bucket, or empty for a remote bucket. Writer identifies this process in the
	// blocks that it writes and starts with manifest.CompactorWriter. MinFreeBytes is the space
	// that must stay free on the volume of Dir.
	Dir          string
	BucketDir    string
	Writer       string
	MinFreeBytes int64

	// BucketMinFreeBytes is the space that must stay free on the volume of BucketDir.
	// ObjectDeleteDelay is the maximum time until the objects of a dropped block are deleted.
	BucketMinFreeBytes int64
	ObjectDeleteDelay  time.Duration
	// ClockCheck detects clock skew. It is consulted before any block or deletion is removed
	// because of its age.
	ClockCheck wallclock.Check
	// Ordinals returns plan.Limits.Ordinals. It may be nil.
	Ordinals func() map[string]int
	// MemoryBytes is the budget of all jobs together. If it is 0, the defaults of package merge apply.
	MemoryBytes int64
	// Pressure reports how close the process is to its memory limit. It may be nil.
	Pressure func() memory.Pressure

	// RewriteDelay is the minimum age of a series deletion before blocks are rewritten only to apply it.
	RewriteDelay time.Duration
	// Problems reports blocks with missing objects, which the compactor repairs. It also reports that
	// another system is deleting a tenant's blocks, which pauses compaction. It may be nil.
	Problems ProblemSource

	// Peers returns the other compactors, to which this compactor lends jobs over Conns. Both are nil
	// on a single node.
	Peers func() []lending.Peer
	Conns *grpcpool.Pool
}

// RegisterFlags registers the flags and sets the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.IntVar(&c.Concurrency, "compactor.concurrency", 2,
		"Maximum number of concurrent compaction jobs, at least 2. Each job uses one CPU core. Memory usage per job "+
			"grows with the number of series.")
	duration.Var(f, &c.Interval, "compactor.interval", defaultInterval,
		"Interval at which the compactor checks each tenant for blocks to compact, rewrite or delete. If 0, the "+
			"compactor runs only on POST /compactor/run. Use 0 while a Cortex, Mimir or Thanos compactor works on "+
			"the same bucket.")
	bytesize.Var(f, &c.MaxIndexBytes, "compactor.max-index-bytes", plan.DefaultMaxIndexBytes,
		"Maximum index size of a compacted block, in bytes. Blocks that would produce a larger index are not "+
			"compacted. The index format is limited to 64 GiB.")
	f.IntVar(&c.ShardSeries, "compactor.shard-series", plan.DefaultShardSeries,
		"Number of series per block above which the compactor splits a tenant's day into more blocks. A lower value "+
			"reduces the memory usage per job. A split is never undone. 0 disables splitting.")
	memory.FractionVar(f, &c.MemoryFraction, "compactor.memory-fraction",
		"Fraction of memory.limit_bytes for all compaction jobs together. A job fails if its label names and values "+
			"do not fit into its part.")
	duration.RetentionVar(f, &c.CorruptBlockRetention, "compactor.corrupt-block-retention", repair.DefaultKeep,
		"Time for which the objects of a corrupt block stay in the bucket after a repaired block has replaced it.")
	f.IntVar(&c.MaxLossyRepairs, "compactor.max-lossy-repairs", 3,
		"Maximum number of block repairs that lost samples and await a review with duramenctl quarantine. At this "+
			"limit, the compactor performs only lossless repairs. 0 disables automatic lossy repairs.")
}

// Validate checks the configuration and returns all problems as one joined error.
func (c *Config) Validate() error {
	var errs []error
	if c.CorruptBlockRetention < 0 {
		errs = append(errs, fmt.Errorf("corrupt_block_retention is %v; must not be negative",
			duration.Text(c.CorruptBlockRetention)))
	}
	if c.MaxLossyRepairs < 0 {
		errs = append(errs, fmt.Errorf("max_lossy_repairs is %d; must not be negative", c.MaxLossyRepairs))
	}
	if c.Concurrency < 2 {
		errs = append(errs, fmt.Errorf("concurrency is %d; must be at least 2", c.Concurrency))
	}
	if c.Interval != 0 && c.Interval < time.Second {
		errs = append(errs, fmt.Errorf("interval is %v; must be at least 1s, such as 5m, or 0 to disable",
			duration.Text(c.Interval)))
	}
	if c.MaxIndexBytes < 1<<20 || c.MaxIndexBytes > 64<<30 {
		errs = append(errs, fmt.Errorf("max_index_bytes is %d; must be between 1048576 and 68719476736 (1 MiB to 64 "+
			"GiB), such as %d", c.MaxIndexBytes, int64(plan.DefaultMaxIndexBytes)))
	}
	if c.ShardSeries < 0 {
		errs = append(errs, fmt.Errorf("shard_series is %d; must be positive, such as %d, or 0 to disable",
			c.ShardSeries, plan.DefaultShardSeries))
	}
	return errors.Join(errs...)
}

func (c *Compactor) mergeConfig() merge.Config {
	cfg := merge.Config{Scratch: c.opts.Dir, MaxIndexBytes: c.cfg.MaxIndexBytes, MinFreeBytes: c.opts.MinFreeBytes}
	return cfg.WithMemory(c.opts.MemoryBytes / int64(max(c.cfg.Concurrency, 1)))
}
