package compactor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/compactor/repair"
	"github.com/duramendb/duramen/internal/errkind"
)

// repairer replaces corrupt and incomplete blocks. It counts its attempts in the tenantTable, and excludes a
// block from compaction if it cannot repair the block.
type repairer struct {
	*env

	tenants *tenantTable
	// Tests replace repair.
	repair func(ctx context.Context, m *manifest.Manifest, corrupt manifest.Block, cause error) error

	runningLossyRepairs atomic.Int64
}

func newRepairer(e *env, tenants *tenantTable) *repairer {
	r := &repairer{env: e, tenants: tenants}
	r.repair = r.repairBlock
	return r
}

// repairBlock replaces a corrupt block with a new block that holds the recoverable data, and
// reports the lost data.
//
// An errkind.Unavailable error is retryable. manifest.ErrConflict means that another process has
// already replaced or removed the block. Any other error means that the block cannot be repaired.
func (r *repairer) repairBlock(ctx context.Context, m *manifest.Manifest, corrupt manifest.Block, cause error) error {
	now := r.now()
	id, err := newBlockID(now)
	if err != nil {
		return err
	}

	if corrupt, err = r.manifests.SourcesForRepair(ctx, m, corrupt, false); err != nil {
		return err
	}
	parents, err := repair.FindParents(ctx, r.bkt, m, &corrupt, now.UnixMilli())
	if err != nil {
		return err
	}

	var reserved int64
	defer func() { r.runningLossyRepairs.Add(-reserved) }()
	allowLoss := func(ctx context.Context) error {
		reserved++
		return r.allowLoss(ctx, m.Tenant, corrupt.ULID, int(r.runningLossyRepairs.Add(1)-reserved))
	}

	cfg := repair.Config{Merge: r.mergeConfig(), CorruptBlockRetention: r.cfg.CorruptBlockRetention}
	res, err := repair.Run(ctx, cfg, r.bkt, repair.Request{
		Tenant:  m.Tenant,
		Corrupt: corrupt,
		Parents: parents,
		Writer:  r.opts.Writer,
		ULID:    id,
		Cause:   cause.Error(),
		Now:     now,

		RequireChecksum: r.opts.BucketDir == "", // No proxy can change the reads of a local directory.
		AllowLoss:       allowLoss,
	})
	if err == nil {
		err = repair.Commit(ctx, cfg, r.bkt, swapper{r.manifests, r.env}, res)
	}
	if err != nil {
		return err
	}

	report, level := res.Report, slog.LevelWarn
	if !report.Lossless {
		level = slog.LevelError
	}
	r.log.Log(ctx, level, "corrupt block replaced with its recoverable data", "tenant", m.Tenant, "block", corrupt.ULID,
		"new_block", report.NewBlock, "lossless", report.Lossless, "recovered_samples", report.Recovered.Samples,
		"restored_samples", report.Restored, "lost_samples", report.Lost.Samples, "lost_series", report.Lost.Series,
		"report", repair.ReportKey(m.Tenant, corrupt.ULID))
	return nil
}

// swapper implements repair.Manifests, through which a repaired block replaces the corrupt block in
// the tenant's manifest. Like any other job, it checks that this process still owns the tenant, and
// retries failures.
type swapper struct {
	*manifest.Owner

	env *env
}

// Swap implements repair.Manifests.
func (s swapper) Swap(ctx context.Context, tenantID string, change manifest.Change) (uint64, error) {
	return 0, s.env.swap(ctx, tenantID, change)
}

// ProblemSource reports problems with a tenant's blocks in the bucket. It is implemented by the
// reconciler, which compares each tenant's manifest with the bucket's contents.
type ProblemSource interface {
	// IncompleteBlocks returns the blocks with missing objects, each with a description. It returns
	// nil until the tenant has been checked.
	IncompleteBlocks(tenantID string) map[ulid.ULID]string
	// ForeignDeletions returns the blocks that another system is deleting, each with a description
	// of the evidence. The tenant must not be compacted while there are any.
	ForeignDeletions(tenantID string) map[ulid.ULID]string
}

const (
	// kindRepair is the kind of job that rebuilds a block whose index or chunk objects are missing
	// from the bucket. Unlike the other kinds, these jobs are created by this package, not by
	// package plan.
	kindRepair plan.Kind = "repair"

	// restoreInterval is the minimum time between two attempts to restore the missing objects of a
	// block.
	restoreInterval = time.Hour

	// maxRepairs is the maximum number of repairs of one block. A block stays in the manifest after
	// a repair if all its data turns out to be readable.
	maxRepairs = 2

	// goneTime is how long a block is excluded from compaction if it is missing from the bucket and
	// cannot be restored. The block is tried again afterwards, because the bucket listing may have
	// been stale, or an operator may have restored the block.
	goneTime = time.Hour
)

// errRepaired means that a corrupt input block was repaired, so the job must be planned again.
var errRepaired = errors.New("compaction job must be planned again because a corrupt input block was repaired")

// restoreJobs returns a repair job for each block that has files missing from the bucket, oldest
// block first. Other kinds of corruption are repaired later, when a compaction encounters them.
//
// If a block lacks only meta.json, restoreJobs recreates that file immediately, because a block
// without meta.json could appear to have been deleted by another system.
func (r *repairer) restoreJobs(
	ctx context.Context, t *tenantState, m *manifest.Manifest, excluded map[ulid.ULID]string,
) (jobs []plan.Job, failed error) {
	if r.opts.Problems == nil {
		return nil, nil
	}

	incomplete := r.opts.Problems.IncompleteBlocks(m.Tenant)
	for i := range m.Blocks {
		b := &m.Blocks[i]
		detail, ok := incomplete[b.ULID]
		if !ok || b.ExpiredFor > 0 {
			continue
		}
		id := string(kindRepair) + "-" + b.ULID.String()
		if err := r.restoreMeta(ctx, t, m, b, id); err != nil {
			failed = errors.Join(failed, err)
		} else if _, left := excluded[b.ULID]; !left {
			jobs = append(jobs, plan.Job{
				Kind: kindRepair, ID: id, Reason: detail,
				MinTime: b.MinTime, MaxTime: b.MaxTime, Level: b.Level, Blocks: []ulid.ULID{b.ULID},
			})
		}
	}
	return jobs, failed
}

// restoreMeta recreates the meta.json of a block if no other file of the block is missing. After
// recreating the file, it postpones the job that would repair the whole block.
func (r *repairer) restoreMeta(
	ctx context.Context, t *tenantState, m *manifest.Manifest, b *manifest.Block, jobID string,
) error {
	now, key := r.now(), failureKey{block: b.ULID, action: rewriteMeta}
	r.tenants.mu.Lock()
	wait := t.failures.wait(key, now)
	r.tenants.mu.Unlock()
	if wait > 0 {
		return nil
	}

	entry, err := r.manifests.SourcesForRepair(ctx, m, *b, false)
	if err != nil {
		return err
	}
	rewritten, err := repair.RewriteMeta(ctx, r.bkt, t.id, entry)
	if err != nil {
		return err
	}

	r.tenants.mu.Lock()
	defer r.tenants.mu.Unlock()
	t.failures[key] = &failure{retryAt: now.Add(restoreInterval)}
	if rewritten { // The reconciler may not have noticed yet that the file is back.
		r.log.Warn("recreated the missing meta.json of a block", "tenant", t.id, "block", b.ULID)
		t.failures[failureKey{job: jobID}] = &failure{retryAt: now.Add(restoreInterval)}
	}
	return nil
}

// restore starts the repair of a block that has files missing from the bucket. It checks that the
// block's parents (the blocks from which it was compacted) still exist. If they do, it returns a
// merge.CorruptInput error, which makes the caller rebuild the block from them. The repair is
// urgent, because parents are eventually deleted.
func (r *repairer) restore(ctx context.Context, m *manifest.Manifest, job *plan.Job) error {
	b, listed := m.Find(job.Blocks[0])
	if !listed {
		return errStale
	}
	entry, err := r.manifests.SourcesForRepair(ctx, m, *b, true)
	if err != nil {
		return err
	}
	parents, err := repair.FindParents(ctx, r.bkt, m, &entry, r.now().UnixMilli())
	if err == nil && len(parents.Inputs) == 0 && !b.IsEmptyShard() {
		err = errStale
	}
	return cmp.Or[error](err, &merge.CorruptInput{ULID: b.ULID, Offset: -1, Err: errors.New(job.Reason)})
}

// handleFailure repairs an input block if the job failed because the block is corrupt or missing.
// It returns the final error of the job.
func (r *repairer) handleFailure(ctx context.Context, t *tenantState, err error) error {
	var corrupt *merge.CorruptInput
	switch {
	case !errors.As(err, &corrupt):
		return err
	case !corrupt.Unconfirmed:
		return r.repairInput(ctx, t, corrupt.ULID, corrupt)
	case r.countAttempt(t, corrupt.ULID, confirmCorruption) < maxUnconfirmed:
		return corrupt
	}

	r.exclude(t, corrupt.ULID, confirmCorruption, exclusionTime,
		fmt.Sprintf("%v (%d times); this is a bug or a hardware fault, please report it", corrupt, maxUnconfirmed))
	return &merge.CorruptInput{ULID: corrupt.ULID, File: corrupt.File, Offset: corrupt.Offset, Err: corrupt.Err}
}

// countAttempt records one attempt of an action on a block, such as a repair, and returns the
// number of attempts so far.
func (r *repairer) countAttempt(t *tenantState, id ulid.ULID, action blockAction) int {
	r.tenants.mu.Lock()
	defer r.tenants.mu.Unlock()
	return t.failures.add(failureKey{block: id, action: action}, r.now()).count
}

// exclude keeps a block out of all compaction jobs for the duration d, so that the tenant's other
// blocks can still be compacted.
func (r *repairer) exclude(t *tenantState, id ulid.ULID, action blockAction, d time.Duration, reason string) {
	r.log.Error("block excluded from compaction", "tenant", t.id, "block", id, "retry_in", d, "reason", reason)
	r.tenants.mu.Lock()
	defer r.tenants.mu.Unlock()
	t.failures[failureKey{block: id, action: action}] = &failure{retryAt: r.now().Add(d), err: reason, excluded: true}
}

// repairInput repairs a corrupt block that made a compaction job fail. If the block cannot be
// repaired, it is excluded from compaction. The job has failed either way, so repairInput always
// returns an error to record for it. After a successful repair, that error wraps errRepaired.
func (r *repairer) repairInput(ctx context.Context, t *tenantState, id ulid.ULID, cause error) error {
	if _, here := r.cluster.Owner(t.id); !here {
		return errNotOwner
	}

	m, err := r.manifests.Refresh(ctx, t.id)
	if err != nil {
		return err
	}
	b, listed := m.Find(id)
	switch {
	case m.Deleting():
		return errTenantDeleted
	case !listed:
		return errStale // Another process has already replaced or removed the block.
	case r.countAttempt(t, id, repairBlock) > maxRepairs:
		r.exclude(t, id, repairBlock, exclusionTime,
			fmt.Sprintf("%v; the block is still corrupt after %d repairs", cause, maxRepairs))
		return cause
	}

	r.log.Error("repairing corrupt block", "tenant", t.id, "block", id, "err", cause)
	err = func() (err error) { // A panic counts as a failed repair of this block.
		defer r.recoverPanic("repair panicked", t.id, &err)
		return r.repair(ctx, m, *b, cause)
	}()
	transient := ctx.Err() != nil || errkind.Of(err) == errkind.Unavailable
	gone := errors.Is(err, repair.ErrBlockMissing)
	if err != nil && (transient || gone) { // These errors do not count toward maxRepairs.
		r.tenants.mu.Lock()
		if f := t.failures[failureKey{block: id, action: repairBlock}]; f != nil { // Run may have cleared the entry.
			f.count--
		}
		r.tenants.mu.Unlock()
	}

	switch {
	case err == nil:
		r.metrics.repairs.WithLabelValues(repairDone).Inc()
		return fmt.Errorf("%w: %w", errRepaired, cause)
	case errors.Is(err, manifest.ErrConflict), errors.Is(err, errStale), errors.Is(err, errNotOwner):
		return err
	case errors.Is(err, repair.ErrNeedsOperator):
		r.metrics.repairs.WithLabelValues(repairWithheld).Inc()
		r.exclude(t, id, withholdRepair, restoreInterval, err.Error())
		return cause
	case transient:
		r.metrics.repairs.WithLabelValues(repairFailed).Inc()
		return err
	case gone:
		r.exclude(t, id, repairBlock, goneTime,
			"the block is in the manifest but missing from the bucket, so queries over its time range fail; restore "+
				"its objects from a backup, or drop it with duramenctl repair -apply -accept-loss")
	default:
		r.exclude(t, id, repairBlock, exclusionTime, fmt.Sprintf("%v; repair failed: %v", cause, err))
	}
	r.metrics.repairs.WithLabelValues(repairImpossible).Inc()
	return cause
}
