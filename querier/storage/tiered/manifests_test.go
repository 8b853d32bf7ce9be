package tiered

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/querytest"
)

// flakyManifests is a manifest source whose bucket can fail or hang. It counts refreshes by tenant.
type flakyManifests struct {
	querytest.NoDeletions

	mu        sync.Mutex
	err       error
	hang      bool
	newest    uint64 // newest version in the bucket
	announced uint64 // version announced by another process
	known     uint64
	refreshes map[string]int
}

func (m *flakyManifests) set(change func(*flakyManifests)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change(m)
}

func (*flakyManifests) FindUnlistedBlock(context.Context, string) (ulid.ULID, error) {
	return ulid.ULID{}, nil
}

func (m *flakyManifests) Summary(string) *manifest.Manifest {
	if m.announced == 0 {
		return nil
	}
	return &manifest.Manifest{Version: m.known}
}

func (m *flakyManifests) NewestVersion(string) uint64 { return m.announced }

func (m *flakyManifests) Current(context.Context, string) (*manifest.Manifest, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return &manifest.Manifest{Version: m.known}, nil
}

func (m *flakyManifests) Refresh(ctx context.Context, id string) (*manifest.Manifest, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.refreshes[id]++
	if m.hang {
		m.mu.Unlock()
		<-ctx.Done()
		m.mu.Lock()
		return nil, fmt.Errorf("bucket in Hamburg: %w", ctx.Err())
	}
	if m.err != nil {
		return nil, m.err
	}
	m.known = m.newest
	return &manifest.Manifest{Version: m.known}, nil
}

// withTracker runs f with a fake clock and a new manifestTracker. If polled is true, the tracker
// polls in the background.
func withTracker(t *testing.T, polled bool, f func(t *testing.T, v *manifestTracker, m *flakyManifests)) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		m := &flakyManifests{newest: 1, refreshes: map[string]int{}}
		v := newManifestTracker(m, time.Now, newMetrics(nil))
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		if polled {
			wg.Go(func() { _ = v.run(ctx) })
		}
		f(t, v, m)
		cancel()
		wg.Wait()
	})
}

func TestManifestIsUsedFor30MinutesWithoutBucket(t *testing.T) {
	for _, polled := range []bool{false, true} {
		withTracker(t, polled, func(t *testing.T, v *manifestTracker, m *flakyManifests) {
			_, err := v.pin(t.Context(), "a", 0)
			require.NoError(t, err)
			m.set(func(m *flakyManifests) {
				m.err = errkind.New(errkind.Unavailable, "bucket in Hamburg: connection refused")
			})
			for range 29 {
				time.Sleep(time.Minute)
				got, err := v.pin(t.Context(), "a", 0)
				require.NoError(t, err)
				require.EqualValues(t, 1, got.Version)
			}
			time.Sleep(time.Minute + time.Second)
			_, err = v.pin(t.Context(), "a", 0)
			require.Equal(t, errkind.Unavailable, errkind.Of(err))
			require.ErrorContains(t, err, "bucket in Hamburg")
			require.ErrorContains(t, err, "last refreshed 30m1s ago, which exceeds the limit of 30m0s")
			require.InDelta(t, 1, testutil.ToFloat64(v.metrics.manifestStale), 0)
			_, err = v.pin(t.Context(), "b", 0)
			require.Equal(t, errkind.Unavailable, errkind.Of(err), "a tenant that was never refreshed has no fallback")

			m.set(func(m *flakyManifests) { m.err, m.newest = nil, 2 })
			got, err := v.pin(t.Context(), "a", 0)
			require.NoError(t, err)
			require.EqualValues(t, 2, got.Version)
		})
	}
}

// A query on an outdated manifest may return deleted series, so it must get a warning.
func TestOutdatedManifestCausesWarning(t *testing.T) {
	withTracker(t, false, func(t *testing.T, v *manifestTracker, m *flakyManifests) {
		pin := func(version uint64) (warning error) {
			got, err := v.pin(t.Context(), "a", 0)
			require.NoError(t, err)
			require.Equal(t, version, got.Version)
			return v.behindWarning("a", got, m.announced)
		}
		require.NoError(t, pin(1))
		m.announced, m.newest, m.err = 2, 2, querytest.ErrBroken
		require.ErrorIs(t, pin(1), errManifestBehind)
		m.err = nil
		time.Sleep(2 * refreshBackoff)
		require.NoError(t, pin(2))
	})
}

func TestHangingBucketDelaysFewQueries(t *testing.T) {
	for _, polled := range []bool{false, true} {
		withTracker(t, polled, func(t *testing.T, v *manifestTracker, m *flakyManifests) {
			_, err := v.pin(t.Context(), "a", 0)
			require.NoError(t, err)
			m.set(func(m *flakyManifests) { m.hang = true })
			waited := 0
			for range 200 {
				time.Sleep(500 * time.Millisecond)
				began := time.Now()
				_, err := v.pin(t.Context(), "a", 0)
				require.NoError(t, err)
				require.LessOrEqual(t, time.Since(began), refreshWait)
				if time.Since(began) > 0 {
					waited++
				}
			}
			require.LessOrEqual(t, waited, 30, "too many of the 200 queries waited")
		})
	}
}

func TestCorruptManifestHasNoFallback(t *testing.T) {
	withTracker(t, false, func(t *testing.T, v *manifestTracker, m *flakyManifests) {
		_, err := v.pin(t.Context(), "a", 0)
		require.NoError(t, err)
		m.set(func(m *flakyManifests) { m.err = errkind.New(errkind.Corrupt, "manifest 2 is corrupt") })
		time.Sleep(time.Minute)
		_, err = v.pin(t.Context(), "a", 0)
		require.Equal(t, errkind.Corrupt, errkind.Of(err))

		// There is also no fallback after the query's own deadline.
		m.set(func(m *flakyManifests) { m.err, m.hang = nil, true })
		time.Sleep(time.Minute)
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		_, err = v.pin(ctx, "a", 0)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestOnlyQueriedTenantsArePolled(t *testing.T) {
	withTracker(t, true, func(t *testing.T, v *manifestTracker, m *flakyManifests) {
		takeRefreshes := func(id string) (n int) {
			m.set(func(m *flakyManifests) { n = m.refreshes[id]; m.refreshes[id] = 0 })
			return n
		}
		for _, id := range []string{"busy", "idle"} {
			_, err := v.pin(t.Context(), id, 0)
			require.NoError(t, err)
		}
		for range 10 {
			time.Sleep(time.Minute)
			_, err := v.pin(t.Context(), "busy", 0)
			require.NoError(t, err)
		}
		require.InDelta(t, 600/pollInterval.Seconds(), takeRefreshes("busy"), 3)
		require.InDelta(t, pollIdleTimeout.Seconds()/pollInterval.Seconds(), takeRefreshes("idle"), 3)
		time.Sleep(time.Hour)
		takeRefreshes("busy")
		time.Sleep(time.Hour)
		require.Zero(t, takeRefreshes("busy"))
		v.mu.Lock()
		defer v.mu.Unlock()
		require.Empty(t, v.tenants, "expired tenants must be removed")
	})
}

// An unknown tenant ID must cause bucket requests only when it is queried.
func TestTenantsWithoutManifestAreNotPolled(t *testing.T) {
	withTracker(t, true, func(t *testing.T, v *manifestTracker, m *flakyManifests) {
		m.set(func(m *flakyManifests) { m.newest = 0 })
		for range 100 {
			_, err := v.pin(t.Context(), "nobody", 0)
			require.NoError(t, err)
		}
		time.Sleep(pollIdleTimeout)
		m.set(func(m *flakyManifests) { require.Equal(t, 1, m.refreshes["nobody"]) })
	})
}

func TestTrackedTenantsAreLimited(t *testing.T) {
	v := newManifestTracker(&flakyManifests{refreshes: map[string]int{}}, clock, newMetrics(nil))
	for i := range maxTrackedTenants + 10 {
		v.recordQuery(fmt.Sprint(i), now)
	}
	require.Len(t, v.tenants, maxTrackedTenants)
	require.Len(t, v.due(), maxPolledTenants)
}

// delayedManifests has no cached manifest until a refresh has finished, which takes the given time.
type delayedManifests struct {
	*manifest.Owner
	delay time.Duration
}

func (m delayedManifests) Refresh(ctx context.Context, tenantID string) (*manifest.Manifest, error) {
	if err := service.Wait(ctx, m.delay); err != nil {
		return nil, err
	}
	return m.Owner.Refresh(ctx, tenantID)
}

func TestReadWithoutWarningsWaitsOnlyForSlowBucket(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		open := func(delay time.Duration) *Storage {
			source := delayedManifests{manifest.NewOwner(bucket.NewInMemory(), time.Now, nopLog, nil), delay}
			return New(Options{}, querytest.EmptyRecent{TB: t}, &recordingStore{t: t}, source, noLimits, time.Now,
				nopLog, nil)
		}
		at := time.Now().UnixMilli()
		require.Empty(t, selectAll(t, open(3*refreshWait), at, at))

		stalled, start := open(time.Hour), time.Now()
		for range 10 {
			require.ErrorIs(t, selectError(t, stalled, at, at), errManifestUnknown)
		}
		require.Equal(t, slowBucketWait, time.Since(start))

		time.Sleep(time.Minute)
		stalled.manifests.source = open(3 * refreshWait).manifests.source
		require.Empty(t, selectAll(t, stalled, at, at), "an earlier outage must not shorten the wait")
	})
}

func TestQueriesShareTheWaitForStalledRefresh(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		source := delayedManifests{manifest.NewOwner(bucket.NewInMemory(), time.Now, nopLog, nil), time.Hour}
		v, start := newManifestTracker(source, time.Now, newMetrics(nil)), time.Now()
		var first sync.WaitGroup
		defer first.Wait()
		first.Go(func() { _, _ = v.pin(t.Context(), tenantID, 0) })

		time.Sleep(refreshWait - time.Millisecond)
		_, warning := v.peek(t.Context(), tenantID)
		require.ErrorIs(t, warning, errManifestUnknown)
		require.Equal(t, refreshWait, time.Since(start))
	})
}

// A query that joins a refresh has only the rest of refreshWait, so its timeout says nothing about the bucket.
func TestShortWaitDoesNotMarkBucketAsFailing(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		source := delayedManifests{manifest.NewOwner(bucket.NewInMemory(), time.Now, nopLog, nil), refreshWait * 3 / 4}
		v := newManifestTracker(source, time.Now, newMetrics(nil))
		var first sync.WaitGroup
		defer first.Wait()
		first.Go(func() { _, _ = v.pin(t.Context(), tenantID, 0) })

		time.Sleep(refreshWait / 2)
		_, warning := v.peek(t.Context(), tenantID)
		require.NoError(t, warning)
		require.False(t, v.recordQuery(tenantID, time.Now()).failing(time.Now()))
	})
}

// Announcements can be lost, and an idle tenant is not polled.
func TestRecentQueryRefreshesManifestOfIdleTenant(t *testing.T) {
	withTracker(t, true, func(t *testing.T, v *manifestTracker, m *flakyManifests) {
		m.set(func(m *flakyManifests) { m.announced = 1 })
		for i, idle := range []time.Duration{0, 3 * pollIdleTimeout, 24 * time.Hour} {
			time.Sleep(idle)
			m.set(func(m *flakyManifests) { m.newest = uint64(i + 1) })
			got, warning := v.peek(t.Context(), "a")
			require.NoError(t, warning)
			require.EqualValues(t, i+1, got.Version)
		}
	})
}

// slowBucket adds a random latency to each request.
type slowBucket struct {
	bucket.Bucket
	r *rand.Rand
	m sync.Mutex
}

func (b *slowBucket) wait() {
	b.m.Lock()
	d := 20*time.Millisecond + time.Duration(b.r.IntN(400))*time.Millisecond
	b.m.Unlock()
	time.Sleep(d)
}

func (b *slowBucket) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	b.wait()
	return b.Bucket.Get(ctx, key)
}

func (b *slowBucket) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	b.wait()
	return b.Bucket.PutIfAbsent(ctx, key, data)
}

func (b *slowBucket) List(ctx context.Context, prefix string, recursive bool, fn func(bucket.Object) error) error {
	b.wait()
	return b.Bucket.List(ctx, prefix, recursive, fn)
}

// TestBlockIsVisibleToAnotherProcessWithinSeconds adds 200 blocks in one process and queries them
// in a second process. The second process either receives announcements or shares only the bucket.
func TestBlockIsVisibleToAnotherProcessWithinSeconds(t *testing.T) {
	if testing.Short() {
		t.Skip("takes several CPU-seconds")
	}

	for _, polled := range []bool{true, false} {
		for announced, maxDelay := range map[bool]time.Duration{
			true: 2 * time.Second, false: freshnessPeriod + 2*time.Second,
		} {
			t.Run(fmt.Sprintf("polled %t announced %t", polled, announced), func(t *testing.T) {
				faketime.Test(t, func(t *testing.T) { testBlockVisibility(t, polled, announced, maxDelay) })
			})
		}
	}
}

func testBlockVisibility(t *testing.T, polled, announced bool, maxDelay time.Duration) {
	const flushes = 200
	r := rand.New(rand.NewPCG(1, 2))
	bkt := &slowBucket{Bucket: bucket.NewInMemory(), r: rand.New(rand.NewPCG(3, 4))}
	writer := manifest.NewOwner(bkt, time.Now, nopLog, nil)
	store := &recordingStore{t: t}
	reader := manifest.NewOwner(bkt, time.Now, nopLog, nil)
	if announced {
		writer.OnChange(reader.NoteVersion)
	}
	q := New(Options{}, querytest.EmptyRecent{TB: t}, store, reader, noLimits, time.Now, nopLog, nil)
	if polled {
		s := service.NewService("poller", service.Phases{Running: q.Run})
		require.NoError(t, s.Start(t.Context()))
		defer func() { require.NoError(t, s.Stop()) }()
	}
	old := time.Now().Add(-24 * time.Hour).UnixMilli()
	visible := func(id ulid.ULID) bool {
		sq, err := queryable{q}.Querier(old, old+hour)
		require.NoError(t, err)
		require.NoError(t, sq.Select(tenantContext(t, tenantID), false, nil, matchAll).Err())
		require.NoError(t, sq.Close())
		return store.has(id)
	}
	var worst, sum time.Duration
	for i := range flushes {
		time.Sleep(time.Duration(r.IntN(10_000)) * time.Millisecond)
		if r.IntN(20) == 0 {
			time.Sleep(20 * time.Minute) // The tenant becomes idle.
		}
		id := querytest.BlockID(uint64(i + 1))
		uploaded := time.Now()
		_, err := writer.Add(t.Context(), tenantID,
			manifest.Block{ULID: id, MinTime: old, MaxTime: old + hour, Level: 1})
		require.NoError(t, err)
		if r.IntN(4) == 0 {
			time.Sleep(time.Duration(r.IntN(4000)) * time.Millisecond)
		}
		var took time.Duration // time from the upload to the start of the first query that sees the block
		for !visible(id) {
			time.Sleep(50 * time.Millisecond)
			took = time.Since(uploaded)
		}
		worst, sum = max(worst, took), sum+took
	}
	t.Logf("%d blocks of another process became visible %s after the upload on average, and after %s at most",
		flushes, (sum / flushes).Round(time.Millisecond), worst.Round(time.Millisecond))
	require.Less(t, worst, maxDelay)
}

// recordingStore records the blocks of the latest query.
type recordingStore struct {
	t      *testing.T
	blocks atomic.Pointer[[]manifest.Block]
}

func (s *recordingStore) ChunkQuerier(
	_ string, blocks []manifest.Block, _ *tombstone.Set, _, _ int64,
) (storage.ChunkQuerier, error) {
	s.blocks.Store(&blocks)
	return &querytest.ListQuerier{TB: s.t}, nil
}

func (s *recordingStore) has(id ulid.ULID) bool {
	blocks := s.blocks.Load()
	if blocks == nil {
		return false
	}
	for _, b := range *blocks {
		if b.ULID == id {
			return true
		}
	}
	return false
}

// A tenant that queries only recent samples must still be polled for series deletions. Its queries
// must apply the known deletions without a bucket request.
func TestRecentQueriesApplyDeletions(t *testing.T) {
	recent := querytest.Points(defaultCut, now.UnixMilli(), hour/4)
	rec := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{Points: recent}, ingesterapi.Coverage{}, nil
		},
	}
	manifests := &querytest.Manifests{Latest: &manifest.Manifest{Version: 1}}
	q := newStorage(t, rec, &querytest.Store{TB: t}, manifests)
	require.Equal(t, querytest.DumpPoints(t, recent, defaultCut, now.UnixMilli()),
		selectAll(t, q, defaultCut, now.UnixMilli()))
	require.Equal(t, []string{tenantID}, q.manifests.due())
	_, err := manifests.Delete(t.Context(), tenantID, manifest.Deletion{
		Selectors: []string{`m{i="1"}`}, MaxTime: now.UnixMilli() - 3*hour, CreatedAt: now.UnixMilli(),
	})
	require.NoError(t, err)
	shown := slices.DeleteFunc(slices.Clone(recent), func(p querytest.Point) bool {
		return p.Series == 1 && p.Time <= now.UnixMilli()-3*hour
	})
	require.Less(t, len(shown), len(recent))
	require.Equal(t, querytest.DumpPoints(t, shown, defaultCut, now.UnixMilli()),
		selectAll(t, q, defaultCut, now.UnixMilli()))
	require.Zero(t, manifests.Calls)

	// A deletion with an invalid selector must fail the query instead of being ignored.
	manifests.Change(func(m *manifest.Manifest) { m.Deletions[0].Selectors = []string{"sum(m)"} })
	require.Equal(t, errkind.Corrupt, errkind.Of(selectError(t, q, defaultCut, now.UnixMilli())))
}

func TestCachedDeletionsFollowTheManifest(t *testing.T) {
	v := newManifestTracker(&flakyManifests{}, time.Now, newMetrics(nil))
	v.recordQuery(tenantID, time.Now())
	for _, name := range []string{"first", "second"} {
		set, err := v.deletions(&manifest.Manifest{
			Tenant: tenantID, Deletions: []manifest.Deletion{{ID: 1, Selectors: []string{name}, MaxTime: 10}},
		}, 0, 10)
		require.NoError(t, err)
		require.NotEmpty(t, set.Intervals(labels.FromStrings("__name__", name)), name)
	}
}

// overtakenRefresh is a manifest source whose next refresh first calls overtake, and then times out.
type overtakenRefresh struct {
	*flakyManifests

	overtake func()
}

func (m *overtakenRefresh) Refresh(ctx context.Context, id string) (*manifest.Manifest, error) {
	overtake := m.overtake
	if overtake == nil {
		return m.flakyManifests.Refresh(ctx, id)
	}
	m.overtake = nil
	overtake()
	<-ctx.Done()
	return nil, ctx.Err()
}

// A poll that started before an announcement can succeed with the old version while a query waits for the new one.
func TestSuccessfulPollDoesNotHideOutdatedManifest(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		source := &overtakenRefresh{flakyManifests: &flakyManifests{newest: 1, refreshes: map[string]int{}}}
		s := New(Options{}, querytest.EmptyRecent{TB: t}, querytest.BrokenStore{}, source, noLimits, time.Now,
			nopLog, nil)
		_, err := s.manifests.pin(t.Context(), tenantID, 0)
		require.NoError(t, err)

		source.announced, source.overtake = 2, func() { s.manifests.poll(t.Context()) }
		p, err := s.plan(t.Context(), tenantID, defaultCut, 0, defaultCut, 0)
		require.NoError(t, err)
		require.Equal(t, []error{errManifestBehind}, p.warnings.AsErrors())
	})
}

func TestReadWithoutWarningsWaitsForManifestOfIdleTenant(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b := bucket.NewInMemory()
		writer := manifest.NewOwner(b, time.Now, nopLog, nil)
		source := delayedManifests{manifest.NewOwner(b, time.Now, nopLog, nil), 3 * refreshWait}
		s := New(Options{}, querytest.EmptyRecent{TB: t}, querytest.BrokenStore{}, source, noLimits, time.Now,
			nopLog, nil)
		for _, reason := range []string{"first loss", "second loss"} {
			at := time.Now().UnixMilli()
			require.NoError(t, writer.RecordLostRange(t.Context(), tenantID,
				manifest.LostRange{MinTime: at, MaxTime: at + 1, Reason: reason}))
			require.ErrorContains(t, selectError(t, s, at, at), reason)
			time.Sleep(24 * time.Hour)
		}
	})
}
