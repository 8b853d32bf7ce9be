package manifest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faultbucket"
)

func TestRestore(t *testing.T) {
	o, _ := ownerWith(t, testBlock(0), testBlock(1), testBlock(2))
	kept := current(t, o).Blocks[0]
	_, err := o.Restore(t.Context(), "acme", Manifest{}, false)
	require.ErrorIs(t, err, ErrReadable)
	require.Equal(t, errkind.Invalid, errkind.Of(err))

	buckettest.Put(t, o.bkt, Key("acme", 3), "broken")
	follower := newTestOwner(o.bkt, o.now)
	_, err = follower.Refresh(t.Context(), "acme")
	require.Equal(t, errkind.Corrupt, errkind.Of(err))
	last, newest, err := follower.NewestReadable(t.Context(), "acme")
	require.NoError(t, err)
	require.EqualValues(t, 2, last.Version)
	require.EqualValues(t, 3, newest)

	state := Manifest{
		Blocks:  []Block{testBlock(2), kept},
		Removed: []RemovedBlock{{ULID: ids(7)[0], RemovedAt: 1}},
		Lost:    []LostRange{{5, 6, "x"}, {1, 2, "x"}, {5, 6, "x"}},
	}
	m, err := o.Restore(t.Context(), "acme", state, false)
	require.NoError(t, err)
	require.EqualValues(t, 4, m.Version)
	require.Equal(t, ids(0, 2), listed(m))
	require.Equal(t, kept, m.Blocks[0])
	require.EqualValues(t, 4, m.Blocks[1].AddedVersion)
	require.Equal(t, []LostRange{{1, 2, "x"}, {5, 6, "x"}}, m.Lost)
	for _, owner := range []*Owner{o, follower, newTestOwner(o.bkt, o.now)} {
		require.Equal(t, m, current(t, owner), "all Owners must see the restored version")
	}
	_, err = follower.Add(t.Context(), "acme", testBlock(5))
	require.NoError(t, err)

	m, err = o.Restore(t.Context(), "acme", Manifest{}, true)
	require.NoError(t, err)
	require.EqualValues(t, 6, m.Version, "a forced restore must follow the newest version")
	_, err = o.Restore(t.Context(), "acme", Manifest{Blocks: []Block{testBlock(1), testBlock(1)}}, true)
	require.ErrorContains(t, err, "listed twice")
}

func TestRestoreWithoutExistingVersions(t *testing.T) {
	now := time.Now()
	o := newTestOwner(bucket.NewInMemory(), func() time.Time { return now })
	m, newest, err := o.NewestReadable(t.Context(), "acme")
	require.NoError(t, err)
	require.Zero(t, m.Version)
	require.Zero(t, newest)
	m, err = o.Restore(t.Context(), "acme", Manifest{Blocks: []Block{testBlock(1)}}, false)
	require.NoError(t, err)
	require.EqualValues(t, now.UnixMilli(), m.Version)
}

func TestRestoreHandlesBucketFailures(t *testing.T) {
	o, _ := ownerWith(t, testBlock(0))
	buckettest.Put(t, o.bkt, Key("acme", 2), "broken")
	bkt := faultbucket.New(t, o.bkt, faultbucket.On("Get", faultbucket.Before))
	faulty := newTestOwner(bkt, o.now)
	_, err := faulty.Restore(t.Context(), "acme", Manifest{}, true)
	require.Equal(t, errkind.Unavailable, errkind.Of(err), "a bucket failure must not be treated as corruption")
	_, _, err = faulty.NewestReadable(t.Context(), "acme")
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	bkt.SetPlan(faultbucket.On("PutIfAbsent", faultbucket.After))
	m, err := faulty.Restore(t.Context(), "acme", Manifest{}, false)
	require.NoError(t, err, "a lost put response must be recovered")
	require.EqualValues(t, 3, m.Version)
}

// loseVersions returns an Owner that has cached version 3, after all versions were deleted.
func loseVersions(t *testing.T) *Owner {
	t.Helper()
	o := newTestOwner(bucket.NewInMemory(), time.Now)
	for n := range 3 {
		_, err := o.Add(t.Context(), "acme", testBlock(n))
		require.NoError(t, err)
	}
	require.NoError(t, o.bkt.Delete(t.Context(), Key("acme", 1), Key("acme", 2), Key("acme", 3)))
	return o
}

// restoreElsewhere restores a manifest with block 7 through another Owner.
func restoreElsewhere(t *testing.T, o *Owner) *Manifest {
	t.Helper()
	m, err := newTestOwner(o.bkt, o.now).Restore(t.Context(), "acme", Manifest{Blocks: []Block{testBlock(7)}}, false)
	require.NoError(t, err)
	return m
}

func refreshTimes(t *testing.T, o *Owner, times int) (m *Manifest) {
	t.Helper()
	for range times {
		var err error
		m, err = o.Refresh(t.Context(), "acme")
		require.NoError(t, err)
	}
	return m
}

func TestRunningWriterContinuesRestoredManifest(t *testing.T) {
	o := loseVersions(t)
	restored := restoreElsewhere(t, o)
	added, err := o.Add(t.Context(), "acme", testBlock(8))
	require.NoError(t, err)
	require.Equal(t, restored.Version+1, added.Version)
	require.Equal(t, ids(7, 8), listed(current(t, newTestOwner(o.bkt, o.now))))
}

func TestRefreshFindsAnnouncedRestoredManifest(t *testing.T) {
	o := loseVersions(t)
	o.NoteVersion("acme", restoreElsewhere(t, o).Version)
	require.Equal(t, ids(7), listed(refreshTimes(t, o, 1)))
}

func TestRefreshFindsUnannouncedManifest(t *testing.T) {
	o := loseVersions(t)
	require.Equal(t, ids(0, 1, 2), listed(refreshTimes(t, o, 2*maxProbes)), "the last copy must stay in memory")

	_, err := newTestOwner(o.bkt, o.now).Add(t.Context(), "acme", testBlock(8))
	require.NoError(t, err)
	require.Equal(t, ids(0, 1, 2), listed(refreshTimes(t, o, maxProbes)), "a new version 1 must not replace it")

	require.NoError(t, o.bkt.Delete(t.Context(), Key("acme", 1)))
	restoreElsewhere(t, o)
	require.Equal(t, ids(7), listed(refreshTimes(t, o, maxProbes)))
}

func TestRefreshListsOncePerPeriodAndSurvivesItsFailure(t *testing.T) {
	for _, fault := range []faultbucket.Fault{faultbucket.None, faultbucket.Before} {
		polling, listings := false, 0
		bkt := faultbucket.New(t, bucket.NewInMemory(), func(op faultbucket.Op) faultbucket.Fault {
			if !polling || op.Method != "List" {
				return faultbucket.None
			}
			listings++
			return fault
		}).AllowUnusedPlans()
		o := newTestOwner(bkt, time.Now)
		_, err := o.Add(t.Context(), "acme", testBlock(1))
		require.NoError(t, err)

		polling = true
		require.Equal(t, ids(1), listed(refreshTimes(t, o, 2*maxProbes)))
		require.Equal(t, 2, listings)
	}
}

func TestRefreshIgnoresOutdatedListing(t *testing.T) {
	bkt := faultbucket.New(t, bucket.NewInMemory(), nil)
	o := newTestOwner(bkt, time.Now)
	for n := range 2 {
		_, err := o.Add(t.Context(), "acme", testBlock(n))
		require.NoError(t, err)
		bkt.DelayListings(10 * maxProbes)
	}
	for range maxProbes {
		require.EqualValues(t, 2, refreshTimes(t, o, 1).Version)
	}
}

func TestRefreshFindsRestoredManifestOfUnlistedBlocks(t *testing.T) {
	o := newTestOwner(bucket.NewInMemory(), func() time.Time { return time.Now().Add(time.Hour) })
	buckettest.Put(t, o.bkt, "acme/"+testBlock(7).ULID.String()+"/meta.json", "{}")
	require.Zero(t, refreshTimes(t, o, 1).Version)
	_, err := o.FindUnlistedBlock(t.Context(), "acme")
	require.NoError(t, err)
	restoreElsewhere(t, o)
	require.Equal(t, ids(7), listed(refreshTimes(t, o, 1)))
}

func TestRestoreReportsConcurrentWriterOfLostManifest(t *testing.T) {
	o := loseVersions(t)
	bkt := faultbucket.New(t, o.bkt, func(op faultbucket.Op) faultbucket.Fault {
		if op.Method == "PutIfAbsent" {
			_, err := o.Add(t.Context(), "acme", testBlock(8))
			require.NoError(t, err)
		}
		return faultbucket.None
	}).AllowUnusedPlans()
	_, err := newTestOwner(bkt, o.now).Restore(t.Context(), "acme", Manifest{}, false)
	require.ErrorContains(t, err, "concurrently")
}
