package compactor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/lending"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/service"
)

// pool identifies one of the two groups of compaction workers. One pool merges the blocks within
// two-hour ranges, which is urgent because unmerged blocks slow down queries. The other pool runs
// all remaining jobs, such as merging a whole day, which can take hours. The split keeps either
// kind of job from delaying the other. Both pools write about the same amount of data, so each gets
// half of the workers.
type pool int

const (
	rangePool pool = iota // merges within a two-hour range
	otherPool             // days, rewrites, repairs and rollups
	poolCount
)

// rangeLength is the time span of a block that an ingester uploads. Compaction jobs that span at
// most this duration run in a separate worker pool, rangePool.
const rangeLength = 2 * time.Hour

func poolOf(j *plan.Job) pool {
	if j.Kind != plan.KindRewrite && j.Kind != kindRepair && j.MaxTime-j.MinTime <= rangeLength.Milliseconds() {
		return rangePool
	}
	return otherPool
}

var (
	errNotOwner = errors.New("another compactor is now responsible for the tenant")
	// errStale means that the job is no longer needed.
	errStale         = errors.New("compaction job is no longer needed because the tenant's blocks have changed")
	errTenantDeleted = fmt.Errorf("%w: the tenant is marked for deletion", errStale)
	errStalled       = errkind.New(errkind.Unavailable, "compaction job stalled: no progress within the timeout")
)

// jobRun is a job that a worker is currently running.
type jobRun struct {
	tenant   *tenantState
	job      plan.Job
	began    time.Time
	progress *merge.Progress
	loan     *lending.Loan           // nil unless a peer runs the job
	stop     context.CancelCauseFunc // nil until the job has begun; guarded by tenantTable.mu
}

// runner executes the jobs in the tenantTable, with local workers or with the idle workers of other compactors.
type runner struct {
	*env

	tenants  *tenantTable
	scanner  *scanner
	repairer *repairer
	lender   *lender
	// Tests replace merge.
	merge func(ctx context.Context, tenantID string, job merge.Job, progress *merge.Progress) (*merge.Result, error)

	borrowing   *lending.Server[task]
	idleWorkers [poolCount]atomic.Int64
}

func newRunner(e *env, tenants *tenantTable, s *scanner, rep *repairer) *runner {
	r := &runner{
		env: e, tenants: tenants, scanner: s, repairer: rep, lender: &lender{env: e, failedAt: map[string]time.Time{}},
	}
	r.merge, r.borrowing = r.mergeBlocks, lending.NewServer[task](int(poolCount), r.borrowableBytes)
	return r
}

// workLoop is the main loop of one compaction worker in the worker pool p. It runs one job at a
// time, alternating between tenants, until ctx is done.
func (r *runner) workLoop(ctx context.Context, p pool) error {
	for ctx.Err() == nil {
		if a, jobsChanged, pause := r.tenants.take(r.now(), p, nil); a != nil {
			r.work(ctx, a)
		} else {
			r.idle(ctx, p, jobsChanged, pause)
		}
	}
	return ctx.Err()
}

// work runs a compaction job and records its outcome. It then plans the tenant's jobs again,
// because the job may have changed the tenant's blocks.
func (r *runner) work(ctx context.Context, a *jobRun) {
	r.finish(ctx, a, r.runJob(ctx, a))
	r.scanner.scan(ctx, a.tenant)
	r.tenants.mu.Lock()
	delete(a.tenant.running, a.job.ID)
	r.tenants.notifyWorkers()
	r.tenants.mu.Unlock()
}

// runJob runs a compaction job. If an input block turns out to be corrupt, runJob repairs that
// block. The job is canceled if it stalls or becomes obsolete.
func (r *runner) runJob(ctx context.Context, a *jobRun) (err error) {
	defer r.recoverPanic("job panicked", a.tenant.id, &err)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	r.tenants.mu.Lock()
	a.stop = cancel
	r.tenants.mu.Unlock()

	err = r.mergeWatched(ctx, cancel, a)
	// A repair can lose samples, so an optional job must not cause one.
	if err != nil && ctx.Err() == nil && !a.job.Optional() {
		err = r.repairer.handleFailure(ctx, a.tenant, err)
	}
	if cause := context.Cause(ctx); err != nil && (errors.Is(cause, errStalled) || errors.Is(cause, errStale)) {
		return cause
	}
	return err
}

const (
	// stallTime is how long a job may make no progress before it is canceled and retried later.
	// Requests have their own timeouts, and no step of a healthy job goes for minutes without
	// transferring data.
	stallTime  = 20 * time.Minute
	stallCheck = time.Minute

	// indexStallTime replaces stallTime while the index is being finished. Building the postings on
	// the local disk reports no progress and takes hours for the largest blocks.
	indexStallTime = 6 * time.Hour
)

func stallTimeout(at merge.Snapshot) time.Duration {
	if at.Phase == merge.PhaseIndex {
		return indexStallTime
	}
	return stallTime
}

// mergeWatched runs a compaction job. If the job stops making progress, it is canceled with
// errStalled as the cause.
func (r *runner) mergeWatched(ctx context.Context, cancel context.CancelCauseFunc, a *jobRun) error {
	watching, ended := context.WithCancel(ctx)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		last, still := a.progress.Snapshot(), time.Duration(0)
		for service.Wait(watching, stallCheck) == nil {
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
	return r.doJob(ctx, a)
}

// doJob runs one compaction job, unless the job has become obsolete. It merges the input blocks into a
// new block, which then replaces them in the tenant's manifest. Queries see no change before that
// replacement.
func (r *runner) doJob(ctx context.Context, a *jobRun) error {
	id := a.tenant.id
	if _, here := r.cluster.Owner(id); !here {
		return errNotOwner
	}

	limits := r.scanner.planLimits(a.tenant)
	m, err := r.manifests.Refresh(ctx, id)
	if err != nil {
		return err
	}
	if a.job.Kind == kindRepair {
		return r.repairer.restore(ctx, m, &a.job)
	}

	p := r.scanner.plan(m, r.now(), limits)
	i := slices.IndexFunc(p.Jobs, func(j plan.Job) bool { return j.ID == a.job.ID })
	if i < 0 {
		return errStale
	}
	job := &p.Jobs[i]
	if job.Kind == plan.KindRollup {
		return r.buildRollup(ctx, a, job, limits.RollupInterval)
	}

	if done, err := r.markIfUnaffected(ctx, a, job); done || err != nil {
		return err
	}
	if err := r.requireBucketSpace(job); err != nil {
		return err
	}
	if err := r.loadSources(ctx, m, job); err != nil {
		return err
	}

	output, err := newBlockID(r.now())
	if err != nil {
		return err
	}
	result, err := r.execute(ctx, a, task{Tenant: id, Job: merge.Job{
		ULID: output, Writer: r.opts.Writer, Level: job.Level, Labels: job.Labels, Shard: job.Shard, Inputs: job.Inputs,
		Deletions: job.Deletions, DeletedThrough: job.DeletedThrough, Expired: job.Expired, SplitInto: job.SplitInto,
		Format: job.Format,
	}})
	if err != nil {
		return err
	}

	res := &result.Merged
	change := manifest.Change{NothingErased: res.Deleted == 0 && !res.Empty}
	for _, d := range job.Deletions {
		change.Applied = append(change.Applied, d.ID)
	}
	if res.Empty {
		change.Drop = a.job.Blocks
	} else {
		change.Add, change.Replace = res.Blocks(), a.job.Blocks
		change.SameSamples = job.FormatOnly && res.OutputSamples == res.InputSamples
	}
	if job.Expired != nil {
		err = r.swapExpired(ctx, a.tenant, m, job, change)
	} else {
		err = r.swap(ctx, id, change)
	}
	if err != nil {
		r.discardRejected(ctx, id, change, err)
		return err
	}

	r.metrics.count(res)
	first, size := ulid.ULID{}, int64(0)
	for _, b := range change.Add {
		first = cmp.Or(first, b.ULID)
		size += b.SizeBytes
	}
	r.log.Info("blocks compacted", "tenant", id, "kind", a.job.Kind, "block", first, "outputs", len(change.Add),
		"inputs", len(a.job.Blocks), "min_time", time.UnixMilli(a.job.MinTime).UTC(),
		"max_time", time.UnixMilli(a.job.MaxTime).UTC(), "samples", res.OutputSamples, "duplicates", res.Duplicates,
		"deleted", res.Deleted, "bytes", size, "packed", res.Packed(), "duration", r.now().Sub(a.began))
	return nil
}

// requireBucketSpace returns an error if a change of format would fill a filesystem bucket. Other tenants need
// the space: below BucketMinFreeBytes, their expired blocks lose the grace period, and then writes fail.
func (r *runner) requireBucketSpace(job *plan.Job) error {
	var need int64
	switch {
	case job.Format == manifest.FormatPlain:
		for i := range job.Inputs {
			need += job.Inputs[i].UnpackedBytes
		}
	case job.FormatOnly:
		need = job.InputBytes // The input stays until the deletion delay has passed.
	}
	if need == 0 || r.opts.BucketDir == "" {
		return nil
	}
	return fsutil.RequireSpace(r.opts.BucketDir, need, r.opts.BucketMinFreeBytes+r.opts.BucketMinFreeBytes/4)
}

func newBlockID(now time.Time) (ulid.ULID, error) {
	id, err := ulid.New(ulid.Timestamp(now), ulid.DefaultEntropy())
	if err != nil {
		return id, fmt.Errorf("generate ULID for the output block: %w", err)
	}
	return id, nil
}

func (r *runner) mergeBlocks(
	ctx context.Context, tenantID string, job merge.Job, p *merge.Progress,
) (*merge.Result, error) {
	return merge.Run(ctx, r.mergeConfig(), r.bkt, tenantID, job, p)
}
