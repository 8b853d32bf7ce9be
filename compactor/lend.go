package compactor

import (
	"context"
	"math"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/lending"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

const (
	// lendInterval is the time between two searches for an idle peer while jobs are waiting.
	lendInterval = time.Second
	// jobBytesPerSeries is the memory of a job for each series. See docs/evaluate/benchmarks.md.
	jobBytesPerSeries = 720
)

// task is the part of a job that depends only on the bucket, so that any compactor can run it.
type task struct {
	Tenant string
	Job    merge.Job
	// Rollup, if not nil, is built from Job.Inputs instead of a block.
	Rollup *manifest.Rollup
}

// taskResult holds the result of either merge.Run or merge.Rollup.
type taskResult struct {
	Merged merge.Result
	Rollup manifest.Rollup
}

// Register lets other compactors lend jobs to this ring member. The server must call the returned
// function when its shutdown begins.
func (c *Compactor) Register(r grpc.ServiceRegistrar, member string) (drain func()) {
	c.runner.borrowing.Register(r, member)
	return c.runner.borrowing.Drain
}

// peer returns the ID of the compactor that runs a lent job, or "".
func (a *jobRun) peer() string {
	if a.loan == nil {
		return ""
	}
	return a.loan.Peer.ID
}

// mayLend reports whether a job may run on a peer. The caller must hold tenantTable.mu.
//
// A failed job is retried locally, so the report of a peer never causes a repair or an exclusion. The
// rules of retention by selector have no wire format.
func (t *tenantState) mayLend(job *plan.Job, loan *lending.Loan) bool {
	f := t.failures[failureKey{job: job.ID}]
	return job.Kind != kindRepair && job.Expired == nil && (f == nil || f.count == 0) &&
		jobBytes(job) <= loan.MemoryBytes
}

// jobBytes estimates the memory of a job, without its buffers.
func jobBytes(job *plan.Job) int64 {
	series := job.EstimatedSeries
	for i := range job.Inputs {
		series = max(series, int64(job.Inputs[i].Series))
	}
	return series * jobBytesPerSeries
}

// borrowableBytes returns the largest jobBytes that a worker accepts from a peer. A job that is too large
// can then crash only its owner, and not every compactor in turn.
func (r *runner) borrowableBytes() int64 {
	switch {
	case r.opts.Pressure != nil && r.opts.Pressure() != memory.NoPressure:
		return 0
	case r.opts.MemoryBytes == 0:
		return math.MaxInt64
	}
	buffers := r.mergeConfig()
	return r.opts.MemoryBytes/int64(max(r.cfg.Concurrency, 1)) - 2*buffers.SegmentBytes - buffers.ReadBytes
}

// lendLoop starts the waiting jobs of a pool on idle peers. This process still plans each job and
// updates the manifest. The peers' workers bound the number of goroutines.
func (r *runner) lendLoop(ctx context.Context, p pool) error {
	var lent sync.WaitGroup
	defer lent.Wait()
	ended := make(chan struct{}, 1)
	tooLargeLog := rate.Sometimes{Interval: peerPause}

	for service.WaitOrWake(ctx, lendInterval, ended) == nil {
		for r.hasBacklog(p) {
			loan := r.lender.reserve(ctx, p)
			if loan == nil {
				break
			}
			a, _, _ := r.tenants.take(r.now(), p, loan)
			if a == nil {
				loan.Close()
				if r.hasBacklog(p) {
					tooLargeLog.Do(func() {
						r.log.Info("waiting jobs need more memory than an idle compactor has", "peer", loan.Peer.ID,
							"peer_bytes", loan.MemoryBytes)
					})
				}
				break
			}
			lent.Go(func() {
				r.work(ctx, a)
				loan.Close()
				select {
				case ended <- struct{}{}:
				default:
				}
			})
		}
	}
	return ctx.Err()
}

// hasBacklog reports whether all workers of a pool are busy, and a peer could start one of its jobs.
func (r *runner) hasBacklog(p pool) bool {
	if r.idleWorkers[p].Load() > 0 {
		return false
	}
	now, anyPeer := r.now(), &lending.Loan{MemoryBytes: math.MaxInt64}
	r.tenants.mu.Lock()
	defer r.tenants.mu.Unlock()
	for _, t := range r.tenants.byID {
		if job, _ := t.next(now, p, anyPeer); job != nil {
			return true
		}
	}
	return false
}

// execute runs the task of a job, on a peer if the job has a loan.
func (r *runner) execute(ctx context.Context, a *jobRun, t task) (taskResult, error) {
	if a.loan == nil {
		return r.runTask(ctx, t, a.progress)
	}
	if t.Job.Expired != nil { // The job has changed since mayLend accepted it.
		return taskResult{}, errStale
	}

	return r.lender.runOnPeer(ctx, a, t)
}

func (r *runner) runTask(ctx context.Context, t task, p *merge.Progress) (taskResult, error) {
	if t.Rollup != nil {
		rollup, err := merge.Rollup(ctx, r.mergeConfig(), r.bkt, t.Tenant, *t.Rollup, t.Job.Inputs, p)
		return taskResult{Rollup: rollup}, err
	}
	merged, err := r.merge(ctx, t.Tenant, t.Job, p)
	if err != nil {
		return taskResult{}, err
	}
	return taskResult{Merged: *merged}, nil
}

// idle waits until jobsChanged is closed or pause has passed. If a peer offers a job in the meantime, idle
// runs that job.
func (r *runner) idle(ctx context.Context, p pool, jobsChanged <-chan struct{}, pause time.Duration) {
	offers := r.borrowing.Offers(int(p))
	if r.cfg.Interval == 0 { // The operator has disabled automatic compaction on this instance.
		offers = nil
	}

	var offer *lending.Offer[task]
	r.idleWorkers[p].Add(1)
	select {
	case <-ctx.Done():
	case <-jobsChanged:
	case <-time.After(pause):
	case offer = <-offers:
	}
	r.idleWorkers[p].Add(-1)

	if offer != nil {
		offer.Serve(ctx, r.runBorrowed)
	}
}

func (r *runner) runBorrowed(ctx context.Context, t task, p *merge.Progress) (_ any, err error) {
	defer r.recoverPanic("borrowed job panicked", t.Tenant, &err)
	r.metrics.borrowedJobs.Inc()
	r.log.Info("running a job of another compactor", "tenant", t.Tenant, "inputs", len(t.Job.Inputs))
	t.Job.Writer = r.opts.Writer
	return r.runTask(ctx, t, p)
}
