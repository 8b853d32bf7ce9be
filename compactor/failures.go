package compactor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/internal/errkind"
)

// failures tracks a tenant's failed compaction jobs and failed operations on single blocks. For
// each, it records the number of failures and when to retry. It is guarded by tenantTable.mu.
type failures map[failureKey]*failure

// failureKey identifies an operation whose failures are tracked for retries. The operation is
// either a compaction job or an action on one block, such as a repair.
type failureKey struct {
	job    string
	block  ulid.ULID
	action blockAction
}

// blockAction identifies an operation on a single block. The compactor counts failures per block
// and operation to schedule retries.
type blockAction int

const (
	repairBlock       blockAction = iota // repair a corrupt block
	confirmCorruption                    // confirm corruption that a merge has encountered
	rewriteMeta                          // recreate a missing meta.json
	withholdRepair                       // wait for an operator, or for the end of faulty reads
)

// failure records how often a compaction job or an action on a block has failed, the last error,
// and when to retry. The record is removed a day after retryAt.
type failure struct {
	count   int
	retryAt time.Time
	err     string
	// excluded keeps the block or job out of plans until retryAt. err holds the reason.
	excluded bool
}

// wait returns how long to wait before retrying the failed operation identified by k, or 0 if it
// may run now.
func (f failures) wait(k failureKey, now time.Time) time.Duration {
	if known := f[k]; known != nil {
		return max(0, known.retryAt.Sub(now))
	}
	return 0
}

// add increments the failure count for the key k and returns the updated record. By default, the
// failed operation may be retried immediately. To delay the retry, the caller must set the record's
// retryAt field.
func (f failures) add(k failureKey, now time.Time) *failure {
	if f[k] == nil {
		f[k] = &failure{}
	}
	f[k].count++
	f[k].retryAt, f[k].excluded = now, false
	return f[k]
}

const (
	// The retry delay of a failed job starts at firstRetry and doubles up to lastRetry. faultRetry
	// is the delay if a retry is unlikely to help.
	firstRetry = 15 * time.Second
	lastRetry  = 10 * time.Minute
	faultRetry = time.Hour

	// maxFaults is how often a compaction job may fail because of a bug or a hardware fault
	// (outcomeFault). After that, the job is no longer planned until exclusionTime has passed.
	maxFaults = 3

	// maxConflicts is how many times in a row a job's manifest update must conflict with another
	// writer before the job is reported as failing. Occasional conflicts are harmless.
	maxConflicts = 3

	// maxUnconfirmed is how often a merge may report a block as corrupt although a second read
	// finds the block intact. After that many reports, a transfer error is no longer a plausible
	// cause, and the block is excluded from compaction.
	maxUnconfirmed = 5

	// exclusionTime is how long a permanently failing block or job is excluded from plans, unless
	// an operator requests a run.
	exclusionTime = 24 * time.Hour

	// tooLargeTime is how long a job is excluded if its output was too large. Only different inputs
	// or a higher limit can change that result.
	tooLargeTime = 30 * 24 * time.Hour
)

// outcome is the result of a job, used as the outcome label of duramen_compactor_jobs_total.
type outcome string

const (
	outcomeDone  outcome = "done"
	outcomeStale outcome = "stale" // the job was no longer needed
	outcomeMoved outcome = "moved" // another process now owns the tenant
	// outcomeConflict means that the manifest changed during the job, so the output was discarded.
	outcomeConflict    outcome = "conflict"
	outcomeUnavailable outcome = "unavailable" // the bucket or the disk failed
	outcomeRepaired    outcome = "repaired"    // a corrupt input was replaced with its recoverable data
	outcomeCorrupt     outcome = "corrupt"     // a corrupt or missing input could not be repaired
	outcomeTooLarge    outcome = "too_large"   // the output would have exceeded a size limit
	// outcomeFault means that the output did not match the inputs or the job panicked. It indicates
	// a bug or a hardware fault.
	outcomeFault   outcome = "fault"
	outcomeStopped outcome = "stopped" // the process is shutting down
	// outcomeUnsupported means that the blocks of a week are intact, but cannot have a rollup.
	outcomeUnsupported outcome = "unsupported"
)

var outcomes = []outcome{
	outcomeDone, outcomeStale, outcomeMoved, outcomeConflict, outcomeUnavailable, outcomeRepaired, outcomeCorrupt,
	outcomeTooLarge, outcomeFault, outcomeStopped, outcomeUnsupported,
}

func classify(ctx context.Context, err error) outcome {
	var corrupt *merge.CorruptInput
	var large *merge.TooLarge
	switch {
	case err == nil:
		return outcomeDone
	case errors.Is(err, errStale):
		return outcomeStale
	case errors.Is(err, errNotOwner):
		return outcomeMoved
	case ctx.Err() != nil:
		return outcomeStopped
	case errors.Is(err, manifest.ErrConflict):
		return outcomeConflict
	case errors.Is(err, errRepaired):
		return outcomeRepaired
	case errors.Is(err, merge.ErrOutsideBlock):
		return outcomeUnsupported
	case errors.As(err, &large):
		return outcomeTooLarge
	case errkind.Of(err) == errkind.Unavailable:
		return outcomeUnavailable
	case errors.As(err, &corrupt):
		return outcomeCorrupt
	default:
		return outcomeFault
	}
}

// finish records the outcome of a compaction or repair job. If the job failed, finish logs the
// error and schedules a retry.
func (r *runner) finish(ctx context.Context, a *jobRun, err error) {
	o, now, t := classify(ctx, err), r.now(), a.tenant
	r.metrics.jobs.WithLabelValues(string(a.job.Kind), string(o)).Inc()
	r.metrics.jobSeconds.WithLabelValues(string(a.job.Kind)).Observe(now.Sub(a.began).Seconds())

	key := failureKey{job: a.job.ID}
	r.tenants.mu.Lock()
	defer r.tenants.mu.Unlock()
	t.lastRun = now
	switch o {
	case outcomeDone, outcomeRepaired:
		delete(t.failures, key)
		t.jobs = slices.DeleteFunc(t.jobs, func(j plan.Job) bool { return j.ID == a.job.ID })
		if o == outcomeDone {
			t.jobErr = ""
		}
	case outcomeStale: // If the job is planned again, delay it.
		t.failures[key] = &failure{retryAt: now.Add(firstRetry)}
	case outcomeUnsupported:
		t.failures[key] = &failure{retryAt: now.Add(tooLargeTime), err: err.Error(), excluded: true}
		r.log.Info("rollup skipped", "tenant", t.id, "min_time", time.UnixMilli(a.job.MinTime).UTC(), "err", err)
	case outcomeMoved:
		t.jobs = nil
	case outcomeStopped:
	default:
		f := t.failures.add(key, now)
		level, pause := f.backOff(o, err)
		if a.job.Optional() && o == outcomeCorrupt && f.count >= maxFaults {
			// The block is not repaired, so each retry would read the inputs in vain.
			f.excluded = true
			pause = exclusionTime
		}
		f.retryAt = now.Add(pause)
		if o != outcomeConflict || f.count >= maxConflicts {
			t.jobErr = fmt.Sprintf("%s job for the range starting at %s: %v",
				a.job.Kind, time.UnixMilli(a.job.MinTime).UTC().Format(time.RFC3339), err)
		}
		r.log.Log(ctx, level, "compaction job failed", "tenant", t.id, "job", a.job.ID, "kind", a.job.Kind,
			"blocks", a.job.Blocks, "min_time", time.UnixMilli(a.job.MinTime).UTC(), "outcome", string(o),
			"retry_in", pause, "err", err)
	}

	// The reconciler may not have seen the result of the repair yet.
	if a.job.Kind == kindRepair && o != outcomeStopped {
		f := cmp.Or(t.failures[key], &failure{})
		f.retryAt, t.failures[key] = now.Add(restoreInterval), f
	}
}

// backOff records the error of a failed compaction job. It returns the level at which to log the
// failure, and the delay before the retry. If the job is too large or keeps failing with an
// internal error, it is also left out of compaction planning during the delay.
func (f *failure) backOff(o outcome, err error) (slog.Level, time.Duration) {
	f.err = err.Error()
	pause := min(firstRetry<<min(f.count-1, 10), lastRetry)
	switch {
	case o == outcomeConflict && f.count < maxConflicts:
		return slog.LevelInfo, pause
	case o == outcomeTooLarge:
		f.excluded = true
		return slog.LevelError, tooLargeTime
	case o == outcomeFault && f.count >= maxFaults:
		f.excluded = true
		f.err = fmt.Sprintf("failed %d times because of a bug or a hardware fault: %v", f.count, err)
		return slog.LevelError, exclusionTime
	case o == outcomeFault:
		return slog.LevelError, faultRetry
	case o == outcomeCorrupt:
		return slog.LevelError, pause
	default:
		return slog.LevelWarn, pause
	}
}
