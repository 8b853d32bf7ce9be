// Package compactor maintains the blocks of each tenant in the bucket. It merges blocks, enforces
// retention, erases deleted samples, and repairs corrupt blocks. New blocks are verified first, and
// then take effect through one atomic update of the tenant's manifest (its list of blocks). A
// failure affects only one job of one tenant and is shown in that tenant's status.
// The compactor also builds the weekly rollups of the blocks.
//
// New creates a Compactor, and Compactor.Service runs it. A Compactor has three parts, which
// communicate through a tenantTable:
//   - The scanner enforces retention, and plans the jobs of each tenant with package plan.
//   - The runner executes the jobs with package merge, or lends them with package lending.
//   - The repairer replaces corrupt and incomplete blocks with package repair.
package compactor

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant"
)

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
	*env

	tenants  *tenantTable
	scanner  *scanner
	runner   *runner
	repairer *repairer
}

// New returns a compactor that is not yet running. The "manifests" argument manages each tenant's
// list of blocks and notifies the compactor when a list changes. All components of this process
// must share that manifest.Owner, so that the compactor is notified of their changes.
func New(
	cfg Config, opts Options, bkt bucket.Bucket, manifests *manifest.Owner, limits tenant.LimitsSource, cluster Cluster,
	now func() time.Time, log *slog.Logger, reg prometheus.Registerer,
) (*Compactor, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	e := &env{
		cfg: cfg, opts: opts,
		bkt: bkt, manifests: manifests, limits: limits, cluster: cluster, now: now, log: log, metrics: newMetrics(reg),
	}
	c := &Compactor{env: e, tenants: newTenantTable()}
	c.repairer = newRepairer(e, c.tenants)
	c.scanner = newScanner(e, c.tenants, c.repairer)
	c.runner = newRunner(e, c.tenants, c.scanner, c.repairer)
	c.registerGauges(reg)
	manifests.OnChange(c.scanner.noteChange)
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
	g.Go(func() error { return c.scanner.scanLoop(ctx) })
	for i := range c.cfg.Concurrency {
		g.Go(func() error { return c.runner.workLoop(ctx, pool(i%2)) })
	}
	if c.opts.Peers != nil {
		for p := range poolCount {
			g.Go(func() error { return c.runner.lendLoop(ctx, p) })
		}
	}
	return g.Wait()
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

	c.tenants.mu.Lock()
	t := c.tenants.track(tenantID)
	clear(t.failures)
	t.runRequested = true
	c.tenants.mu.Unlock()
	c.scanner.scan(ctx, t)

	for wait && ctx.Err() == nil {
		c.tenants.mu.Lock()
		rangeJob, _ := t.next(c.now(), rangePool, nil)
		otherJob, _ := t.next(c.now(), otherPool, nil)
		wait = rangeJob != nil || otherJob != nil || len(t.running) > 0
		jobsChanged := c.tenants.jobsChanged
		c.tenants.mu.Unlock()
		if wait {
			_ = service.WaitOrWake(ctx, longestWait, jobsChanged) // ctx is checked next
		}
	}
	if err := ctx.Err(); err != nil {
		return TenantStatus{}, err
	}

	c.tenants.mu.Lock()
	defer c.tenants.mu.Unlock()
	return t.status(c.now()), nil
}

// Stop cancels the running compaction jobs of a tenant that is being deleted, and reports whether
// all of them have ended. If it returns false, the caller must call it again later. Jobs that start
// afterwards detect that the tenant is marked for deletion and do nothing.
func (c *Compactor) Stop(tenantID string) (stopped bool) {
	c.tenants.mu.Lock()
	defer c.tenants.mu.Unlock()
	t := c.tenants.byID[tenantID]
	if t == nil {
		return true
	}
	t.stopJobs()
	return len(t.running) == 0
}
