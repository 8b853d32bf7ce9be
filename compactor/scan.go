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
	"sync"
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

// scanner reads the manifest of each tenant that this process owns, and stores the tenant's planned jobs
// in the tenantTable. It also makes the changes that need no job, such as dropping expired blocks.
type scanner struct {
	*env

	tenants  *tenantTable
	repairer *repairer
	expirer  *expirer
	plan     func(*manifest.Manifest, time.Time, plan.Limits) *plan.Plan // Tests replace it.

	wakeup chan struct{}
	listAt time.Time // time of the next tenant listing; used only by scanLoop

	mu      sync.Mutex
	changed map[string]struct{} // the tenants whose manifest this process has changed since the last round
}

func newScanner(e *env, tenants *tenantTable, r *repairer) *scanner {
	return &scanner{
		env: e, tenants: tenants, repairer: r, expirer: &expirer{env: e, tenants: tenants}, plan: plan.Make,
		wakeup: make(chan struct{}, 1), changed: map[string]struct{}{},
	}
}

// noteChange schedules a check of the tenant's blocks for new compaction work. It is called
// whenever this process updates the tenant's manifest, and it does not block.
func (s *scanner) noteChange(tenantID string, _ uint64) {
	s.mu.Lock()
	s.changed[tenantID] = struct{}{}
	s.mu.Unlock()
	select {
	case s.wakeup <- struct{}{}:
	default:
	}
}

// scanLoop periodically scans each tenant's blocks in the bucket, until ctx is done.
func (s *scanner) scanLoop(ctx context.Context) error {
	pause := jitter(min(s.scanInterval(), firstScan))
	for {
		if err := service.WaitOrWake(ctx, pause, s.wakeup); err != nil {
			return err
		}
		s.scanDue(ctx)
		if err := service.Wait(ctx, roundPause); err != nil {
			return err
		}
		pause = s.nextScan()
	}
}

func (s *scanner) scanInterval() time.Duration { return cmp.Or(s.cfg.Interval, defaultInterval) }

// jitter returns a random duration between 80% and 120% of d.
func jitter(d time.Duration) time.Duration {
	return d*4/5 + time.Duration(rand.Int64N(int64(d)*2/5+1))
}

func (s *scanner) scanDue(ctx context.Context) {
	now := s.now()
	if !now.Before(s.listAt) {
		pause := listEvery
		if err := s.listTenants(ctx); err != nil {
			pause = jitter(min(s.scanInterval(), time.Minute))
			if ctx.Err() == nil {
				s.log.Warn("failed to list tenants in the bucket, retrying", "err", err)
			}
		}
		s.listAt = now.Add(pause)
	}

	scan := s.scan
	if s.cfg.Interval == 0 {
		scan = s.observe
	}
	var g errgroup.Group
	g.SetLimit(scansAtOnce)
	for _, t := range s.due(now) {
		g.Go(func() error { scan(ctx, t); return nil })
	}
	_ = g.Wait() // Failures are recorded in each tenant's state.
}

// listTenants starts to track the tenants in the bucket that this process owns.
func (s *scanner) listTenants(ctx context.Context) error {
	ids, err := s.manifests.Tenants(ctx)
	s.tenants.mu.Lock()
	defer s.tenants.mu.Unlock()
	for _, id := range ids {
		if _, here := s.cluster.Owner(id); here {
			s.tenants.track(id) // A new entry is due at once.
		}
	}
	return err
}

// due returns the tenants whose blocks must now be checked for compaction work. It also updates the
// set of tenants that this compactor is responsible for.
func (s *scanner) due(now time.Time) (due []*tenantState) {
	s.mu.Lock()
	changed := s.changed
	s.changed = map[string]struct{}{}
	s.mu.Unlock()

	s.tenants.mu.Lock()
	defer s.tenants.mu.Unlock()
	for id := range changed {
		if _, here := s.cluster.Owner(id); here {
			s.tenants.track(id).nextScan = now
		}
	}
	for id, t := range s.tenants.byID {
		// Stop tracking an idle tenant that another process now compacts. Jobs that are still
		// running for such a tenant end without changing the manifest.
		if _, here := s.cluster.Owner(id); !here && len(t.running) == 0 {
			delete(s.tenants.byID, id)
		} else if !now.Before(t.nextScan) {
			due = append(due, t)
		}
	}
	return due
}

func (s *scanner) nextScan() time.Duration {
	next := s.listAt
	s.tenants.mu.Lock()
	defer s.tenants.mu.Unlock()
	for _, t := range s.tenants.byID {
		if t.nextScan.Before(next) {
			next = t.nextScan
		}
	}
	return max(0, next.Sub(s.now()))
}

// scan checks a tenant's blocks and plans its compaction jobs. It also performs quick maintenance
// directly, such as enforcing retention. Only one scan per tenant runs at a time.
func (s *scanner) scan(ctx context.Context, t *tenantState) {
	select {
	case t.scanLock <- struct{}{}:
	case <-ctx.Done():
		return
	}
	defer func() { <-t.scanLock }()

	s.tenants.mu.Lock()
	if t.runRequested {
		t.runRequested, t.dontWait = false, true
	}
	s.tenants.mu.Unlock()

	if m, p, err := s.planTenant(ctx, t); ctx.Err() == nil {
		s.recordScan(t, m, p, err)
	}
}

// observe is like scan, but only updates the tenant's statistics. It lets a disabled compactor report the real lag.
func (s *scanner) observe(ctx context.Context, t *tenantState) {
	select {
	case t.scanLock <- struct{}{}:
	case <-ctx.Done():
		return
	}
	defer func() { <-t.scanLock }()

	sum, err := s.summarizeTenant(ctx, t)
	if ctx.Err() != nil {
		return
	}
	now := s.now()
	s.tenants.mu.Lock()
	defer s.tenants.mu.Unlock()
	if err == nil {
		t.sum = sum
	}
	s.endScan(t, now, err)
}

func (s *scanner) summarizeTenant(ctx context.Context, t *tenantState) (_ summary, err error) {
	defer s.recoverPanic("scan panicked", t.id, &err)
	limits := s.planLimits(t)
	m, err := s.latest(ctx, t.id)
	if err != nil {
		return summary{}, err
	}
	return summarize(m, s.plan(m, s.now(), limits)), nil
}

// latest returns the tenant's current manifest. With an error, it returns the last known manifest, or nil.
func (s *scanner) latest(ctx context.Context, tenantID string) (*manifest.Manifest, error) {
	m, err := s.manifests.Poll(ctx, tenantID)
	if err == nil && m == nil {
		m, err = s.manifests.Current(ctx, tenantID)
	}
	if err != nil && errkind.Of(err) != errkind.Corrupt {
		m = s.manifests.Known(tenantID) // A stale manifest suffices for planning, because a swap detects conflicts.
	}
	return m, err
}

// planTenant runs a tenant's maintenance steps, such as retention, and plans its compaction jobs. It
// returns the tenant's latest manifest and the plan. The manifest is nil if none is known, and the plan
// is nil if there is nothing to plan. If a step fails, the remaining steps still run, and all errors
// are returned joined.
func (s *scanner) planTenant(ctx context.Context, t *tenantState) (_ *manifest.Manifest, _ *plan.Plan, err error) {
	defer s.recoverPanic("scan panicked", t.id, &err)
	limits := s.planLimits(t)
	m, failed := s.latest(ctx, t.id)
	if _, here := s.cluster.Owner(t.id); !here || m == nil {
		return m, nil, failed
	}

	var expireErr, forgetErr error
	if s.opts.ClockCheck.Trusts(s.now()) && !m.Deleting() {
		m, expireErr = s.expirer.expire(ctx, t, m)
		m, forgetErr = s.forgetDeletions(ctx, m)
	}

	m, rollupErr := s.dropDisabledRollups(ctx, m)
	m, archiveErr := s.archiveSources(ctx, m)

	p := s.plan(m, s.now(), limits)
	var restoreErr error
	if !m.Deleting() {
		var jobs []plan.Job
		jobs, restoreErr = s.repairer.restoreJobs(ctx, t, m, limits.Excluded)
		p.Jobs = append(jobs, p.Jobs...) // Repairs come first because queries fail without them.
	}
	return m, p, errors.Join(failed, expireErr, forgetErr, rollupErr, archiveErr, restoreErr)
}

// forgetDeletions removes finished series deletion requests from the tenant's manifest, which lists
// its blocks and deletion requests. A request is removed once it has been applied to all blocks and
// is older than manifest.RememberDeletions.
func (s *scanner) forgetDeletions(ctx context.Context, m *manifest.Manifest) (*manifest.Manifest, error) {
	oldest, pending := s.now().Add(-manifest.RememberDeletions).UnixMilli(), map[uint64]struct{}{}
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
	if err := s.manifests.ForgetDeletions(ctx, m.Tenant, done...); err != nil && !errors.Is(err, manifest.ErrConflict) {
		return m, err
	}
	return s.known(m), nil
}

// planLimits returns the inputs of the compaction planner: the tenant's settings, and the time up to
// which ingesters have uploaded their samples. It must be called before the tenant's manifest is read.
// Otherwise the planner could assume that a time range is fully uploaded while some of its blocks are
// missing from the list.
func (s *scanner) planLimits(t *tenantState) plan.Limits {
	l := plan.Limits{
		ShippedUpTo:          s.cluster.ShippedUpTo(),
		OutOfOrderTimeWindow: s.limits.For(t.id).OutOfOrderTimeWindow,
		Retention:            s.limits.For(t.id).RetentionPeriod,
		RetentionGracePeriod: s.limits.For(t.id).RetentionGracePeriod,
		Replicas:             s.cluster.Replicas(),
		MaxIndexBytes:        s.cfg.MaxIndexBytes,
		RewriteDelay:         s.opts.RewriteDelay,
		RollupInterval:       s.limits.For(t.id).RollupInterval,
		Failed:               map[string]string{},
		Excluded:             map[ulid.ULID]string{},
	}
	l.ShardSeries = s.cfg.ShardSeries
	l.PackAfter, l.Unpack = s.limits.For(t.id).PackBlocksAfter, s.limits.For(t.id).UnpackBlocks
	if s.opts.Ordinals != nil {
		l.Ordinals = s.opts.Ordinals()
	}
	if s.opts.Problems != nil {
		l.Foreign = s.opts.Problems.ForeignDeletions(t.id)
	}

	now := s.now()
	if rules := s.limits.For(t.id).RetentionRules; rules != nil && s.opts.ClockCheck.Trusts(now) {
		l.RetentionRules = rules
	}
	if l.PackAfter > 0 && !s.opts.ClockCheck.Trusts(now) {
		l.PackAfter = 0
	}
	if l.RewriteDelay > 0 && !s.opts.ClockCheck.Trusts(now) {
		// Postpone rewrites during clock skew. A deletion can be canceled until it is applied.
		l.RewriteDelay = math.MaxInt64
	}

	s.tenants.mu.Lock()
	defer s.tenants.mu.Unlock()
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
func (s *scanner) recordScan(t *tenantState, m *manifest.Manifest, p *plan.Plan, err error) {
	now := s.now()
	var sum summary
	if m != nil {
		sum = summarize(m, p)
	}
	s.metrics.scans.Inc()

	s.tenants.mu.Lock()
	defer s.tenants.mu.Unlock()
	if m != nil {
		t.sum, t.jobs = sum, nil
		t.forgetWithheldRepairs(m)
		if sum.Deleting {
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
	s.tenants.notifyWorkers()
	s.endScan(t, now, err)
}

// endScan schedules the tenant's next scan, and records the error of this one. The caller must hold s.tenants.mu.
func (s *scanner) endScan(t *tenantState, now time.Time, err error) {
	t.lastScan, t.nextScan = now, now.Add(jitter(s.scanInterval()))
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
	s.metrics.scanFailures.Inc()
	s.log.Log(context.Background(), level, "compaction scan of tenant failed, retrying", "tenant", t.id, "err", err)
}
