package compactor

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/compactor/repair"
	"github.com/duramendb/duramen/internal/errkind"
)

// Size limits of a tenant's compaction status: the number of jobs, the number of groups of skipped
// blocks, and the number of block IDs listed for each job or group.
const (
	maxJobs  = 50
	maxSkips = 50
	maxNamed = 20
)

// summary holds the statistics of a tenant's latest compaction plan: block count and size,
// compaction backlog, and skipped blocks. The compactor keeps it for status pages and metrics. It
// must stay small, because there may be thousands of idle tenants.
type summary struct {
	TenantStatus // only the fields that are constant between scans

	oldest  int64               // plan.Plan.OldestUncompacted
	skipped map[plan.Reason]int // number of skipped blocks per reason

	lossyRepairs int        // number of lossy repairs that await a review
	rollupJobs   [][]string // IDs of the planned and failed rollup jobs of each week
}

func summarize(m *manifest.Manifest, p *plan.Plan) summary {
	s := summary{TenantStatus: TenantStatus{
		Version:          m.Version,
		Blocks:           len(m.Blocks),
		Rollups:          len(m.Rollups),
		RollupBytes:      m.RollupBytes(),
		PendingDeletions: len(m.PendingDeletions()),
		Deleting:         m.Deleting(),
		Skips:            []plan.Skip{},
		Packing:          plan.PackingStatus{Packing: m.Packing()},
	}, skipped: map[plan.Reason]int{}, lossyRepairs: len(repair.Unreviewed(m))}
	for i := range m.Blocks {
		s.Bytes += m.Blocks[i].SizeBytes
		if m.Blocks[i].SeriesExpiry.Pending() {
			s.RetentionPending++
		}
	}
	if p == nil {
		return s
	}
	s.RetentionDue = p.RetentionDue
	s.Packing = p.Packing
	s.UncompactedRanges, s.oldest = p.Uncompacted(), p.OldestUncompacted
	for _, w := range p.Weeks {
		if len(w.Jobs) > 0 {
			s.rollupJobs = append(s.rollupJobs, w.Jobs)
		}
	}
	for _, skip := range p.Skips {
		s.skipped[skip.Reason] += len(skip.Blocks)
		if len(s.Skips) < maxSkips {
			skip.Blocks = skip.Blocks[:min(len(skip.Blocks), maxNamed)]
			s.Skips = append(s.Skips, skip)
		}
	}
	return s
}

// Status is the response of GET /compactor.
type Status struct {
	// Tenants lists the tenants of this process, the largest compaction lag first. The list may be
	// truncated.
	Tenants []TenantStatus `json:"tenants"`
	// TenantsTotal is the number of tenants before truncation.
	TenantsTotal int `json:"tenants_total"`
}

// TenantStatus is the compaction state of a tenant as of its last scan. Times are in milliseconds
// since the Unix epoch, and 0 means never.
type TenantStatus struct {
	Tenant  string `json:"tenant"`
	Version uint64 `json:"version"`
	Blocks  int    `json:"blocks"`
	Bytes   int64  `json:"bytes"`
	// Rollups and RollupBytes are the number and size of the rollups. Bytes does not include them.
	Rollups     int   `json:"rollups"`
	RollupBytes int64 `json:"rollup_bytes"`
	// Deleting is true while the tenant is being deleted. No blocks are compacted during that time.
	Deleting bool `json:"deleting,omitempty"`
	// UncompactedRanges is the number of time ranges that are due for compaction.
	// OldestUncompactedRangeAge is how long the oldest of them has been due, in seconds. The metric
	// of the same name is the maximum over all tenants.
	UncompactedRanges         int     `json:"uncompacted_ranges"`
	OldestUncompactedRangeAge float64 `json:"oldest_uncompacted_range_age_seconds"`
	// PendingDeletions is the number of series deletions that are hidden from queries but not yet
	// applied to all blocks.
	PendingDeletions int `json:"pending_deletions"`
	// RetentionPending is the number of blocks that may still contain series that retention by selector has
	// expired. RetentionDue is the number of these blocks that are due for a rewrite.
	RetentionPending int `json:"retention_pending_blocks,omitempty"`
	RetentionDue     int `json:"retention_due_blocks,omitempty"`
	// Packing is the zero value if the tenant does not use packing.
	Packing plan.PackingStatus `json:"packing,omitzero"`
	// Jobs lists the first planned jobs, and JobsTotal counts all of them. Running lists the jobs
	// that are currently running.
	Jobs      []JobStatus  `json:"jobs"`
	JobsTotal int          `json:"jobs_total"`
	Running   []RunningJob `json:"running"`
	// Skips lists the blocks that are not compacted, with the reasons.
	Skips []plan.Skip `json:"skips"`
	// LastScan is the time of the last scan of the tenant's blocks. LastRun is the time at which
	// the last job ended.
	LastScan int64 `json:"last_scan"`
	LastRun  int64 `json:"last_run"`
	// LastError is the error of the failing scan or, otherwise, of the last failed job. It is empty
	// if the tenant is healthy.
	LastError string `json:"last_error"`
}

// JobStatus describes a planned compaction job in status responses.
type JobStatus struct {
	ID      string    `json:"id"`
	Kind    plan.Kind `json:"kind"`
	Reason  string    `json:"reason"`
	MinTime int64     `json:"min_time"`
	MaxTime int64     `json:"max_time"`
	// Blocks lists the first input blocks, and Inputs counts all of them.
	Blocks []ulid.ULID `json:"blocks"`
	Inputs int         `json:"inputs"`
	Bytes  int64       `json:"bytes"`

	JobFailure
}

// JobFailure holds the number of failed attempts of a job, the earliest time of its next retry, and
// its last error.
type JobFailure struct {
	Failures  int    `json:"failures,omitempty"`
	RetryAt   int64  `json:"retry_at,omitempty"`
	LastError string `json:"last_error,omitempty"`
}

// RunningJob describes a running compaction job and its progress.
type RunningJob struct {
	JobStatus

	StartedAt int64          `json:"started_at"`
	Progress  merge.Snapshot `json:"progress"`
	// Peer is the ID of the compactor that runs the job. It is empty if the tenant's owner runs it.
	Peer string `json:"peer,omitempty"`
}

// Status returns the compaction status of the tenants that this compactor handles. Tenants whose
// compaction is furthest behind come first. The limit argument caps the number of tenants.
func (c *Compactor) Status(limit int) Status {
	now := c.now()
	c.tenants.mu.Lock()
	defer c.tenants.mu.Unlock()
	s := Status{Tenants: []TenantStatus{}, TenantsTotal: len(c.tenants.byID)}
	all := slices.SortedFunc(maps.Values(c.tenants.byID), func(a, b *tenantState) int {
		return cmp.Or(cmp.Compare(b.lag(now), a.lag(now)), cmp.Compare(len(b.running), len(a.running)),
			cmp.Compare(a.id, b.id))
	})
	for _, t := range all[:min(limit, len(all))] {
		s.Tenants = append(s.Tenants, t.status(now))
	}
	return s
}

// TenantStatus returns the status of one tenant. The boolean is false if this process does not
// track the tenant.
func (c *Compactor) TenantStatus(tenantID string) (TenantStatus, bool) {
	now := c.now()
	c.tenants.mu.Lock()
	defer c.tenants.mu.Unlock()
	t := c.tenants.byID[tenantID]
	if t == nil {
		return TenantStatus{}, false
	}
	return t.status(now), true
}

// TenantSize holds the number and total size of a tenant's blocks in the bucket, as of the last
// scan. The size includes the rollups.
type TenantSize struct {
	Tenant  string `json:"tenant"`
	Version uint64 `json:"version"` // manifest version
	Blocks  int    `json:"blocks"`
	Bytes   int64  `json:"bytes"`
}

// Sizes returns the number and total size of the blocks of each tenant that this compactor handles,
// in unspecified order.
func (c *Compactor) Sizes() []TenantSize {
	c.tenants.mu.Lock()
	defer c.tenants.mu.Unlock()
	all := make([]TenantSize, 0, len(c.tenants.byID))
	for id, t := range c.tenants.byID {
		all = append(all, TenantSize{id, t.sum.Version, t.sum.Blocks, t.sum.Bytes + t.sum.RollupBytes})
	}
	return all
}

// status returns the current status of the tenant. The caller must hold tenantTable.mu.
func (t *tenantState) status(now time.Time) TenantStatus {
	s := t.sum.TenantStatus
	s.Tenant, s.OldestUncompactedRangeAge, s.Skips = t.id, t.lag(now).Seconds(), append([]plan.Skip{}, s.Skips...)
	s.Jobs, s.JobsTotal, s.Running = []JobStatus{}, len(t.jobs), []RunningJob{}
	s.LastScan, s.LastRun, s.LastError = milli(t.lastScan), milli(t.lastRun), cmp.Or(t.scanErr, t.jobErr)
	for i := range t.jobs[:min(maxJobs, len(t.jobs))] {
		s.Jobs = append(s.Jobs, t.jobStatus(&t.jobs[i]))
	}
	for _, a := range t.running {
		s.Running = append(s.Running, RunningJob{
			JobStatus: t.jobStatus(&a.job), StartedAt: milli(a.began), Progress: a.progress.Snapshot(),
			Peer: a.peer(),
		})
	}
	slices.SortFunc(s.Running, func(a, b RunningJob) int { return cmp.Compare(a.StartedAt, b.StartedAt) })
	return s
}

func (t *tenantState) jobStatus(j *plan.Job) JobStatus {
	return newJobStatus(j, t.failures[failureKey{job: j.ID}].toJobFailure())
}

func newJobStatus(j *plan.Job, f JobFailure) JobStatus {
	return JobStatus{
		ID: j.ID, Kind: j.Kind, Reason: j.Reason, MinTime: j.MinTime, MaxTime: j.MaxTime,
		Blocks: j.Blocks[:min(maxNamed, len(j.Blocks))], Inputs: len(j.Blocks), Bytes: j.InputBytes, JobFailure: f,
	}
}

// toJobFailure converts f for status responses. It returns the zero value if f is nil.
func (f *failure) toJobFailure() JobFailure {
	if f == nil {
		return JobFailure{}
	}
	return JobFailure{Failures: f.count, RetryAt: milli(f.retryAt), LastError: f.err}
}

// milli returns t in milliseconds since the Unix epoch, or 0 for the zero time.
func milli(t time.Time) int64 { return max(0, t.UnixMilli()) }

// maxTenants is the maximum number of tenants in a /compactor response. The tenant parameter can
// select an omitted tenant.
const maxTenants = 500

// ServeStatus handles GET /compactor and responds with a Status as JSON. The tenant parameter
// restricts the response to one tenant.
func (c *Compactor) ServeStatus(w http.ResponseWriter, r *http.Request) {
	status := Status{Tenants: []TenantStatus{}}
	if id := r.FormValue("tenant"); id == "" {
		status = c.Status(maxTenants)
	} else if t, ok := c.TenantStatus(id); ok {
		status = Status{Tenants: []TenantStatus{t}, TenantsTotal: 1}
	}
	errkind.WriteJSON(w, http.StatusOK, status)
}

// ServeRun handles POST /compactor/run?tenant=T[&wait=true] and responds with the TenantStatus as
// JSON. The status code is 202 if the work was only started, and 200 if the request waited for it.
func (c *Compactor) ServeRun(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodPost {
		w.Header().Set("Allow", http.MethodPost)
		http.Error(w, "use POST", http.StatusMethodNotAllowed)
		return
	}

	id := r.FormValue("tenant")
	wait, err := strconv.ParseBool(cmp.Or(r.FormValue("wait"), "false"))
	code := http.StatusAccepted
	if wait {
		code = http.StatusOK
	}

	var status TenantStatus
	switch {
	case id == "":
		err = errkind.New(errkind.Invalid, "parameter tenant is missing: set it to the tenant to compact")
	case err != nil:
		err = errkind.New(errkind.Invalid, "parameter wait is %q; must be true or false", r.FormValue("wait"))
	default:
		status, err = c.Run(r.Context(), id, wait)
	}
	if err != nil {
		errkind.WriteError(w, err)
		return
	}
	errkind.WriteJSON(w, code, status)
}
