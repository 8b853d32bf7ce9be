package compactor

import (
	"slices"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/compactor/lending"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
)

// tenantTable holds the state of the tenants that this process compacts. The scanner stores the planned jobs
// in it, the runner takes them, and the repairer excludes blocks from later plans.
type tenantTable struct {
	mu          sync.Mutex
	byID        map[string]*tenantState
	jobsBegun   uint64
	jobsChanged chan struct{} // closed and replaced when new work may be available or a job has ended
}

// tenantState holds the compactor's in-memory state for one tenant.
type tenantState struct {
	id string

	// scanLock is held while the tenant is scanned. It is a channel so that a waiter can give up
	// when its context is done.
	scanLock chan struct{}

	// expiryElapsed is the time counted toward the grace period since the expiry marks were last
	// written. expiryCheckedAt is the time of the last retention check. Both are guarded by
	// scanLock.
	expiryElapsed   time.Duration
	expiryCheckedAt time.Time

	// The rest is guarded by tenantTable.mu.

	nextScan, lastScan time.Time
	failedAt           time.Time // when scans began to fail; zero if the last scan succeeded
	scanErr            string
	sum                summary
	// suddenExpiries is the result of findSuddenExpiries. Only a scan replaces it.
	suddenExpiries map[ulid.ULID]int64

	jobs     []plan.Job // jobs planned by the last scan
	running  map[string]*jobRun
	failures failures
	served   uint64 // value of tenantTable.jobsBegun when the tenant last got a worker
	lastRun  time.Time
	jobErr   string // error of the last failed job; cleared when a job succeeds

	// runRequested is true from an operator's run request until the next scan starts. dontWait is then
	// true until no jobs remain. With a single flag, a scan that started earlier could end the request.
	runRequested, dontWait bool
}

func newTenantTable() *tenantTable {
	return &tenantTable{byID: map[string]*tenantState{}, jobsChanged: make(chan struct{})}
}

// track returns the state of a tenant, and creates it on first use. The caller must hold tt.mu.
func (tt *tenantTable) track(id string) *tenantState {
	t := tt.byID[id]
	if t == nil {
		t = &tenantState{
			id: id, scanLock: make(chan struct{}, 1), running: map[string]*jobRun{}, failures: failures{},
		}
		tt.byID[id] = t
	}
	return t
}

// longestWait is the maximum time for which an idle worker sleeps. Workers are woken for all new
// work, so this only guards against clock jumps.
const longestWait = 10 * time.Minute

// take assigns the next compaction job to a worker in the given worker pool. It picks the first
// runnable job of the tenant that has waited longest for a worker. loan is nil for a local worker.
//
// If no job can run, take returns a nil job. The worker must then wait until the jobsChanged
// channel is closed or the pause duration has passed, and call take again.
func (tt *tenantTable) take(
	now time.Time, p pool, loan *lending.Loan,
) (_ *jobRun, jobsChanged <-chan struct{}, pause time.Duration) {
	pause = longestWait
	tt.mu.Lock()
	defer tt.mu.Unlock()

	var best *tenantState
	var job *plan.Job
	for _, t := range tt.byID {
		next, wait := t.next(now, p, loan)
		if wait > 0 {
			pause = min(pause, wait)
		}
		if next == nil {
			continue
		}
		if best == nil || runsBefore(t, next, best, job) {
			best, job = t, next
		}
	}
	if best == nil {
		return nil, tt.jobsChanged, pause
	}

	tt.jobsBegun++
	best.served = tt.jobsBegun
	a := &jobRun{tenant: best, job: *job, began: now, progress: &merge.Progress{}, loan: loan}
	best.running[job.ID] = a
	return a, nil, 0
}

// runsBefore reports whether job a of tenant s has priority over job b of tenant t.
func runsBefore(s *tenantState, a *plan.Job, t *tenantState, b *plan.Job) bool {
	canWait := func(j *plan.Job) bool { return j.Kind == plan.KindRollup || j.FormatOnly }
	if canWait(a) != canWait(b) {
		return canWait(b)
	}
	return s.served < t.served || s.served == t.served && a.MinTime < b.MinTime
}

// next returns the tenant's first compaction job that can start now in the worker pool p, or nil if
// there is none. If the job is nil, the wait result is the time until a failed job can be retried,
// or 0 if no retry is pending. loan is nil for a local worker. The caller must hold tenantTable.mu.
func (t *tenantState) next(now time.Time, p pool, loan *lending.Loan) (_ *plan.Job, wait time.Duration) {
	busy := func(job *plan.Job) bool {
		for _, a := range t.running {
			if a.job.Kind == plan.KindRollup && job.Kind != plan.KindRollup {
				continue // The rollup job ends with a conflict if its inputs are replaced.
			}
			if shareBlock(job, &a.job) {
				return true
			}
		}
		return false
	}

	for i := range t.jobs {
		job := &t.jobs[i]
		if poolOf(job) != p || loan != nil && !t.mayLend(job, loan) || busy(job) {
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

// shareBlock reports whether two jobs have a common input.
func shareBlock(a, b *plan.Job) bool {
	return slices.ContainsFunc(a.Blocks, func(id ulid.ULID) bool { return slices.Contains(b.Blocks, id) })
}

// notifyWorkers wakes all goroutines that wait for jobs. The caller must hold tt.mu.
func (tt *tenantTable) notifyWorkers() {
	close(tt.jobsChanged)
	tt.jobsChanged = make(chan struct{})
}

// stopJobs cancels the running jobs of a tenant that is marked for deletion. The caller must hold
// tenantTable.mu.
func (t *tenantState) stopJobs() {
	for _, a := range t.running {
		if a.stop != nil {
			a.stop(errTenantDeleted)
		}
	}
}
