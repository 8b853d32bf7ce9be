package compactor

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
)

// pool is a group of workers and the jobs that they take. Queries pay for each two-hour range that is not merged, of every
// tenant, while a day that is merged hours later costs nobody much; and a day of a large tenant takes hours. So neither waits for
// the other. Each sample is written once by either pool, so that they have half of the workers each.
type pool int

const (
	rangePool pool = iota // merges within a two-hour range
	otherPool             // days, rewrites and repairs
)

// rangeLength is what a job of rangePool covers at most.
const rangeLength = 2 * time.Hour

func poolOf(j *plan.Job) pool {
	if j.Kind != plan.KindRewrite && j.Kind != kindRepair && j.MaxTime-j.MinTime <= rangeLength.Milliseconds() {
		return rangePool
	}
	return otherPool
}

var (
	errNotOwner = errors.New("another process looks after the tenant now")
	// errStale says that the job is not to be done any more.
	errStale         = errors.New("the newest manifest asks for other work")
	errTenantDeleted = fmt.Errorf("%w: the tenant is to be deleted", errStale)
	errStalled       = errkind.New(errkind.Unavailable, "no progress for a long time")
)

type jobRun struct {
	tenant   *tenantState
	job      plan.Job
	began    time.Time
	progress *merge.Progress
	stop     context.CancelCauseFunc // nil until the job has begun; guarded by Compactor.mu
}

// workLoop runs one job of the pool after the other, by turns of the tenants.
func (c *Compactor) workLoop(ctx context.Context, p pool) error {
	for ctx.Err() == nil {
		if a, jobsChanged, pause := c.take(p); a != nil {
			c.work(ctx, a)
		} else if err := waitFor(ctx, jobsChanged, pause); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// longestWait is how long a worker without work sleeps at most. It is woken for everything; this is for clocks that jump.
const longestWait = 10 * time.Minute

// waitFor returns after d, or when there is something in the channel. The error is that of ctx.
func waitFor(ctx context.Context, wakeup <-chan struct{}, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-wakeup:
	case <-t.C:
	}
	return nil
}

// take returns the next job of a pool: of the tenant that has waited longest for a worker, in the order of its plan. Without a
// job it returns what is closed when there may be one, and the time until the next retry.
func (c *Compactor) take(p pool) (_ *jobRun, jobsChanged <-chan struct{}, pause time.Duration) {
	now := c.now()
	pause = longestWait
	c.mu.Lock()
	defer c.mu.Unlock()
	var best *tenantState
	var job *plan.Job
	for _, t := range c.tenants {
		next, wait := t.next(now, p)
		if wait > 0 {
			pause = min(pause, wait)
		}
		if next != nil && (best == nil || t.served < best.served || t.served == best.served && next.MinTime < job.MinTime) {
			best, job = t, next
		}
	}
	if best == nil {
		return nil, c.jobsChanged, pause
	}
	c.jobsBegun++
	best.served = c.jobsBegun
	a := &jobRun{tenant: best, job: *job, began: now, progress: &merge.Progress{}}
	best.running[job.ID] = a
	return a, nil, 0
}

// next returns the first job of a pool that may run now, or after what time one may. The caller holds Compactor.mu.
func (t *tenantState) next(now time.Time, p pool) (_ *plan.Job, wait time.Duration) {
	busy := func(job *plan.Job) bool {
		for _, a := range t.running {
			if slices.ContainsFunc(job.Blocks, func(id ulid.ULID) bool { return slices.Contains(a.job.Blocks, id) }) {
				return true
			}
		}
		return false
	}
	for i := range t.jobs {
		job := &t.jobs[i]
		if poolOf(job) != p || busy(job) {
			continue
		}
		left := t.failures.wait(failureKey{job: job.ID}, now)
		if left == 0 {
			return job, 0
		}
		if wait == 0 || left < wait {
			wait = left
		}
	}
	return nil, wait
}

// notifyWorkers wakes all who wait for jobs. The caller holds c.mu.
func (c *Compactor) notifyWorkers() {
	close(c.jobsChanged)
	c.jobsChanged = make(chan struct{})
}

// stopJobs ends the jobs of a tenant that is to be deleted. The caller holds Compactor.mu.
func (t *tenantState) stopJobs() {
	for _, a := range t.running {
		if a.stop != nil {
			a.stop(errTenantDeleted)
		}
	}
}

// work runs a job, records how it ended, and plans the tenant again.
func (c *Compactor) work(ctx context.Context, a *jobRun) {
	c.finish(ctx, a, c.runJob(ctx, a))
	c.scan(ctx, a.tenant)
	c.mu.Lock()
	delete(a.tenant.running, a.job.ID)
	c.notifyWorkers()
	c.mu.Unlock()
}

// runJob does a job and repairs an input that turns out to be damaged. It ends early when the tenant is to be deleted.
func (c *Compactor) runJob(ctx context.Context, a *jobRun) (err error) {
	defer c.recovered("job panicked", a.tenant.id, &err)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	c.mu.Lock()
	a.stop = cancel
	c.mu.Unlock()
	err = c.mergeWatched(ctx, cancel, a)
	if err != nil && ctx.Err() == nil {
		err = c.handleFailure(ctx, a.tenant, err)
	}
	if cause := context.Cause(ctx); err != nil && (errors.Is(cause, errStalled) || errors.Is(cause, errTenantDeleted)) {
		return cause
	}
	return err
}

// recovered makes an error of a panic, with the stack in the log. It has to be deferred itself.
func (c *Compactor) recovered(what, tenantID string, err *error) {
	if p := recover(); p != nil {
		c.log.Error("panic while compacting", "what", what, "tenant", tenantID, "panic", p, "stack", string(debug.Stack()))
		*err = fmt.Errorf("panic: %v", p)
	}
}

const (
	// stallTime without any progress ends a job, which is retried later: requests have timeouts of their own, and nothing that
	// a job does takes minutes without a byte.
	stallTime  = 20 * time.Minute
	stallCheck = time.Minute

	// indexStallTime is the same while the index is closed: postings are made of all series on the local disk, which shows
	// no progress, and takes hours for the largest.
	indexStallTime = 6 * time.Hour
)

func stallTimeout(at merge.Snapshot) time.Duration {
	if at.Phase == merge.PhaseIndex {
		return indexStallTime
	}
	return stallTime
}

// mergeWatched merges, and cancels the job with errStalled when it makes no progress.
func (c *Compactor) mergeWatched(ctx context.Context, cancel context.CancelCauseFunc, a *jobRun) error {
	watching, ended := context.WithCancel(ctx)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		last, still := a.progress.Snapshot(), time.Duration(0)
		for waitFor(watching, nil, stallCheck) == nil {
			next := a.progress.Snapshot()
			if still += stallCheck; next != last {
				last, still = next, 0
			}
			if still >= stallTimeout(next) {
				cancel(errStalled)
			}
		}
	}()
	defer func() {
		ended()
		<-watched
	}()
	return c.doJob(ctx, a)
}

// doJob plans the job again on the newest manifest, merges, and swaps the output in. Nothing is changed before the swap.
func (c *Compactor) doJob(ctx context.Context, a *jobRun) error {
	id := a.tenant.id
	if _, here := c.cluster.Owner(id); !here {
		return errNotOwner
	}
	limits := c.planLimits(a.tenant)
	m, err := c.manifests.Refresh(ctx, id)
	if err != nil {
		return err
	}
	if a.job.Kind == kindRepair {
		return c.restore(ctx, m, &a.job)
	}
	p := c.plan(m, c.now(), limits)
	i := slices.IndexFunc(p.Jobs, func(j plan.Job) bool { return j.ID == a.job.ID })
	if i < 0 {
		return errStale
	}
	job := &p.Jobs[i]
	output, err := newOutput(c.now())
	if err != nil {
		return err
	}
	res, err := c.merge(ctx, id, merge.Job{
		ULID: output, Writer: c.cfg.Writer, Level: job.Level, Labels: job.Labels, Shard: job.Shard, Inputs: job.Inputs,
		Deletions: job.Deletions, DeletedThrough: job.DeletedThrough,
	}, a.progress)
	if err != nil {
		return err
	}
	change := manifest.Change{NothingErased: res.Deleted == 0 && !res.Empty}
	for _, d := range job.Deletions {
		change.Applied = append(change.Applied, d.ID)
	}
	if res.Empty {
		change.Drop = a.job.Blocks
	} else {
		change.Add, change.Replace = []manifest.Block{res.Block}, a.job.Blocks
	}
	if err := c.swap(ctx, id, change); err != nil {
		return err
	}
	c.metrics.count(res)
	c.log.Info("blocks compacted", "tenant", id, "kind", a.job.Kind, "block", res.Block.ULID, "inputs", len(a.job.Blocks),
		"min_time", time.UnixMilli(a.job.MinTime).UTC(), "max_time", time.UnixMilli(a.job.MaxTime).UTC(),
		"samples", res.OutputSamples, "duplicates", res.Duplicates, "deleted", res.Deleted, "bytes", res.Block.SizeBytes,
		"duration", c.now().Sub(a.began))
	return nil
}

func newOutput(now time.Time) (ulid.ULID, error) {
	id, err := ulid.New(ulid.Timestamp(now), ulid.DefaultEntropy())
	if err != nil {
		return id, fmt.Errorf("draw ULID of the output: %w", err)
	}
	return id, nil
}

func (c *Compactor) mergeBlocks(ctx context.Context, tenantID string, job merge.Job, p *merge.Progress) (*merge.Result, error) {
	return merge.Run(ctx, c.cfg.mergeConfig(), c.bkt, tenantID, job, p)
}

const (
	// swapAttempts is how often a swap is repeated that may or may not have happened: the output cost far more than a try.
	swapAttempts = 6
	swapBackoff  = time.Second

	// sweptAfter is the age from which on an output may have been deleted as an orphan, with a margin.
	sweptAfter = 12 * time.Hour
)

// swap changes the manifest, as long as this process owns the tenant. A swap that has happened already succeeds again.
func (c *Compactor) swap(ctx context.Context, tenantID string, change manifest.Change) error {
	for try := 0; ; try++ {
		if _, here := c.cluster.Owner(tenantID); !here {
			return errNotOwner
		}
		err := c.checkOutputs(ctx, tenantID, change.Add)
		if err == nil {
			_, err = c.manifests.Swap(ctx, tenantID, change)
		}
		if err == nil || errkind.Of(err) != errkind.Unavailable || try+1 == swapAttempts {
			return err
		}
		if service.Wait(ctx, swapBackoff<<try) != nil {
			return err
		}
	}
}

// checkOutputs makes sure that old outputs are still there: a machine may stand still for a day before the swap.
func (c *Compactor) checkOutputs(ctx context.Context, tenantID string, outputs []manifest.Block) error {
	for i := range outputs {
		id := outputs[i].ULID
		if c.now().Sub(ulid.Time(id.Time())) < sweptAfter {
			continue
		}
		_, err := c.bkt.Stat(ctx, block.Key(tenantID, id, block.MetaName))
		if errors.Is(err, bucket.ErrNotFound) {
			return fmt.Errorf("%w: output %s was swept as an orphan", errStale, id)
		}
		if err != nil {
			return errkind.Wrap(errkind.Unavailable, err)
		}
	}
	return nil
}
