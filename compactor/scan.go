package compactor

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/compactor/repair"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
)

const (
	defaultInterval = 5 * time.Minute

	// firstScan is the approximate maximum delay after startup before the compactor first checks
	// the tenants' blocks for work. The delay keeps that check from slowing down the startup.
	firstScan = 10 * time.Second

	// roundPause is the minimum time between two rounds of checking tenants for compaction work.
	// Several ingesters upload blocks at about the same time, and the pause lets one round handle
	// all of them.
	roundPause = time.Second

	// scansAtOnce is the number of tenants that are checked for compaction work concurrently. Most
	// checks send no bucket request and take microseconds.
	scansAtOnce = 4

	// listEvery is the interval between bucket listings that discover new tenants. Tenants whose
	// manifest this process changes are discovered without a listing. The interval has no jitter,
	// because an alert about a new tenant's compaction must be sent within 15 minutes.
	listEvery = 10 * time.Minute
)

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

	// The rest is guarded by Compactor.mu.

	nextScan, lastScan time.Time
	failedAt           time.Time // when scans began to fail; zero if the last scan succeeded
	scanErr            string
	sum                summary
	// suddenExpiries is the result of findSuddenExpiries. Only a scan replaces it.
	suddenExpiries map[ulid.ULID]int64

	jobs     []plan.Job // jobs planned by the last scan
	running  map[string]*jobRun
	failures failures
	served   uint64 // value of Compactor.jobsBegun when the tenant last got a worker
	lastRun  time.Time
	jobErr   string // error of the last failed job; cleared when a job succeeds

	// runRequested is true from an operator's run request until the next scan starts. dontWait is then
	// true until no jobs remain. With a single flag, a scan that started earlier could end the request.
	runRequested, dontWait bool
}

// tenant returns the compactor's record of a tenant's running jobs and failures. It creates the
// record on first use. The caller must hold c.mu.
func (c *Compactor) tenant(id string) *tenantState {
	t := c.tenants[id]
	if t == nil {
		t = &tenantState{
			id: id, scanLock: make(chan struct{}, 1), running: map[string]*jobRun{}, failures: failures{},
		}
		c.tenants[id] = t
	}
	return t
}

// scanLoop periodically scans each tenant's blocks in the bucket, until ctx is done.
func (c *Compactor) scanLoop(ctx context.Context) error {
	pause := jitter(min(c.scanInterval(), firstScan))
	for {
		if err := service.WaitOrWake(ctx, pause, c.scanWakeup); err != nil {
			return err
		}
		c.scanDue(ctx)
		if err := service.Wait(ctx, roundPause); err != nil {
			return err
		}
		pause = c.nextScan()
	}
}

func (c *Compactor) scanInterval() time.Duration { return cmp.Or(c.cfg.Interval, defaultInterval) }

// jitter returns a random duration between 80% and 120% of d.
func jitter(d time.Duration) time.Duration {
	return d*4/5 + time.Duration(rand.Int64N(int64(d)*2/5+1))
}

func (c *Compactor) scanDue(ctx context.Context) {
	now := c.now()
	if !now.Before(c.listAt) {
		pause := listEvery
		if err := c.listTenants(ctx); err != nil {
			pause = jitter(min(c.scanInterval(), time.Minute))
			if ctx.Err() == nil {
				c.log.Warn("failed to list tenants in the bucket, retrying", "err", err)
			}
		}
		c.listAt = now.Add(pause)
	}

	scan := c.scan
	if c.cfg.Interval == 0 {
		scan = c.observe
	}
	var g errgroup.Group
	g.SetLimit(scansAtOnce)
	for _, t := range c.due(now) {
		g.Go(func() error { scan(ctx, t); return nil })
	}
	_ = g.Wait() // Failures are recorded in each tenant's state.
}

func (c *Compactor) listTenants(ctx context.Context) error {
	tenants, err := c.manifests.Tenants(ctx)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range tenants {
		if c.tenants[id] == nil {
			c.changed[id] = struct{}{}
		}
	}
	return err
}

// due returns the tenants whose blocks must now be checked for compaction work. It also updates the
// set of tenants that this compactor is responsible for.
func (c *Compactor) due(now time.Time) (due []*tenantState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id := range c.changed {
		if _, here := c.cluster.Owner(id); here {
			c.tenant(id).nextScan = now
		}
	}
	clear(c.changed)
	for id, t := range c.tenants {
		// Stop tracking an idle tenant that another process now compacts. Jobs that are still
		// running for such a tenant end without changing the manifest.
		if _, here := c.cluster.Owner(id); !here && len(t.running) == 0 {
			delete(c.tenants, id)
		} else if !now.Before(t.nextScan) {
			due = append(due, t)
		}
	}
	return due
}

func (c *Compactor) nextScan() time.Duration {
	next := c.listAt
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, t := range c.tenants {
		if t.nextScan.Before(next) {
			next = t.nextScan
		}
	}
	return max(0, next.Sub(c.now()))
}

// scan checks a tenant's blocks and plans its compaction jobs. It also performs quick maintenance
// directly, such as enforcing retention. Only one scan per tenant runs at a time.
func (c *Compactor) scan(ctx context.Context, t *tenantState) {
	select {
	case t.scanLock <- struct{}{}:
	case <-ctx.Done():
		return
	}
	defer func() { <-t.scanLock }()

	c.mu.Lock()
	if t.runRequested {
		t.runRequested, t.dontWait = false, true
	}
	c.mu.Unlock()

	if m, p, err := c.planTenant(ctx, t); ctx.Err() == nil {
		c.recordScan(t, m, p, err)
	}
}

// observe is like scan, but only updates the tenant's statistics. It lets a disabled compactor report the real lag.
func (c *Compactor) observe(ctx context.Context, t *tenantState) {
	select {
	case t.scanLock <- struct{}{}:
	case <-ctx.Done():
		return
	}
	defer func() { <-t.scanLock }()

	s, err := c.summarizeTenant(ctx, t)
	if ctx.Err() != nil {
		return
	}
	now := c.now()
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil {
		t.sum = s
	}
	c.endScan(t, now, err)
}

func (c *Compactor) summarizeTenant(ctx context.Context, t *tenantState) (_ summary, err error) {
	defer c.recoverPanic("scan panicked", t.id, &err)
	limits := c.planLimits(t)
	m, err := c.latest(ctx, t.id)
	if err != nil {
		return summary{}, err
	}
	return summarize(m, c.plan(m, c.now(), limits)), nil
}

// latest returns the tenant's current manifest. With an error, it returns the last known manifest, or nil.
func (c *Compactor) latest(ctx context.Context, tenantID string) (*manifest.Manifest, error) {
	m, err := c.manifests.Poll(ctx, tenantID)
	if err == nil && m == nil {
		m, err = c.manifests.Current(ctx, tenantID)
	}
	if err != nil && errkind.Of(err) != errkind.Corrupt {
		m = c.manifests.Known(tenantID) // A stale manifest suffices for planning, because a swap detects conflicts.
	}
	return m, err
}

// planTenant runs a tenant's maintenance steps, such as retention, and plans its compaction jobs. It
// returns the tenant's latest manifest and the plan. The manifest is nil if none is known, and the plan
// is nil if there is nothing to plan. If a step fails, the remaining steps still run, and all errors
// are returned joined.
func (c *Compactor) planTenant(ctx context.Context, t *tenantState) (_ *manifest.Manifest, _ *plan.Plan, err error) {
	defer c.recoverPanic("scan panicked", t.id, &err)
	limits := c.planLimits(t)
	m, failed := c.latest(ctx, t.id)
	if _, here := c.cluster.Owner(t.id); !here || m == nil {
		return m, nil, failed
	}

	var expireErr, forgetErr error
	if c.opts.ClockCheck.Trusts(c.now()) && !m.Deleting() {
		m, expireErr = c.expire(ctx, t, m)
		m, forgetErr = c.forgetDeletions(ctx, m)
	}

	m, rollupErr := c.dropDisabledRollups(ctx, m)
	m, archiveErr := c.archiveSources(ctx, m)

	p := c.plan(m, c.now(), limits)
	var restoreErr error
	if !m.Deleting() {
		var jobs []plan.Job
		jobs, restoreErr = c.restoreJobs(ctx, t, m, limits.Excluded)
		p.Jobs = append(jobs, p.Jobs...) // Repairs come first because queries fail without them.
	}
	return m, p, errors.Join(failed, expireErr, forgetErr, rollupErr, archiveErr, restoreErr)
}

// forgetDeletions removes finished series deletion requests from the tenant's manifest, which lists
// its blocks and deletion requests. A request is removed once it has been applied to all blocks and
// is older than manifest.RememberDeletions.
func (c *Compactor) forgetDeletions(ctx context.Context, m *manifest.Manifest) (*manifest.Manifest, error) {
	oldest, pending := c.now().Add(-manifest.RememberDeletions).UnixMilli(), map[uint64]struct{}{}
	for _, d := range m.PendingDeletions() {
		pending[d.ID] = struct{}{}
	}
	var done []uint64
	for i := range m.Deletions {
		if _, is := pending[m.Deletions[i].ID]; !is && m.Deletions[i].CreatedAt < oldest {
			done = append(done, m.Deletions[i].ID)
		}
	}

	if len(done) == 0 || repair.NeedsDeletions(m) {
		return m, nil
	}
	if err := c.manifests.ForgetDeletions(ctx, m.Tenant, done...); err != nil && !errors.Is(err, manifest.ErrConflict) {
		return m, err
	}
	return c.known(m), nil
}

// known returns the latest cached version of m, a tenant's list of blocks. It returns m itself if
// no version is cached.
func (c *Compactor) known(m *manifest.Manifest) *manifest.Manifest {
	if known := c.manifests.Known(m.Tenant); known != nil {
		return known
	}
	return m
}

// planLimits returns the inputs of the compaction planner: the tenant's settings, and the time up to
// which ingesters have uploaded their samples. It must be called before the tenant's manifest is read.
// Otherwise the planner could assume that a time range is fully uploaded while some of its blocks are
// missing from the list.
func (c *Compactor) planLimits(t *tenantState) plan.Limits {
	l := plan.Limits{
		ShippedUpTo:          c.cluster.ShippedUpTo(),
		OutOfOrderTimeWindow: c.limits.OutOfOrderTimeWindow(t.id),
		Retention:            c.limits.RetentionPeriod(t.id),
		RetentionGracePeriod: c.limits.RetentionGracePeriod(t.id),
		Replicas:             c.cluster.Replicas(),
		MaxIndexBytes:        c.cfg.MaxIndexBytes,
		RewriteDelay:         c.opts.RewriteDelay,
		RollupInterval:       c.limits.RollupInterval(t.id),
		Failed:               map[string]string{},
		Excluded:             map[ulid.ULID]string{},
	}
	l.ShardSeries = c.cfg.ShardSeries
	l.PackAfter, l.Unpack = c.limits.PackBlocksAfter(t.id), c.limits.UnpackBlocks(t.id)
	if c.opts.Ordinals != nil {
		l.Ordinals = c.opts.Ordinals()
	}
	if c.opts.Problems != nil {
		l.Foreign = c.opts.Problems.ForeignDeletions(t.id)
	}

	now := c.now()
	if rules := c.limits.RetentionRules(t.id); rules != nil && c.opts.ClockCheck.Trusts(now) {
		l.RetentionRules = rules
	}
	if l.PackAfter > 0 && !c.opts.ClockCheck.Trusts(now) {
		l.PackAfter = 0
	}
	if l.RewriteDelay > 0 && !c.opts.ClockCheck.Trusts(now) {
		// Postpone rewrites during clock skew. A deletion can be canceled until it is applied.
		l.RewriteDelay = math.MaxInt64
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	l.DontWait = t.dontWait
	for key, f := range t.failures {
		switch {
		case !f.excluded || !now.Before(f.retryAt):
		case key.job != "":
			l.Failed[key.job] = f.err
		default:
			l.Excluded[key.block] = f.err
		}
	}
	return l
}

// recordScan stores the outcome of checking a tenant for compaction work: the planned jobs or the
// error. It then wakes the workers that run the jobs.
func (c *Compactor) recordScan(t *tenantState, m *manifest.Manifest, p *plan.Plan, err error) {
	now := c.now()
	var s summary
	if m != nil {
		s = summarize(m, p)
	}
	c.metrics.scans.Inc()

	c.mu.Lock()
	defer c.mu.Unlock()
	if m != nil {
		t.sum, t.jobs = s, nil
		t.forgetWithheldRepairs(m)
		if s.Deleting {
			t.stopJobs()
		}
	}
	if p != nil {
		t.jobs = p.Jobs
		t.stopObsoleteRollups(now)
		// Save memory, which adds up with many jobs and deletions. Each job is planned again before
		// it runs.
		for i := range t.jobs {
			t.jobs[i].Inputs, t.jobs[i].Deletions = nil, nil
		}
		t.dontWait = t.dontWait && slices.ContainsFunc(t.jobs, func(j plan.Job) bool { return j.Kind != kindRepair })
		maps.DeleteFunc(t.failures, func(_ failureKey, f *failure) bool { return now.Sub(f.retryAt) > exclusionTime })
	}
	c.notifyWorkers()
	c.endScan(t, now, err)
}

// endScan schedules the tenant's next scan, and records the error of this one. The caller must hold c.mu.
func (c *Compactor) endScan(t *tenantState, now time.Time, err error) {
	t.lastScan, t.nextScan = now, now.Add(jitter(c.scanInterval()))
	if err == nil {
		t.failedAt, t.scanErr = time.Time{}, ""
		return
	}
	level := slog.LevelDebug
	if t.scanErr == "" { // Warn only on the first failure, or a bucket outage would flood the log.
		level = slog.LevelWarn
	}
	t.scanErr = err.Error()
	if t.failedAt.IsZero() {
		t.failedAt = now
	}
	c.metrics.scanFailures.Inc()
	c.log.Log(context.Background(), level, "compaction scan of tenant failed, retrying", "tenant", t.id, "err", err)
}
