// Package compactor owns what becomes of a tenant's blocks in the bucket: they are merged, expire, and are rewritten without
// deleted samples, each by one swap in the manifest after the outcome was verified. A failure concerns one job of one tenant, is
// shown with its reason, and stops nothing else. Read package plan for what is to be done, package merge for how, and
// docs/compaction.md for what it means to operators.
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
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/compactor/repair"
	"github.com/duramendb/duramen/internal/bytesize"
	"github.com/duramendb/duramen/internal/duration"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/wallclock"
	"github.com/duramendb/duramen/tenant"
)

// Limits are the settings of one tenant. They are asked for at each use and may change.
type Limits interface {
	// RetentionPeriod is how long samples are kept; 0 means for ever.
	RetentionPeriod(tenantID string) time.Duration
	// ExpiryGrace is how long blocks stay that are beyond RetentionPeriod.
	ExpiryGrace(tenantID string) time.Duration
	// OutOfOrderWindow is how much older than a tenant's newest sample another may be.
	OutOfOrderWindow(tenantID string) time.Duration
}

// Cluster is what the compactor has to know of other processes.
type Cluster interface {
	// Owner names the process that compacts the tenant and tells whether it is this one. The name is empty when none is known;
	// then every process does.
	Owner(tenantID string) (name string, here bool)
	// ShippedUpTo is a time in milliseconds since the Unix epoch: the bucket has all samples before it that any ingester
	// holds. It is math.MinInt64 when that is not known.
	ShippedUpTo() int64
	// Replicas is how many ingesters hold each series.
	Replicas() int
}

// Compactor compacts the blocks of all tenants of this process. Several may work on one tenant: of two outputs for the same inputs
// one gets into the manifest, and the other is deleted as an orphan.
type Compactor struct {
	cfg       Config
	bkt       bucket.Bucket
	manifests *manifest.Owner
	limits    Limits
	cluster   Cluster
	now       func() time.Time
	log       *slog.Logger
	metrics   *metrics

	// Tests replace these three.
	plan   func(*manifest.Manifest, time.Time, plan.Limits) *plan.Plan
	merge  func(ctx context.Context, tenantID string, job merge.Job, progress *merge.Progress) (*merge.Result, error)
	repair func(ctx context.Context, m *manifest.Manifest, damaged manifest.Block, cause error) error

	damageSource DamageSource // nil when there is none
	scanWakeup   chan struct{}
	listAt       time.Time // when the tenants are listed next; used by scanLoop

	mu          sync.Mutex
	tenants     map[string]*tenantState
	changed     map[string]struct{} // tenants whose manifest this process has changed since their last scan
	jobsBegun   uint64
	jobsChanged chan struct{} // closed and replaced when there may be work, or a job has ended
	// freedBytes is the size of the blocks that left early for a nearly full disk; their objects may be there until freedUntil.
	freedBytes int64
	freedUntil time.Time
}

// New returns a compactor that does nothing yet. manifests has to be the owner by which this process changes manifests.
func New(
	cfg Config, bkt bucket.Bucket, manifests *manifest.Owner, limits Limits, cluster Cluster, now func() time.Time,
	log *slog.Logger, reg prometheus.Registerer,
) (*Compactor, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	c := &Compactor{
		cfg: cfg, bkt: bkt, manifests: manifests, limits: limits, cluster: cluster, now: now, log: log,
		plan: plan.Make, scanWakeup: make(chan struct{}, 1), jobsChanged: make(chan struct{}),
		tenants: map[string]*tenantState{}, changed: map[string]struct{}{},
	}
	c.merge, c.repair = c.mergeBlocks, c.repairBlock
	c.metrics = newMetrics(reg, c)
	manifests.OnChange(c.noteChange)
	return c, nil
}

// Service returns the service that scans and runs jobs. It is ready at once, with or without the bucket.
func (c *Compactor) Service() *service.Service {
	return service.NewService("compactor", service.Phases{Starting: c.starting, Running: c.running})
}

// starting removes the files of jobs that were interrupted. A disk that cannot be written to fails jobs, not the start.
func (c *Compactor) starting(context.Context) error {
	entries, err := os.ReadDir(c.cfg.Dir) // which itself stays: it may be a link to a larger disk, or a mount point
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(c.cfg.Dir, e.Name())))
	}
	if err != nil {
		c.log.Warn("scratch directory of merges was not emptied", "dir", c.cfg.Dir, "err", err)
	}
	return nil
}

func (c *Compactor) running(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return c.scanLoop(ctx) })
	for i := range c.cfg.Concurrency {
		g.Go(func() error { return c.workLoop(ctx, pool(i%2)) })
	}
	return g.Wait()
}

// noteChange is called for each version that this process writes. It does not block.
func (c *Compactor) noteChange(tenantID string, _ uint64) {
	c.mu.Lock()
	c.changed[tenantID] = struct{}{}
	c.mu.Unlock()
	select {
	case c.scanWakeup <- struct{}{}:
	default:
	}
}

// Run scans a tenant now, retries everything that failed, and waits for no more late data. With wait it returns when no job is
// left that may run; else when the jobs are known.
//
// The kind of the error is NotFound for a tenant that never had a block, and Misdirected for one that another process, which is
// named, compacts.
func (c *Compactor) Run(ctx context.Context, tenantID string, wait bool) (TenantStatus, error) {
	if err := tenant.ValidateID(tenantID); err != nil {
		return TenantStatus{}, errkind.Wrap(errkind.Invalid, err)
	}
	if owner, here := c.cluster.Owner(tenantID); !here {
		return TenantStatus{}, errkind.New(errkind.Misdirected, "tenant %s is looked after by %s: ask there", tenantID, owner)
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
	t.dontWait = true
	c.mu.Unlock()
	c.scan(ctx, t)
	for wait && ctx.Err() == nil {
		c.mu.Lock()
		small, _ := t.next(c.now(), rangePool)
		other, _ := t.next(c.now(), otherPool)
		wait = small != nil || other != nil || len(t.running) > 0
		jobsChanged := c.jobsChanged
		c.mu.Unlock()
		if wait {
			_ = waitFor(ctx, jobsChanged, longestWait) // ctx is checked next
		}
	}
	if err := ctx.Err(); err != nil {
		return TenantStatus{}, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return t.status(c.now()), nil
}

// Stop ends the jobs of a tenant that is to be deleted and reports whether none runs any more: ask again when one does. A job
// that begins afterwards finds in the manifest that there is nothing to do.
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

// Config is about merging blocks in the bucket.
type Config struct {
	// Dir is where jobs keep files while they run; it is emptied at the start. BucketDir is where the bucket lies on the local
	// filesystem, empty for one elsewhere. Writer names this process in the blocks that it writes and begins with
	// manifest.CompactorWriter. MinFreeBytes of the volume of Dir, and BucketMinFreeBytes of that of BucketDir, are left to
	// others. ObjectsStay is how long at most those of a block stay that was dropped. The app sets them.
	Dir          string `yaml:"-"`
	BucketDir    string `yaml:"-"`
	Writer       string `yaml:"-"`
	MinFreeBytes int64  `yaml:"-"`

	BucketMinFreeBytes int64         `yaml:"-"`
	ObjectsStay        time.Duration `yaml:"-"`
	// ClockCheck is asked before anything is dropped or forgotten for its age. The app sets it.
	ClockCheck wallclock.Check `yaml:"-"`

	Concurrency   int           `yaml:"concurrency"`
	Interval      time.Duration `yaml:"interval"`
	MaxIndexBytes int64         `yaml:"max_index_bytes"`

	// MaxSymbolBytes is the most memory that a job takes for names and values of labels, and RewriteDelay how old the deletion of
	// series is before blocks are rewritten for its sake alone. RegisterFlags sets both; tests change them.
	MaxSymbolBytes int64         `yaml:"-"`
	RewriteDelay   time.Duration `yaml:"-"`

	Repair repair.Config `yaml:",inline"`
}

// RegisterFlags registers the flags and sets the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.IntVar(&c.Concurrency, "compactor.concurrency", 2,
		"Jobs that run at a time, 2 or more. Each takes one core and up to half a GiB of memory, and up to "+
			"2 GiB more for names and values of labels. Half of them merge ranges of two hours, the others do everything else, so that no tenant's "+
			"ranges wait for another's day.")
	duration.Var(f, &c.Interval, "compactor.interval", 5*time.Minute,
		"How often each tenant's blocks are looked through for what is to be merged, rewritten or has expired; at once after "+
			"this process changed them. 0 means never, but for POST /compactor/run: use it while a compactor of Cortex, Mimir "+
			"or Thanos works on the bucket.")
	bytesize.Var(f, &c.MaxIndexBytes, "compactor.max-index-bytes", plan.DefaultMaxIndexBytes,
		"The largest index of a block that is made, in bytes, by prediction and while it is written. Blocks that would give "+
			"a larger one are left as they are. The format ends at 64 GiB.")
	c.MaxSymbolBytes, c.RewriteDelay = merge.DefaultSymbolBytes, plan.DefaultRewriteDelay
	c.Repair.RegisterFlags(f)
}

// Validate returns all faults.
func (c *Config) Validate() error {
	errs := []error{c.Repair.Validate()}
	if c.Concurrency < 2 {
		errs = append(errs, fmt.Errorf("concurrency is %d; use 2 or more", c.Concurrency))
	}
	if c.Interval != 0 && c.Interval < time.Second {
		errs = append(errs, fmt.Errorf("interval is %v; use at least 1s, such as 5m, or 0 for never", duration.Text(c.Interval)))
	}
	if c.MaxIndexBytes < 1<<20 || c.MaxIndexBytes > 64<<30 {
		errs = append(errs, fmt.Errorf("max_index_bytes is %d; use 1048576 to 68719476736, such as %d", c.MaxIndexBytes,
			int64(plan.DefaultMaxIndexBytes)))
	}
	return errors.Join(errs...)
}

func (c *Config) mergeConfig() merge.Config {
	return merge.Config{
		Scratch: c.Dir, MaxSymbolBytes: c.MaxSymbolBytes, MaxIndexBytes: c.MaxIndexBytes, MinFreeBytes: c.MinFreeBytes,
	}
}
