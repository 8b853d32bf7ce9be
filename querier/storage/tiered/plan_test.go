package tiered

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
	"github.com/duramendb/duramen/test/testseed"
)

func selectAll(t *testing.T, q *Storage, mint, maxt int64) string {
	t.Helper()
	sq, err := queryable{q}.Querier(mint, maxt)
	require.NoError(t, err)
	defer func() { require.NoError(t, sq.Close()) }()
	return querytest.Dump(t, sq.Select(tenantContext(t, tenantID), false, nil, matchAll))
}

func selectError(t *testing.T, q *Storage, mint, maxt int64) error {
	t.Helper()
	sq, err := queryable{q}.Querier(mint, maxt)
	require.NoError(t, err)
	set := sq.Select(tenantContext(t, tenantID), false, nil, matchAll)
	require.False(t, set.Next(), "expected no series")
	require.NoError(t, sq.Close())
	return set.Err()
}

func TestBlockDeletedAfterPlanningCausesReplan(t *testing.T) {
	old, recent := querytest.Points(defaultCut-4*hour, defaultCut-2*hour, hour/4), querytest.Points(defaultCut-2*hour,
		now.UnixMilli(), hour/4)
	b := querytest.BlockOf(querytest.BlockID(1), old)
	manifests := &querytest.Manifests{
		Latest: &manifest.Manifest{Version: 1},
		Fresh:  &manifest.Manifest{Version: 2, Blocks: []manifest.Block{b}},
	}
	rec := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{Points: recent},
				ingesterapi.Coverage{Floor: defaultCut - 2*hour, DeletedVersion: 2}, nil
		},
	}
	q := newStorage(t, rec, &querytest.Store{TB: t, Blocks: map[ulid.ULID][]querytest.Point{b.ULID: old}}, manifests)

	require.Equal(t, querytest.DumpPoints(t, append(old, recent...), 0, now.UnixMilli()),
		selectAll(t, q, 0, now.UnixMilli()))
	require.Equal(t, []ingesterapi.PinnedManifest{{Version: 1, Cut: defaultCut}, {Version: 2, Cut: defaultCut}},
		rec.Views)
	for _, o := range rec.Opened {
		require.Equal(t, 1, o.Closed, "each opened querier is closed once")
	}
}

func TestFloorAboveTheCutRaisesTheCut(t *testing.T) {
	floor := defaultCut + 3*hour
	old, recent := querytest.Points(defaultCut-4*hour, floor, hour/4), querytest.Points(floor, now.UnixMilli(), hour/4)
	b := querytest.BlockOf(querytest.BlockID(1), old)
	m := &manifest.Manifest{Version: 7, Blocks: []manifest.Block{b}}
	rec := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{Points: recent}, ingesterapi.Coverage{Floor: floor, DeletedVersion: 7}, nil
		},
	}
	q := newStorage(t, rec, &querytest.Store{TB: t, Blocks: map[ulid.ULID][]querytest.Point{b.ULID: old}},
		&querytest.Manifests{Latest: m, Fresh: m})
	for range 2 {
		require.Equal(t, querytest.DumpPoints(t, append(old, recent...), 0, now.UnixMilli()),
			selectAll(t, q, 0, now.UnixMilli()))
	}
	require.Equal(t, []ingesterapi.PinnedManifest{
		{Version: 7, Cut: defaultCut}, {Version: 7, Cut: floor}, {Version: 7, Cut: floor},
	}, rec.Views, "the second query knows the floor")

	// A range that starts between the default cut and the floor must also read from the store.
	mint := defaultCut + hour
	q = newStorage(t, rec, &querytest.Store{TB: t, Blocks: map[ulid.ULID][]querytest.Point{b.ULID: old}},
		&querytest.Manifests{Latest: m, Fresh: m})
	require.Equal(t, querytest.DumpPoints(t, append(old, recent...), mint, now.UnixMilli()),
		selectAll(t, q, mint, now.UnixMilli()))
}

func TestRangeAboveTheCutNeedsNoManifest(t *testing.T) {
	recent := querytest.Points(defaultCut-hour, now.UnixMilli(), hour/4)
	rec := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{Points: recent},
				ingesterapi.Coverage{Floor: defaultCut - hour, DeletedVersion: 99}, nil
		},
	}
	manifests := &querytest.Manifests{Err: errors.New("bucket: connection refused")}
	q := newStorage(t, rec, &querytest.Store{TB: t}, manifests)
	q.limits = tenant.StaticLimits(tenant.Values{AllowIncompleteReads: true}) // An unread manifest is a gap.
	require.Equal(t, querytest.DumpPoints(t, recent, defaultCut, now.UnixMilli()),
		selectAll(t, q, defaultCut, now.UnixMilli()))
	require.Equal(t, []ingesterapi.PinnedManifest{{Version: 0, Cut: defaultCut}}, rec.Views)
	require.Equal(t, 1, manifests.Calls, "one refresh is attempted for deletions")
	require.Equal(t, querytest.DumpPoints(t, recent, defaultCut, now.UnixMilli()),
		selectAll(t, q, defaultCut, now.UnixMilli()))
	require.Equal(t, 1, manifests.Calls)

	err := selectError(t, q, defaultCut-1, now.UnixMilli())
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.ErrorContains(t, err, "bucket: connection refused")
	require.ErrorContains(t, err, tenantID)

	q.limits = noLimits
	require.ErrorIs(t, selectError(t, q, defaultCut, now.UnixMilli()), errManifestUnknown)

	manifests.Err = errkind.New(errkind.Corrupt, "manifest 3 is corrupt")
	require.Equal(t, errkind.Corrupt, errkind.Of(selectError(t, q, 0, now.UnixMilli())))
}

func TestPlanningFailsAfterMaxTransientFailures(t *testing.T) {
	rec := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{Points: querytest.Points(defaultCut, now.UnixMilli(), hour)},
				ingesterapi.Coverage{DeletedVersion: 5}, nil
		},
	}
	m := &manifest.Manifest{Version: 4}
	q := newStorage(t, rec, &querytest.Store{TB: t}, &querytest.Manifests{Latest: m, Fresh: m})
	err := selectError(t, q, 0, now.UnixMilli())
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.Len(t, rec.Views, MaxTransientFailures)
	for _, o := range rec.Opened {
		require.Equal(t, 1, o.Closed)
	}
}

func TestStoreIsReadOnlyBeforeCut(t *testing.T) {
	block := querytest.Points(defaultCut-hour, defaultCut+hour, hour/4)
	b := querytest.BlockOf(querytest.BlockID(1), block)
	m := &manifest.Manifest{Version: 1, Blocks: []manifest.Block{b}}
	rec := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			// Both tiers hold the same samples.
			return &querytest.ListQuerier{Points: block}, ingesterapi.Coverage{}, nil
		},
	}
	store := &querytest.Store{TB: t, Blocks: map[ulid.ULID][]querytest.Point{b.ULID: block}}
	q := newStorage(t, rec, store, &querytest.Manifests{Latest: m})
	require.Equal(t, querytest.DumpPoints(t, block, 0, now.UnixMilli()), selectAll(t, q, 0, now.UnixMilli()))
	require.Equal(t, defaultCut-1, store.Opened[0].Maxt)
	require.Equal(t, querytest.DumpPoints(t, block, 0, defaultCut-hour/2), selectAll(t, q, 0, defaultCut-hour/2))
	require.Equal(t, defaultCut-hour/2, store.Opened[1].Maxt)
	selectAll(t, q, 0, defaultCut-3*hour)
	require.Len(t, store.Opened, 2, "a range that no block overlaps does not open the store")
}

// blockLifecycle simulates an ingester and a bucket. Between any two steps of a query, it may
// upload or delete a block at random.
type blockLifecycle struct {
	querytest.NoDeletions

	r     *rand.Rand
	local map[ulid.ULID][]querytest.Point // blocks on the ingester's disk
	head  []querytest.Point
	all   []querytest.Point

	store    *querytest.Store
	versions []*manifest.Manifest
	known    int // index of the version that Current returns; Refresh returns the newest
	steps    int // changes left in the current query; fewer than MaxTransientFailures
	held     ingesterapi.Coverage
}

// step makes one random valid change: it uploads a block, deletes a local block, or changes the
// manifest version in memory.
func (l *blockLifecycle) step() {
	if l.steps--; l.steps < 0 {
		return
	}
	newest := l.versions[len(l.versions)-1]
	ids := slices.SortedFunc(maps.Keys(l.local), ulid.ULID.Compare) // Sort, so that each seed is reproducible.
	switch l.r.IntN(3) {
	case 0: // Upload a block and add it to the manifest.
		for _, id := range ids {
			pts := l.local[id]
			if _, listed := newest.Find(id); !listed {
				l.store.Blocks[id] = pts
				b := querytest.BlockOf(id, pts)
				b.AddedVersion = newest.Version + 1
				l.versions = append(l.versions, &manifest.Manifest{
					Version: b.AddedVersion, Blocks: append(slices.Clone(newest.Blocks), b),
				})
				return
			}
		}
	case 1: // Delete a local block that the manifest lists.
		for _, id := range ids {
			pts := l.local[id]
			if b, listed := newest.Find(id); listed {
				delete(l.local, id)
				for _, p := range pts {
					l.held.Floor = max(l.held.Floor, p.Time+1)
				}
				l.held.DeletedVersion = max(l.held.DeletedVersion, b.AddedVersion)
				return
			}
		}
	case 2:
		l.known = l.r.IntN(len(l.versions))
	}
}

func (*blockLifecycle) FindUnlistedBlock(context.Context, string) (ulid.ULID, error) {
	return ulid.ULID{}, nil
}

func (l *blockLifecycle) Summary(string) *manifest.Manifest { return l.versions[l.known] }

func (l *blockLifecycle) Current(context.Context, string) (*manifest.Manifest, error) {
	l.step()
	return l.versions[l.known], nil
}

func (l *blockLifecycle) Refresh(context.Context, string) (*manifest.Manifest, error) {
	l.step()
	l.known = len(l.versions) - 1
	return l.versions[l.known], nil
}

// recent returns only the samples that the Recent contract requires: samples at or after view.Cut,
// and samples that view.Version does not list.
func (l *blockLifecycle) recent(
	view ingesterapi.PinnedManifest, _, _ int64,
) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
	l.step()
	q := &querytest.ListQuerier{Points: slices.Clone(l.head)}
	for id, pts := range l.local {
		listed := false
		if view.Version > 0 {
			_, listed = l.versions[view.Version-1].Find(id)
		}
		for _, p := range pts {
			if !listed || p.Time >= view.Cut {
				q.Points = append(q.Points, p)
			}
		}
	}
	return q, l.held, nil
}

func TestQueriesSeeAllSamplesWhileBlocksMove(t *testing.T) {
	for seed := range testseed.Each(t, 80) {
		r := rand.New(rand.NewPCG(seed, 1))
		l := &blockLifecycle{
			r:        r,
			local:    map[ulid.ULID][]querytest.Point{},
			store:    &querytest.Store{TB: t, Blocks: map[ulid.ULID][]querytest.Point{}},
			versions: []*manifest.Manifest{{Version: 1}},
			held:     ingesterapi.Coverage{Floor: -1 << 62},
		}
		for n := range uint64(10) { // 20 hours of blocks, some with an out-of-order sample
			from := now.UnixMilli() - int64(22-2*n)*hour
			pts := querytest.Points(from, from+2*hour, hour/4)
			if r.IntN(3) == 0 {
				pts = append(pts, querytest.Point{Series: 1, Time: from - r.Int64N(9*hour) | 1, Value: float64(n)})
			}
			l.local[querytest.BlockID(n+1)] = pts
			l.all = append(l.all, pts...)
		}
		l.head = querytest.Points(now.UnixMilli()-2*hour, now.UnixMilli(), hour/4)
		l.all = append(l.all, l.head...)

		rec := &querytest.Recent{TB: t, Respond: l.recent}
		q := newStorage(t, rec, l.store, l)
		for range 20 {
			l.steps = 10
			for range r.IntN(4) {
				l.step()
			}
			l.steps = MaxTransientFailures - 1
			mint := now.UnixMilli() - r.Int64N(30*hour)
			maxt := mint + r.Int64N(30*hour)
			require.Equal(t, querytest.DumpPoints(t, l.all, mint, maxt), selectAll(t, q, mint, maxt),
				"seed %d, [%d, %d]", seed, mint, maxt)
		}
		for _, o := range append(rec.Opened, l.store.Opened...) {
			require.Equal(t, 1, o.Closed)
		}
	}
}

func TestMakePlan(t *testing.T) {
	m := &manifest.Manifest{Version: 3, Blocks: []manifest.Block{
		{ULID: querytest.BlockID(1), MinTime: 0, MaxTime: 100},
		{ULID: querytest.BlockID(2), MinTime: 100, MaxTime: 200},
		{ULID: querytest.BlockID(3), MinTime: 200, MaxTime: 300},
	}}
	for _, c := range []struct {
		mint, maxt, storeMaxt int64
		blocks                int
	}{
		{0, 1000, 199, 2},
		{100, 1000, 199, 1},
		{199, 1000, 199, 1},
		{0, 50, 50, 1},
		{200, 1000, 199, 0},
		{50, 40, 40, 0},
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			p := makePlan(m, 200, c.mint, c.maxt)
			require.Equal(t, c.storeMaxt, p.storeMaxt)
			require.Len(t, p.blocks, c.blocks)
			require.Equal(t, ingesterapi.PinnedManifest{Version: 3, Cut: 200}, p.view)
		})
	}
}

func TestHighestFloorRaisesCutUntilCutPassesIt(t *testing.T) {
	q := newStorage(t, nil, nil, nil)
	q.manifests.recordCoverage(tenantID, ingesterapi.Coverage{Floor: defaultCut + 1})
	q.manifests.recordCoverage(tenantID, ingesterapi.Coverage{Floor: defaultCut - 5, Departures: 2})
	cut, departures, since := q.manifests.cut(tenantID, false)
	require.Equal(t, defaultCut+1, cut)
	require.EqualValues(t, 2, departures)
	require.EqualValues(t, 2, since)
	q.manifests.now = func() time.Time { return now.Add(time.Hour) }
	cut, _, _ = q.manifests.cut(tenantID, false)
	require.Equal(t, defaultCut+hour, cut)
}

func TestCheckLengthOfLargestRange(t *testing.T) {
	err := checkLength(tenant.StaticLimits(tenant.Values{MaxQueryLength: time.Hour}), tenantID, 0, -1<<63, 1<<63-1, nil)
	require.ErrorContains(t, err, "spans more than 290 years")
}
