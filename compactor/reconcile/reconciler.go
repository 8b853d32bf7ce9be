// Package reconcile keeps each tenant's manifest (its list of blocks) consistent with the objects
// in the bucket.
//
// Uploading a block and adding it to the manifest are separate writes, so the two can diverge. If
// an ingester fails between the writes, queries do not see the block. An interrupted upload or
// compaction leaves unused objects behind. Cortex, Mimir or Thanos (called peers in this package)
// can add, compact or delete blocks without updating the manifest.
//
// The Reconciler periodically lists each tenant's directory and repairs these differences. It adds
// complete blocks that the manifest lacks, which is called adopting them. It deletes removed and
// orphaned blocks after a delay, and purges deleted tenants. It also writes the bucket index and
// the deletion marks that peers read.
//
// Reconciliation must never delete a block that is in the manifest, and must never restore deleted
// samples. It therefore follows these rules:
//   - An object that is missing from a bucket listing may still exist.
//   - A delay has passed only if both the local clock and the object store's clock show that it
//     has.
//   - A block that cannot be verified is reported and left in place.
//
// New creates a Reconciler. Rebuild reconstructs a corrupt or lost manifest from the blocks in the
// bucket.
package reconcile

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
)

const (
	// tenantConcurrency is the number of tenants that are scanned concurrently. A scan mostly waits
	// for the bucket.
	tenantConcurrency = 4

	// firstScanDelay postpones the first scan, so that it does not slow down startup.
	firstScanDelay = 10 * time.Second

	// clockKey is the key of an empty object that each scan writes to read the object store's time.
	// Its prefix is not a valid tenant ID.
	clockKey = "~duramen/clock"

	// maxLoggedBlocks limits the number of problem blocks that are logged per tenant and scan.
	maxLoggedBlocks = 10
)

// Reconciler keeps each tenant's manifest consistent with the objects in the bucket. It periodically
// compares the two and repairs differences. Several Reconcilers can work on one bucket at the same
// time, because manifest updates are atomic and all Reconcilers select the same objects for deletion.
type Reconciler struct {
	cfg     Config
	opts    Options
	bkt     bucket.Bucket
	owner   *manifest.Owner
	now     func() time.Time
	log     *slog.Logger
	metrics *metrics
	marks   *tenantdeletion.MarkCache

	mu      sync.Mutex
	tenants map[string]*tenantState
	changed map[string]struct{} // Tenants whose bucket index must be rewritten after a local manifest change.
	wakeup  chan struct{}
}

// tenantState holds the results of the last scan of one tenant's bucket directory, and the time of
// the next scan.
type tenantState struct {
	mu sync.Mutex // Held during a scan and during a bucket index write.
	// The following fields are guarded by mu.
	candidates map[ulid.ULID]*candidate   // Cached results of the last scan.
	gone       map[ulid.ULID]time.Time    // See planInput.gone. Nil before the first scan.
	reports    map[ulid.ULID]reportedLoss // Cached repair reports.
	// nextScan is when the tenant's directory must be listed again. It is listed earlier if the
	// manifest's LastAddedAt no longer equals lastAdded.
	nextScan  time.Time
	lastAdded int64
	// indexVersion and indexWritten are the manifest version and the time of the last bucket index
	// that this process wrote. Both are zero before the first write.
	indexVersion uint64
	indexWritten time.Time
	// markMissing is true if the last scan found the tenant being deleted without a deletion mark.
	// purgeFinished is true once this process has completed the tenant's purge.
	markMissing, purgeFinished bool

	// The result of the last scan. Guarded by Reconciler.mu.
	findings
	failed, deleting, isBlock bool
}

// New returns a Reconciler, which keeps each tenant's manifest consistent with the objects in the
// bucket. The Reconciler does nothing until its Service is started.
//
// This process must make all manifest changes through the given manifest.Owner. That is how the
// Reconciler learns of a change and updates the Cortex-compatible bucket index.
func New(
	cfg Config, opts Options, bkt bucket.Bucket, owner *manifest.Owner, now func() time.Time, log *slog.Logger,
	reg prometheus.Registerer,
) (*Reconciler, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	r := &Reconciler{
		cfg: cfg, opts: opts,
		bkt: bkt, owner: owner, now: now, log: log, metrics: newMetrics(reg),
		marks:   tenantdeletion.NewMarkCache(bkt),
		tenants: map[string]*tenantState{}, changed: map[string]struct{}{}, wakeup: make(chan struct{}, 1),
	}
	if cfg.BucketIndex && cfg.ReconcileInterval > 0 {
		owner.OnChange(r.scheduleIndexWrite)
	}
	return r, nil
}

// Service returns the background service that periodically scans the bucket and writes each
// tenant's Cortex-compatible bucket index. The service becomes ready without waiting for the first
// scan.
func (r *Reconciler) Service() *service.Service {
	return service.NewService("reconciler", service.Phases{Running: r.running})
}

func (r *Reconciler) running(ctx context.Context) error {
	if r.cfg.ReconcileInterval == 0 {
		<-ctx.Done()
		return ctx.Err()
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return r.scanLoop(ctx) })
	g.Go(func() error { return r.publishLoop(ctx) })
	return g.Wait()
}

// scanLoop scans the bucket periodically until ctx is done. The interval has 20% jitter, so that
// processes that start together do not scan at the same time.
func (r *Reconciler) scanLoop(ctx context.Context) error {
	pause, spread := min(r.cfg.ReconcileInterval, firstScanDelay), time.Duration(0)
	for {
		if err := service.Wait(ctx, pause*4/5+rand.N(pause*2/5+1)); err != nil {
			return err
		}
		if err := r.Scan(ctx, spread); err != nil && ctx.Err() == nil {
			r.log.Warn("manifest reconciliation failed", "err", err)
		}
		pause = r.cfg.ReconcileInterval - spread
		spread = r.cfg.ReconcileInterval / 2
	}
}

// Scan compares each tenant's manifest with the bucket's contents and repairs differences. It covers
// the tenants that are assigned to this process and due for a scan. The scans start at even intervals
// over the "spread" duration.
//
// An error in one tenant is only logged and counted. Scan returns only errors that affect all
// tenants.
func (r *Reconciler) Scan(ctx context.Context, spread time.Duration) error {
	now, err := r.currentScanTime(ctx)
	if err != nil {
		return err
	}
	tenants, err := r.owner.Tenants(ctx)
	if err != nil {
		return err
	}
	marks, err := r.marks.Refresh(ctx)
	if err != nil {
		return err
	}

	if r.opts.Owns != nil {
		tenants = slices.DeleteFunc(tenants, func(id string) bool { return !r.opts.Owns(id) })
	}
	r.retainTenants(tenants)
	rand.Shuffle(len(tenants), func(i, j int) { tenants[i], tenants[j] = tenants[j], tenants[i] })

	var g errgroup.Group
	g.SetLimit(tenantConcurrency)
	for _, id := range tenants {
		if err := service.Wait(ctx, spread/time.Duration(len(tenants))); err != nil {
			break
		}
		g.Go(func() error { r.scanTenant(ctx, id, now, marks); return nil })
	}
	if err := errors.Join(g.Wait(), ctx.Err()); err != nil {
		return err
	}
	r.metrics.lastScan.Set(float64(r.now().Unix()))
	return nil
}

// scanTime is the time that a bucket scan treats as "now" when it computes the age of objects.
type scanTime struct {
	time.Time

	clockSkewed bool // If true, nothing is deleted based on its age.
}

// currentScanTime returns the current time for deciding whether bucket objects are old enough to
// delete. It uses the earlier of the local time and the object store's time, so that an object must
// be old enough according to both clocks.
func (r *Reconciler) currentScanTime(ctx context.Context) (scanTime, error) {
	now := r.now()
	skewed := !r.opts.ClockCheck.Trusts(now)
	err := r.bkt.Put(ctx, clockKey, bytes.NewReader(nil), 0)
	var o bucket.Object
	if err == nil {
		o, err = r.bkt.Stat(ctx, clockKey)
	}
	if err != nil {
		return scanTime{}, fmt.Errorf("failed to read the current time from object storage: %w", errkind.Transient(err))
	}
	if o.LastModified.Before(now) {
		now = o.LastModified
	}
	return scanTime{now, skewed}, nil
}

// scanTenant compares a tenant's manifest with the bucket and resolves the differences, if a scan of
// the tenant is due. It also records the result.
func (r *Reconciler) scanTenant(
	ctx context.Context, tenantID string, now scanTime, marks map[string]tenantdeletion.Mark,
) {
	t := r.state(tenantID)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.isBlock { // Safe without r.mu, because only the holder of t.mu writes this field.
		return
	}

	deleting, err := r.scanDeletedTenant(ctx, tenantID, t, now, marks)
	if ctx.Err() != nil {
		return
	}
	if deleting || err != nil {
		r.recordResult(tenantID, t, nil, err)
		return
	}

	started := r.now()
	if m, err := r.owner.Poll(ctx, tenantID); err == nil && started.Before(t.nextScan) &&
		(m == nil || m.LastAddedAt() == t.lastAdded) {
		if m == nil { // The manifest is not cached, and no scan is due.
			return
		}
		if err := r.writeIndex(ctx, t, m); err != nil && ctx.Err() == nil {
			r.log.Warn("failed to write bucket index", "tenant", tenantID, "err", err)
		}
		return
	}

	t.nextScan = time.Time{} // If this scan fails, the next one is due immediately.
	p, err := (&scan{r, tenantID, now, t}).run(ctx)
	if ctx.Err() != nil {
		return
	}
	// A settling block is not excluded on purpose, because it may be adopted later.
	if p != nil && p.excluded[excludedSettling] == 0 && !p.unrecordedGaps {
		r.owner.MarkCompared(tenantID)
	}
	if err == nil && !p.listing.isBlock {
		t.nextScan, t.lastAdded = r.nextScan(started, p), p.manifest.LastAddedAt()
		if p.listing.tenantMark && !p.manifest.Deleting() {
			t.nextScan = time.Time{}
			_, err = r.owner.MarkTenantDeleted(ctx, tenantID, r.cfg.TenantDeletionGracePeriod)
		}
		if err == nil {
			err = r.writeIndex(ctx, t, p.manifest)
		}
	}
	r.recordResult(tenantID, t, p, err)
}

// nextScan returns the time of the next scan of the tenant's directory in the bucket. The zero time
// means as soon as possible. Tenants that have had no new blocks for a while are scanned less
// often. The scan is moved earlier if a postponed action, such as a block deletion, becomes due.
func (r *Reconciler) nextScan(listedAt time.Time, p *plan) time.Time {
	if p.needsRescan() {
		return time.Time{}
	}
	lastChange, busy := time.UnixMilli(p.manifest.LastAddedAt()), r.cfg.ReconcileInterval
	for _, f := range p.listing.dirs {
		if f.newest.After(lastChange) {
			lastChange = f.newest
		}
	}
	next := listedAt
	if pause := manifest.PollInterval(listedAt.Sub(lastChange), busy, r.cfg.IdleReconcileInterval); pause > busy {
		next = listedAt.Add(pause - busy/2) // Scans run about every busy interval, so round to the nearest scan.
	}
	if !p.nextDue.IsZero() && p.nextDue.Before(next) {
		return p.nextDue
	}
	return next
}

// state returns the information that r keeps about a tenant between bucket scans. It creates an
// empty record on first use.
func (r *Reconciler) state(tenantID string) *tenantState {
	r.mu.Lock()
	defer r.mu.Unlock()
	t := r.tenants[tenantID]
	if t == nil {
		t = &tenantState{}
		r.tenants[tenantID] = t
	}
	return t
}

// retainTenants discards the in-memory scan state of every tenant that is not in the given list. It
// sorts the list in place.
func (r *Reconciler) retainTenants(tenants []string) {
	// A bucket listing is not sorted by tenant ID, because its keys end in a slash.
	slices.Sort(tenants)
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.tenants, func(id string, _ *tenantState) bool {
		_, found := slices.BinarySearch(tenants, id)
		return !found
	})
	r.updateGauges()
}

// recordResult stores the result of comparing a tenant's list of blocks with the contents of the
// bucket, and reports it in metrics and logs. p is nil if the tenant is being deleted or if the
// comparison failed early.
func (r *Reconciler) recordResult(tenantID string, t *tenantState, p *plan, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	t.failed, t.deleting = err != nil, p == nil && err == nil
	if p != nil {
		if p.listing.isBlock {
			t.isBlock = true
			r.log.Warn("ignoring block at the root of the bucket, set bucket.root_tenant to assign it to a tenant",
				"block", tenantID)
		}
		r.logFindings(tenantID, t.foreign, &p.findings)
		t.findings = p.findings
	}
	r.updateGauges()

	if err == nil {
		r.metrics.scans.WithLabelValues(scanDone).Inc()
		return
	}
	r.metrics.scans.WithLabelValues(scanFailed).Inc()
	level := slog.LevelWarn
	if errkind.Of(err) == errkind.Corrupt {
		level = slog.LevelError
	}
	r.log.Log(context.Background(), level,
		"tenant reconciliation failed: could not sync the manifest with the blocks in the bucket",
		"tenant", tenantID, "err", err)
}

// logFindings logs the problem blocks that a bucket scan has found, up to maxLoggedBlocks.
func (r *Reconciler) logFindings(tenantID string, known map[ulid.ULID]foreignDeletion, p *findings) {
	n := 0
	withinLimit := func() bool { n++; return n <= maxLoggedBlocks }
	// The known map holds the deletions by other systems that the previous scan has already found.
	// They are not logged again.
	for id, d := range p.foreign {
		if _, again := known[id]; !again && withinLimit() {
			r.log.Error("another system is deleting a block that is still in use, compaction of the tenant is paused",
				"tenant", tenantID, "block", id, "evidence", d.evidence)
		}
	}
	for id, reason := range p.corrupt {
		if withinLimit() {
			r.log.Error("objects of a block are missing from the bucket, queries that read the block will fail",
				"tenant", tenantID, "block", id, "reason", reason)
		}
	}
	for id, reason := range p.needsReview {
		if withinLimit() {
			r.log.Warn(
				"block in the bucket not added to the tenant's block list, so queries skip the block",
				"tenant", tenantID, "block", id, "reason", reason)
		}
	}
}

// updateGauges updates the Reconciler's gauge metrics, such as the number of corrupt blocks, with
// the totals over all tenants. The caller must hold r.mu.
func (r *Reconciler) updateGauges() {
	excluded, corrupt, foreign, failing, deleting := map[string]int{}, 0, 0, 0, 0
	for _, t := range r.tenants {
		for reason, n := range t.excluded {
			excluded[reason] += n
		}
		corrupt += len(t.corrupt)
		foreign += len(t.foreign)
		if t.failed {
			failing++
		}
		if t.deleting {
			deleting++
		}
	}

	for _, reason := range excludedReasons {
		r.metrics.excluded.WithLabelValues(reason).Set(float64(excluded[reason]))
	}
	r.metrics.corrupt.Set(float64(corrupt))
	r.metrics.foreign.Set(float64(foreign))
	r.metrics.failing.Set(float64(failing))
	r.metrics.deleting.Set(float64(deleting))
}

// findings returns the problems, such as corrupt blocks, that the last scan of the bucket found for
// the tenant. The caller must not modify the returned maps.
func (r *Reconciler) findings(tenantID string) findings {
	r.mu.Lock()
	defer r.mu.Unlock()
	if t := r.tenants[tenantID]; t != nil {
		return t.findings
	}
	return findings{}
}

// IncompleteBlocks returns the blocks that are in the tenant's manifest but had files missing in
// the last bucket scan. Each map value describes the problem. It returns nil before the first scan.
func (r *Reconciler) IncompleteBlocks(tenantID string) map[ulid.ULID]string {
	return r.findings(tenantID).corrupt
}

// ForeignDeletions returns the Duramen blocks that another system, such as Thanos, has deleted or
// marked for deletion in the last 24 hours. The map values describe the evidence that the last
// bucket scan found.
//
// These blocks stay in the tenant's manifest. The tenant must not be compacted while the result is
// not empty.
func (r *Reconciler) ForeignDeletions(tenantID string) map[ulid.ULID]string {
	now, found := r.now(), map[ulid.ULID]string{}
	for id, d := range r.findings(tenantID).foreign {
		if now.Sub(d.since) < foreignActiveFor {
			found[id] = d.evidence
		}
	}
	return found
}
