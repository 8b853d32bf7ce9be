package tiered

import (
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
	"github.com/duramendb/duramen/internal/ingesterapi"
)

const (
	// pollEvery is how often the bucket is asked for a newer manifest of a tenant that is queried. It is the fallback: in a
	// cluster whoever writes a version announces it, and the next query refreshes at once.
	pollEvery = 10 * time.Second
	// freshFor is how long after a refresh a query does without one, unless a newer version was announced.
	freshFor = pollEvery + 2*time.Second
	// retryAfter is how long after a failed refresh queries do without one that can.
	retryAfter = 3 * time.Second
	// maxManifestAge is how long a manifest may be used that could not be compared with the bucket. Objects of a block stay
	// for longer than that after the block has left the manifest.
	maxManifestAge = 30 * time.Minute
	// refreshWait is how long a query waits for a refresh that it can do without, and pollTimeout how long the poller does.
	refreshWait, pollTimeout = time.Second, 10 * time.Second
	// pollFor is how long after its last query a tenant is polled.
	pollFor = 5 * time.Minute
	// maxPolled bounds the tenants that are polled, those queried last; pollParallel the requests at the same time.
	maxPolled, pollParallel = 1000, 16
	// maxKnown bounds the tenants that are remembered at all.
	maxKnown = 20_000
)

// The warnings of queries that ingesters answered alone, or on an older manifest than the newest.
var (
	errBehind = errors.New("series that were deleted a moment ago may be shown: the bucket, which has the newest list of " +
		"deletions, could not be asked")
	errUnknown = errors.New("samples that were deleted may be shown: the bucket, which knows of deletions, could not be asked " +
		"since this process began")
)

// manifestTracker keeps what a query pins fresh: the manifest of a tenant that is queried is compared with the bucket when a
// newer version was announced, and every 10 s, by run when it runs, else by the queries. A name without a manifest is refreshed
// by its queries alone, so that made-up names cost no more requests than they are queried. Safe for concurrent use.
type manifestTracker struct {
	source  Manifests
	now     func() time.Time
	metrics *metrics

	mu           sync.Mutex
	known        map[string]*knownManifest
	lastSequence sequence
	// departures names the members that are known to have left, since departedAt. What they held is in the bucket alone, so that a
	// query uses no manifest that was refreshed before.
	departures uint64
	departedAt sequence
}

// sequence orders refreshes, by their beginning, and what queries learn.
type sequence uint64

// knownManifest is what is known of a tenant's manifest. Times are zero for never.
type knownManifest struct {
	queried     time.Time
	refreshed   time.Time // when the last refresh that succeeded began
	refreshedAt sequence  // the same
	failed      time.Time // when the last refresh failed, if none has succeeded since
	began       time.Time // when the refresh began that goes on now
	seenEmpty   time.Time // when the tenant last had neither a manifest nor a block
	version     uint64    // of the last refresh; 0 for a name without a manifest

	// floor is the highest that an ingester reported, at floorAt. What lies below it may be in the bucket alone since then.
	floor   int64
	floorAt sequence
	// hidden is the set of the deletions of a manifest, whose selectors take a while to parse.
	hidden   *tombstone.Set
	hiddenOf *manifest.Manifest
}

func newManifestTracker(source Manifests, now func() time.Time, m *metrics) *manifestTracker {
	return &manifestTracker{source: source, now: now, metrics: m, known: map[string]*knownManifest{}}
}

// nextSequence returns that of now: each refresh that begins from now on is later.
func (v *manifestTracker) nextSequence() sequence {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.lastSequence++
	return v.lastSequence
}

// cut returns the time from which on recent data is the whole answer, as far as is known before a query is planned, and how many
// departures are known. A query below the cut needs a manifest that was refreshed later than since. A steady cut stays where it is
// for half an hour: what passes it is made of blocks from then on, and a cached result has to be computed anew.
func (v *manifestTracker) cut(tenantID string, steady bool) (cut int64, departures uint64, since sequence) {
	cut = v.now().Add(-recentRange).UnixMilli()
	if steady {
		cut -= cut % (30 * time.Minute).Milliseconds()
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	since = v.departedAt
	if k := v.known[tenantID]; k != nil && k.floor > cut {
		cut, since = k.floor, max(since, k.floorAt)
	}
	return cut, v.departures, since
}

// learn notes what ingesters said whose answer did not complete a plan.
func (v *manifestTracker) learn(tenantID string, held ingesterapi.Held) {
	now := v.nextSequence()
	v.change(tenantID, func(k *knownManifest) {
		if held.Floor > k.floor {
			k.floor, k.floorAt = held.Floor, now
		}
	})
	v.mu.Lock()
	defer v.mu.Unlock()
	if held.Departures != v.departures {
		v.departures, v.departedAt = held.Departures, now
	}
}

// deletions returns the deletions of a manifest of times that touch mint ≤ t ≤ maxt.
func (v *manifestTracker) deletions(m *manifest.Manifest, mint, maxt int64) (*tombstone.Set, error) {
	if len(m.Deletions) == 0 {
		return nil, nil
	}
	var set *tombstone.Set
	v.change(m.Tenant, func(k *knownManifest) {
		if k.hiddenOf == m {
			set = k.hidden
		}
	})
	if set == nil {
		var err error
		if set, err = tombstone.New(m.Deletions); err != nil {
			return nil, err
		}
		v.change(m.Tenant, func(k *knownManifest) { k.hidden, k.hiddenOf = set, m })
	}
	return set.InRange(mint, maxt), nil
}

// pin returns the manifest for a query. It is the newest of 12 s ago that nobody announced a newer one for, or, when the
// bucket cannot be asked, of half an hour ago at most, but none that was refreshed before since. Else the error is the
// bucket's.
func (v *manifestTracker) pin(ctx context.Context, tenantID string, since sequence) (*manifest.Manifest, error) {
	now := v.now()
	k := v.query(tenantID, now)
	age := now.Sub(k.refreshed)
	usable := !k.refreshed.IsZero() && age >= 0 && age <= maxManifestAge && k.refreshedAt >= since
	if usable && (age <= freshFor && !v.behind(tenantID) || k.failing(now)) {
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
		return nil, fmt.Errorf("what is known of the bucket is %s old, and %s at most is used: %w",
			age.Round(time.Second), maxManifestAge, err)
	default:
		return nil, err
	}
}

// peek returns the manifest for a query that ingesters can answer alone: it is needed for deletions and losses only. It waits a
// second for the bucket. Without an answer it returns the manifest in memory, else an empty one; doubt is the warning for the
// query when deletions may be missing from it.
func (v *manifestTracker) peek(ctx context.Context, tenantID string) (m *manifest.Manifest, doubt error) {
	now := v.now()
	k := v.query(tenantID, now)
	known := v.source.Known(tenantID)
	// A name without a manifest is not polled.
	if known != nil && !v.behind(tenantID) && (known.Version > 0 || now.Sub(k.refreshed) <= freshFor) {
		return known, nil
	}
	if !k.failing(now) {
		ctx, cancel := context.WithTimeout(ctx, refreshWait)
		defer cancel()
		if m, err := v.refresh(ctx, tenantID); err == nil {
			return m, nil
		}
	}
	switch {
	case known != nil && v.behind(tenantID):
		return known, errBehind
	case known != nil:
		return known, nil
	}
	return &manifest.Manifest{Tenant: tenantID}, errUnknown
}

// behind reports that another process has announced a newer version than the one in memory.
func (v *manifestTracker) behind(tenantID string) bool {
	m := v.source.Known(tenantID)
	return m != nil && m.Version < v.source.NewestVersion(tenantID)
}

// behindWarning returns errBehind when a query had to do with an older manifest than the newest.
func (v *manifestTracker) behindWarning(tenantID string) error {
	if now := v.now(); v.behind(tenantID) && v.query(tenantID, now).failing(now) {
		return errBehind
	}
	return nil
}

// failing reports that a refresh has failed lately, or goes on for longer than a query would wait for it.
func (k knownManifest) failing(now time.Time) bool {
	return !k.failed.IsZero() && now.Sub(k.failed) <= retryAfter || !k.began.IsZero() && now.Sub(k.began) > refreshWait
}

// refresh asks the bucket for the newest manifest.
func (v *manifestTracker) refresh(ctx context.Context, tenantID string) (*manifest.Manifest, error) {
	began, at := v.now(), v.nextSequence()
	v.change(tenantID, func(k *knownManifest) {
		if k.began.IsZero() {
			k.began = began
		}
	})
	v.metrics.manifestRefreshes.Inc()
	m, err := v.source.Refresh(ctx, tenantID)
	v.change(tenantID, func(k *knownManifest) {
		k.began = time.Time{}
		switch {
		case err == nil && k.refreshedAt < at:
			k.refreshed, k.refreshedAt, k.failed, k.version = began, at, time.Time{}, m.Version
		case err != nil && k.refreshedAt < at && !errors.Is(err, context.Canceled):
			k.failed = v.now()
		}
	})
	if err != nil {
		v.metrics.manifestRefreshFailures.Inc()
		return nil, err
	}
	return m, nil
}

// refuseUnlisted returns an error when a tenant has blocks in the bucket and no manifest: an answer without them would be a
// part.
func (v *manifestTracker) refuseUnlisted(ctx context.Context, tenantID string) error {
	now := v.now()
	if age := now.Sub(v.query(tenantID, now).seenEmpty); age >= 0 && age <= freshFor {
		return nil
	}
	id, err := v.source.Unlisted(ctx, tenantID)
	switch {
	case err != nil:
		return err
	case id != ulid.ULID{}:
		return errkind.New(errkind.Unavailable, "there is none, and block %s lies in the bucket: until the tenant's folder has "+
			"been compared with its manifest (manifest.reconcile_interval), nobody knows what it holds", id)
	}
	v.change(tenantID, func(k *knownManifest) { k.seenEmpty = now })
	return nil
}

// query notes a query and returns what is known of the tenant.
func (v *manifestTracker) query(tenantID string, now time.Time) knownManifest {
	v.mu.Lock()
	defer v.mu.Unlock()
	k := v.known[tenantID]
	if k == nil {
		for other := range v.known {
			if len(v.known) < maxKnown {
				break
			}
			delete(v.known, other) // any: its next query finds out again
		}
		k = &knownManifest{}
		v.known[tenantID] = k
	}
	k.queried = now
	return *k
}

func (v *manifestTracker) change(tenantID string, f func(*knownManifest)) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if k := v.known[tenantID]; k != nil {
		f(k)
	}
}

// run polls until ctx ends, and waits for all refreshes that it began.
func (v *manifestTracker) run(ctx context.Context) error {
	tick := time.NewTicker(pollEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
			v.poll(ctx)
		}
	}
}

func (v *manifestTracker) poll(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	var refreshes errgroup.Group
	refreshes.SetLimit(pollParallel)
	for _, tenantID := range v.due() {
		refreshes.Go(func() error {
			_, _ = v.refresh(ctx, tenantID) // counted; a query that needs it meets the error as well
			return nil
		})
	}
	_ = refreshes.Wait() // none returns an error
}

// due returns the tenants to poll and forgets those of whom nothing is worth knowing.
func (v *manifestTracker) due() (tenants []string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	now := v.now()
	for id, k := range v.known {
		switch {
		case now.Sub(k.queried) <= pollFor:
			if k.version > 0 || k.refreshed.IsZero() {
				tenants = append(tenants, id)
			}
		case now.Sub(k.refreshed) > maxManifestAge:
			delete(v.known, id)
		}
	}
	slices.SortFunc(tenants, func(a, b string) int { return v.known[b].queried.Compare(v.known[a].queried) })
	tenants = tenants[:min(len(tenants), maxPolled)]
	return tenants
}
