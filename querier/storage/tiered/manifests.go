package tiered

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/incomplete"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

const (
	// pollInterval is how often the bucket is checked for a newer manifest of a recently queried
	// tenant. Polling is a fallback. In a cluster, the writer of a version announces it, and the
	// next query refreshes immediately.
	pollInterval = 10 * time.Second
	// freshnessPeriod is how long queries use a refreshed manifest without another refresh, unless
	// a newer version was announced.
	freshnessPeriod = pollInterval + 2*time.Second
	// refreshBackoff is how long queries keep using the manifest in memory, without trying the
	// bucket, after a manifest refresh has failed.
	refreshBackoff = 3 * time.Second
	// maxManifestAge is how long a manifest may be used while it cannot be refreshed. The objects
	// of a block stay in the bucket for longer than this after the block is removed from the
	// manifest.
	maxManifestAge = 30 * time.Minute
	// refreshWait limits how long a query waits for a manifest refresh if it can fall back to the
	// manifest in memory. pollTimeout limits one round of background refreshes.
	refreshWait, pollTimeout = time.Second, 10 * time.Second
	// slowBucketWait is how long a bucket that has not responded counts as slow instead of unavailable.
	slowBucketWait = 5 * time.Second
	// pollIdleTimeout is how long a tenant is polled after its last query.
	pollIdleTimeout = 5 * time.Minute
	// maxPolledTenants limits polling to the most recently queried tenants. pollConcurrency limits
	// the concurrent bucket requests.
	maxPolledTenants, pollConcurrency = 1000, 16
	// maxTrackedTenants limits the number of tenants whose state is kept in memory.
	maxTrackedTenants = 20_000
)

// These warnings are added to a query that could not read the tenant's newest manifest. The query may
// return deleted samples. It also cannot report lost ranges, so both warnings are gaps.
var (
	errManifestBehind = fmt.Errorf("recently deleted series may be shown: could not read the newest list of "+
		"deletions from the bucket; %w", errLossUnknown)
	errManifestUnknown = fmt.Errorf("deleted samples may be shown: could not read the list of deletions from the "+
		"bucket, and no copy is in memory; %w", errLossUnknown)

	errLossUnknown = incomplete.Warning("samples", "that list also records data loss")
)

// errManifestLost is added to a query while Manifests.HistoryLost is true.
var errManifestLost = incomplete.Warning("samples", "the bucket has lost the tenant's manifest (block list)")

// manifestTracker keeps the manifests of queried tenants up to date. A background loop refreshes each
// manifest every pollInterval, and when another process reports a newer version. If that loop is not
// running, a query refreshes an outdated manifest itself. The tracker is safe for concurrent use.
//
// A tenant that has no manifest is not polled, so that queries for arbitrary tenant IDs cause no
// background requests.
type manifestTracker struct {
	source  Manifests
	now     func() time.Time
	metrics *metrics

	mu           sync.Mutex
	tenants      map[string]*manifestState
	lastSequence sequence
	// departures identifies the set of ingesters that have left the ring or lost samples, and
	// departedAt is when this process learned of it. The data of these ingesters exists only in the
	// bucket, so queries must not use a manifest that was refreshed before departedAt.
	departures uint64
	departedAt sequence
}

// sequence is a counter value that serves as a logical timestamp. It orders two events: an ingester
// reports that samples have moved to the bucket, and the querier starts to reload the tenant's list
// of blocks. The list is certain to include those samples only if the reload started later.
type sequence uint64

// manifestState records when one tenant's manifest was last queried and reloaded. A zero time means
// that the event has not happened yet.
type manifestState struct {
	queried      time.Time
	refreshed    time.Time // start of the last successful refresh
	refreshedAt  sequence  // logical time of refreshed
	failed       time.Time // time of the last failed refresh; zero after a success
	refreshStart time.Time // start of the refresh in progress
	slowUntil    time.Time // time at which awaitNewest stops waiting; zero after a successful refresh
	seenEmpty    time.Time // last time that the tenant had neither a manifest nor a block
	version      uint64    // result of the last refresh; 0 if the tenant has no manifest

	// floor is the latest time from which an ingester has reported that it still holds all samples,
	// and floorAt is when it reported this. Older samples may exist only in the bucket.
	floor   int64
	floorAt sequence
	// deletions caches the parsed series deletions of the manifest deletionsOf, because parsing
	// their selectors is slow.
	deletions   *tombstone.Set
	deletionsOf *manifest.Manifest
}

func newManifestTracker(source Manifests, now func() time.Time, m *metrics) *manifestTracker {
	return &manifestTracker{source: source, now: now, metrics: m, tenants: map[string]*manifestState{}}
}

// nextSequence returns the next value of a counter that serves as a logical clock. Callers compare
// these values to determine whether a reload of a tenant's block list started after some event.
// Every reload that starts after this call gets a higher value.
func (v *manifestTracker) nextSequence() sequence {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.lastSequence++
	return v.lastSequence
}

// cut returns the timestamp at which a query switches from blocks to ingesters. Samples at or after
// it are read only from ingesters. If the "stable" argument is true, the timestamp advances in
// steps of 30 minutes, so that cached query results stay valid longer.
//
// The other two results track samples that have moved from ingesters to the bucket:
//   - departures: a number that changes when an ingester leaves the ring.
//   - since: when this process last learned of such a move. The query must use a list of blocks
//     that was loaded later, or it could miss these samples.
func (v *manifestTracker) cut(tenantID string, stable bool) (cut int64, departures uint64, since sequence) {
	cut = v.now().Add(-recentRange).UnixMilli()
	if stable {
		cut -= cut % (30 * time.Minute).Milliseconds()
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	since = v.departedAt
	if k := v.tenants[tenantID]; k != nil && k.floor > cut {
		cut, since = k.floor, max(since, k.floorAt)
	}
	return cut, v.departures, since
}

// recordCoverage records the ingesters' report of which samples they still hold. If they hold fewer
// than before, because they deleted local blocks or left the ring, later queries reload the tenant's
// manifest to find the other samples in the bucket.
func (v *manifestTracker) recordCoverage(tenantID string, coverage ingesterapi.Coverage) {
	now := v.nextSequence()
	v.update(tenantID, func(k *manifestState) {
		if coverage.Floor > k.floor {
			k.floor, k.floorAt = coverage.Floor, now
		}
	})
	v.mu.Lock()
	defer v.mu.Unlock()
	if coverage.Departures != v.departures {
		v.departures, v.departedAt = coverage.Departures, now
	}
}

// deletions returns the tenant's series deletion requests that overlap [mint, maxt]. It returns nil
// if m records no deletion requests at all.
func (v *manifestTracker) deletions(m *manifest.Manifest, mint, maxt int64) (*tombstone.Set, error) {
	if len(m.Deletions) == 0 {
		return nil, nil
	}

	var set *tombstone.Set
	v.update(m.Tenant, func(k *manifestState) {
		if k.deletionsOf == m {
			set = k.deletions
		}
	})
	if set == nil {
		var err error
		if set, err = tombstone.New(m.Deletions); err != nil {
			return nil, err
		}
		v.update(m.Tenant, func(k *manifestState) { k.deletions, k.deletionsOf = set, m })
	}
	return set.InRange(mint, maxt), nil
}

// pin returns the tenant's manifest for a query to use. It returns the cached manifest if that is
// recent and no newer version is known, and otherwise reloads it from the bucket. If the reload fails,
// pin can fall back to a cached manifest that is at most maxManifestAge old.
//
// To require a manifest that was loaded after some event, call nextSequence at that event and pass
// its result as the "since" argument.
func (v *manifestTracker) pin(ctx context.Context, tenantID string, since sequence) (*manifest.Manifest, error) {
	now := v.now()
	k := v.recordQuery(tenantID, now)
	age := now.Sub(k.refreshed)
	usable := !k.refreshed.IsZero() && age >= 0 && age <= maxManifestAge && k.refreshedAt >= since
	if usable && (age <= freshnessPeriod && !v.behind(tenantID) || k.failing(now)) {
		return v.source.Current(ctx, tenantID)
	}

	waitCtx, cancel := ctx, context.CancelFunc(func() {})
	if usable {
		waitCtx, cancel = context.WithTimeout(ctx, refreshWait)
	}
	defer cancel()
	m, err := v.refresh(waitCtx, tenantID)
	switch {
	case err == nil:
		return m, nil
	case usable && ctx.Err() == nil && errkind.Of(err) != errkind.Corrupt:
		return v.source.Current(ctx, tenantID)
	case !k.refreshed.IsZero() && age > maxManifestAge && errkind.Of(err) == errkind.Unavailable:
		v.metrics.manifestStale.Inc()
		return nil, fmt.Errorf("the tenant's block manifest was last refreshed %s ago, which exceeds the "+
			"limit of %s: %w", age.Round(time.Second), maxManifestAge, err)
	default:
		return nil, err
	}
}

// peek returns the tenant's manifest for a query that reads only from ingesters. Such a query needs the
// manifest only to hide deleted series and to warn about lost samples, so peek waits at most
// refreshWait for the bucket.
//
// If the bucket cannot be read, peek returns the cached manifest or an empty one. It also returns a
// warning if there is no cached manifest, or if it is known to be outdated.
func (v *manifestTracker) peek(ctx context.Context, tenantID string) (m *manifest.Manifest, warning error) {
	now := v.now()
	k := v.recordQuery(tenantID, now)
	known := v.source.Summary(tenantID)
	if known != nil && !v.behind(tenantID) && !k.expired(known, now) {
		return known, nil
	}

	if !k.failing(now) {
		// A refresh that is already in progress has used a part of the wait.
		ctx, cancel := context.WithTimeout(ctx, refreshWait-now.Sub(cmp.Or(k.refreshStart, now)))
		defer cancel()
		if m, err := v.refresh(ctx, tenantID); err == nil {
			return m, nil
		}
		known = v.source.Summary(tenantID) // The other refresh may have succeeded.
	}

	switch {
	case known != nil && v.behind(tenantID):
		return known, errManifestBehind
	case known != nil:
		return known, nil
	}
	return &manifest.Manifest{Tenant: tenantID}, errManifestUnknown
}

// expired reports whether peek must try to refresh the cached manifest because the tenant is not polled. This
// applies to idle tenants, and to tenants without a manifest.
func (k manifestState) expired(known *manifest.Manifest, now time.Time) bool {
	if known.Version == 0 {
		return now.Sub(k.refreshed) > freshnessPeriod
	}
	return now.Sub(k.refreshed) > pollIdleTimeout && now.Sub(k.failed) > pollIdleTimeout
}

// awaitNewest refreshes a manifest that is missing, is known to be outdated, or belongs to an idle tenant. It
// waits longer than pin and peek, so that a slow bucket causes no gap. All calls share one slowBucketWait until a
// refresh succeeds, so an outage delays only the first reads.
func (v *manifestTracker) awaitNewest(ctx context.Context, tenantID string) {
	now := v.now()
	k := v.recordQuery(tenantID, now)
	known := v.source.Summary(tenantID)
	// The state of a tenant without a manifest expires within seconds, so an outage would delay most of its reads.
	idle := known != nil && known.Version > 0 && k.expired(known, now)
	if known != nil && !v.behind(tenantID) && !idle {
		return
	}

	wait := k.slowDeadline(now).Sub(now)
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/2) // A rule must still have time for its evaluation.
	}
	if wait <= 0 {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	for range 3 { // Another version may be announced during a refresh.
		// After a failure, pin or peek returns the error or a warning.
		if _, err := v.refresh(ctx, tenantID); err != nil || !v.behind(tenantID) {
			return
		}
	}
}

// slowDeadline returns the time at which a read that starts now stops waiting for the bucket. It ignores
// old failures, because they say nothing about the current state of the bucket.
func (k manifestState) slowDeadline(now time.Time) time.Time {
	if k.slowUntil.IsZero() || k.refreshStart.IsZero() && now.Sub(k.failed) > 2*pollInterval {
		return now.Add(slowBucketWait)
	}
	return k.slowUntil
}

// behind reports whether this process's copy of the tenant's manifest is known to be outdated, because
// another process has reported a newer version.
func (v *manifestTracker) behind(tenantID string) bool {
	m := v.source.Summary(tenantID)
	return m != nil && m.Version < v.source.NewestVersion(tenantID)
}

// behindWarning returns errManifestBehind if m, a result of pin, is older than the version that was announced
// before that call. Otherwise it returns nil.
func (v *manifestTracker) behindWarning(tenantID string, m *manifest.Manifest, announced uint64) error {
	// A successful refresh lowers NewestVersion if the announced version does not exist in the bucket.
	if m.Version < min(announced, v.source.NewestVersion(tenantID)) {
		return errManifestBehind
	}
	return nil
}

// lostWarning returns errManifestLost if the bucket has lost the tenant's manifest. Otherwise it returns nil.
func (v *manifestTracker) lostWarning(tenantID string) error {
	if v.source.HistoryLost(tenantID) {
		return errManifestLost
	}
	return nil
}

// failing reports whether attempts to reload the tenant's list of blocks from the bucket are
// failing. That is the case if the last failure is at most refreshBackoff old, or if the current
// attempt has been running for longer than refreshWait.
func (k manifestState) failing(now time.Time) bool {
	return !k.failed.IsZero() && now.Sub(k.failed) <= refreshBackoff ||
		!k.refreshStart.IsZero() && now.Sub(k.refreshStart) > refreshWait
}

// refresh reads the tenant's newest manifest from the bucket, and records whether the read succeeded.
func (v *manifestTracker) refresh(ctx context.Context, tenantID string) (*manifest.Manifest, error) {
	began, at := v.now(), v.nextSequence()
	var previous sequence
	v.update(tenantID, func(k *manifestState) {
		previous = k.refreshedAt
		k.slowUntil = k.slowDeadline(began)
		if k.refreshStart.IsZero() {
			k.refreshStart = began
		}
	})

	v.metrics.manifestRefreshes.Inc()
	m, err := v.source.Refresh(ctx, tenantID)
	timedOut := ctx.Err() != nil
	v.update(tenantID, func(k *manifestState) {
		k.refreshStart = time.Time{}
		switch {
		case err == nil && k.refreshedAt < at:
			k.refreshed, k.refreshedAt, k.failed, k.version = began, at, time.Time{}, m.Version
			k.slowUntil = time.Time{}
		case timedOut && k.refreshedAt != previous: // The bucket responded to a concurrent refresh.
		case err != nil && k.refreshedAt < at && !errors.Is(err, context.Canceled):
			k.failed = v.now()
			if !timedOut {
				k.slowUntil = k.failed
			}
		}
	})
	if err != nil {
		v.metrics.manifestRefreshFailures.Inc()
		return nil, err
	}
	return m, nil
}

// checkUnlisted is called for a tenant that has no manifest. It returns an error if the bucket
// nevertheless holds blocks of that tenant, because query results would be incomplete without them.
func (v *manifestTracker) checkUnlisted(ctx context.Context, tenantID string) error {
	now := v.now()
	if age := now.Sub(v.recordQuery(tenantID, now).seenEmpty); age >= 0 && age <= freshnessPeriod {
		return nil
	}

	id, err := v.source.FindUnlistedBlock(ctx, tenantID)
	switch {
	case err != nil:
		return err
	case id != ulid.ULID{}:
		return errkind.New(errkind.Unavailable,
			"the tenant has no manifest (block list) yet, although block %s is in the bucket; wait for the next "+
				"bucket scan to create the manifest (manifest.reconcile_interval)", id)
	}
	v.update(tenantID, func(k *manifestState) { k.seenEmpty = now })
	return nil
}

// recordQuery records the time of a tenant's latest query. It returns a copy of the tenant's
// manifestState, which tells when the tenant's cached list of blocks was last refreshed.
func (v *manifestTracker) recordQuery(tenantID string, now time.Time) manifestState {
	v.mu.Lock()
	defer v.mu.Unlock()
	k := v.tenants[tenantID]
	if k == nil {
		for other := range v.tenants {
			if len(v.tenants) < maxTrackedTenants {
				break
			}
			delete(v.tenants, other) // Evict any tenant. Its next query rebuilds the state.
		}
		k = &manifestState{}
		v.tenants[tenantID] = k
	}
	k.queried = now
	return *k
}

// update calls f with the information that v keeps about the tenant's manifest. It holds v.mu during
// the call, and does nothing for an unknown tenant.
func (v *manifestTracker) update(tenantID string, f func(*manifestState)) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if k := v.tenants[tenantID]; k != nil {
		f(k)
	}
}

// run polls the manifests of recently queried tenants until ctx is done. No refresh is running when
// it returns.
func (v *manifestTracker) run(ctx context.Context) error {
	for range service.Ticks(ctx, service.Schedule{Interval: pollInterval}) {
		v.poll(ctx)
	}
	return ctx.Err()
}

// poll reloads the manifest of each tenant that is due for a periodic refresh.
func (v *manifestTracker) poll(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	var refreshes errgroup.Group
	refreshes.SetLimit(pollConcurrency)
	for _, tenantID := range v.due() {
		refreshes.Go(func() error {
			_, _ = v.refresh(ctx, tenantID) // A metric counts failures, and queries that need the manifest report them.
			return nil
		})
	}
	_ = refreshes.Wait() // The goroutines never return an error.
}

// due returns the tenants whose cached manifest needs a background refresh. The most recently queried
// tenant comes first. As a side effect, due stops tracking idle tenants whose cached manifest has
// expired.
func (v *manifestTracker) due() (tenants []string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	now := v.now()
	for id, k := range v.tenants {
		switch {
		case now.Sub(k.queried) <= pollIdleTimeout:
			if k.version > 0 || k.refreshed.IsZero() {
				tenants = append(tenants, id)
			}
		case now.Sub(k.refreshed) > maxManifestAge:
			delete(v.tenants, id)
		}
	}

	slices.SortFunc(tenants, func(a, b string) int { return v.tenants[b].queried.Compare(v.tenants[a].queried) })
	tenants = tenants[:min(len(tenants), maxPolledTenants)]
	return tenants
}
