package compactor

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/lending"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/memory"
	"github.com/duramendb/duramen/internal/service"
)

const (
	// lendInterval is the time between two searches for an idle peer while jobs are waiting.
	lendInterval = time.Second
	// peersPerSearch bounds the request rate if all compactors are busy.
	peersPerSearch = 4
	// peerPause is the time for which a peer gets no jobs after a failure. A peer with a full disk is
	// always idle, and would otherwise fail every waiting job once.
	peerPause = 5 * time.Minute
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
	c.borrowing.Register(r, member)
	return c.borrowing.Drain
}

// peer returns the ID of the compactor that runs a lent job, or "".
func (a *jobRun) peer() string {
	if a.loan == nil {
		return ""
	}
	return a.loan.Peer.ID
}

// mayLend reports whether a job may run on a peer. The caller must hold Compactor.mu.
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
func (c *Compactor) borrowableBytes() int64 {
	switch {
	case c.opts.Pressure != nil && c.opts.Pressure() != memory.NoPressure:
		return 0
	case c.opts.MemoryBytes == 0:
		return math.MaxInt64
	}
	buffers := c.mergeConfig()
	return c.opts.MemoryBytes/int64(max(c.cfg.Concurrency, 1)) - 2*buffers.SegmentBytes - buffers.ReadBytes
}

// lendLoop starts the waiting jobs of a pool on idle peers. This process still plans each job and
// updates the manifest. The peers' workers bound the number of goroutines.
func (c *Compactor) lendLoop(ctx context.Context, p pool) error {
	var lent sync.WaitGroup
	defer lent.Wait()
	ended := make(chan struct{}, 1)
	tooLargeLog := rate.Sometimes{Interval: peerPause}

	for service.WaitOrWake(ctx, lendInterval, ended) == nil {
		for c.hasBacklog(p) {
			loan := c.reserve(ctx, p)
			if loan == nil {
				break
			}
			a, _, _ := c.take(p, loan)
			if a == nil {
				loan.Close()
				if c.hasBacklog(p) {
					tooLargeLog.Do(func() {
						c.log.Info("waiting jobs need more memory than an idle compactor has", "peer", loan.Peer.ID,
							"peer_bytes", loan.MemoryBytes)
					})
				}
				break
			}
			lent.Go(func() {
				c.work(ctx, a)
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
func (c *Compactor) hasBacklog(p pool) bool {
	if c.idleWorkers[p].Load() > 0 {
		return false
	}
	now, anyPeer := c.now(), &lending.Loan{MemoryBytes: math.MaxInt64}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, t := range c.tenants {
		if job, _ := t.next(now, p, anyPeer); job != nil {
			return true
		}
	}
	return false
}

// reserve returns an idle worker of a random peer, or nil.
func (c *Compactor) reserve(ctx context.Context, p pool) *lending.Loan {
	peers := slices.DeleteFunc(c.opts.Peers(), func(peer lending.Peer) bool {
		return c.opts.Conns.Failing(peer.Address)
	})
	c.mu.Lock()
	maps.DeleteFunc(c.peerFailedAt, func(_ string, at time.Time) bool { return time.Since(at) > peerPause })
	peers = slices.DeleteFunc(peers, func(peer lending.Peer) bool { return !c.peerFailedAt[peer.ID].IsZero() })
	c.mu.Unlock()

	for _, i := range rand.Perm(len(peers))[:min(len(peers), peersPerSearch)] {
		loan, err := lending.Reserve(ctx, c.opts.Conns, peers[i], int(p))
		if err == nil {
			return loan
		}
		if !errors.Is(err, lending.ErrBusy) && ctx.Err() == nil {
			c.pausePeer(peers[i], err)
		}
	}
	return nil
}

func (c *Compactor) pausePeer(peer lending.Peer, err error) {
	c.metrics.lentJobs.WithLabelValues(loanFailed).Inc()
	c.metrics.lendingFailedAt.SetToCurrentTime()
	c.log.Warn("lending a job to another compactor failed", "peer", peer.ID, "pause", peerPause, "err", err)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.peerFailedAt[peer.ID] = time.Now()
}

// execute runs the task of a job, on a peer if the job has a loan.
func (c *Compactor) execute(ctx context.Context, a *jobRun, t task) (r taskResult, err error) {
	if a.loan == nil {
		return c.runTask(ctx, t, a.progress)
	}
	if t.Job.Expired != nil { // The job has changed since mayLend accepted it.
		return r, errStale
	}

	if err = a.loan.Run(ctx, t, &r, a.progress); err == nil && t.Rollup == nil {
		err = c.verifyOutputs(ctx, t.Tenant, r.Merged.Blocks())
	} else if err == nil {
		err = c.verifyRollup(ctx, t, &r.Rollup)
	}
	if err == nil {
		c.metrics.lentJobs.WithLabelValues(loanDone).Inc()
		return r, nil
	}
	if ctx.Err() == nil || errors.Is(context.Cause(ctx), errStalled) {
		c.pausePeer(a.loan.Peer, err)
	}
	return r, errkind.New(errkind.Unavailable, "run job on compactor %s: %w", a.loan.Peer.ID, err)
}

// verifyOutputs checks that the blocks of a peer are complete in the bucket of this process. A peer that
// writes to a copy of the bucket must not cause the deletion of the inputs.
func (c *Compactor) verifyOutputs(ctx context.Context, tenantID string, outputs []manifest.Block) error {
	for i := range outputs {
		if err := block.Verify(ctx, c.bkt, tenantID, outputs[i].ULID); err != nil {
			return err
		}
	}
	return nil
}

// verifyRollup checks that a peer has built the requested rollup, and that the rollup is complete in the bucket
// of this process.
func (c *Compactor) verifyRollup(ctx context.Context, t task, got *manifest.Rollup) error {
	want := t.Rollup
	sameWeek := got.MinTime == want.MinTime && got.Interval == want.Interval && got.Shard == want.Shard
	sameInputs := len(got.Blocks) == len(t.Job.Inputs) &&
		!slices.ContainsFunc(t.Job.Inputs, func(b manifest.Block) bool { return !slices.Contains(got.Blocks, b.ULID) })
	if got.ULID != want.ULID || !sameWeek || !sameInputs {
		return fmt.Errorf("rollup %s does not match the job", got.ULID)
	}
	files, err := blockcheck.RollupInBucket(c.bkt, t.Tenant, got.ULID).List(ctx)
	if err != nil {
		return fmt.Errorf("list rollup %s: %w", got.ULID, err)
	}
	return blockcheck.CheckRollupSizes(files, got)
}

func (c *Compactor) runTask(ctx context.Context, t task, p *merge.Progress) (r taskResult, err error) {
	if t.Rollup != nil {
		r.Rollup, err = merge.Rollup(ctx, c.mergeConfig(), c.bkt, t.Tenant, *t.Rollup, t.Job.Inputs, p)
		return r, err
	}
	merged, err := c.merge(ctx, t.Tenant, t.Job, p)
	if err != nil {
		return r, err
	}
	return taskResult{Merged: *merged}, nil
}

// idle waits like waitFor. If a peer offers a job in the meantime, idle runs that job.
func (c *Compactor) idle(ctx context.Context, p pool, jobsChanged <-chan struct{}, pause time.Duration) {
	offers := c.borrowing.Offers(int(p))
	if c.cfg.Interval == 0 { // The operator has disabled automatic compaction on this instance.
		offers = nil
	}

	var offer *lending.Offer[task]
	c.idleWorkers[p].Add(1)
	select {
	case <-ctx.Done():
	case <-jobsChanged:
	case <-time.After(pause):
	case offer = <-offers:
	}
	c.idleWorkers[p].Add(-1)

	if offer != nil {
		offer.Serve(ctx, c.runBorrowed)
	}
}

func (c *Compactor) runBorrowed(ctx context.Context, t task, p *merge.Progress) (_ any, err error) {
	defer c.recoverPanic("borrowed job panicked", t.Tenant, &err)
	c.metrics.borrowedJobs.Inc()
	c.log.Info("running a job of another compactor", "tenant", t.Tenant, "inputs", len(t.Job.Inputs))
	t.Job.Writer = c.opts.Writer
	return c.runTask(ctx, t, p)
}
