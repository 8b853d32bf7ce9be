package reconcile

import (
	"errors"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
)

// TestPeerTenantMarkRequestsDeletion checks that a foreign tenant deletion mark in either location
// starts a deletion. All data is kept during the grace period, and only the last manifest version
// remains afterwards.
func TestPeerTenantMarkRequestsDeletion(t *testing.T) {
	for _, key := range []string{tenantdeletion.LegacyMarkKey(testTenant), tenantdeletion.MarkKey(testTenant)} {
		f := newFixture(t)
		f.add(spec{n: 0})
		f.put(spec{n: 1})
		put(t, f.bkt, testTenant+"x/some/object", "x")
		put(t, f.bkt, key, "{}")
		f.requireListed(0)
		require.True(t, f.scan().Deleting())
		require.True(t, isCompared(t, f), "a tenant that is being deleted must be marked as compared")
		require.EqualValues(t, 1, testutil.ToFloat64(f.r.metrics.deleting))
		f.advance(23 * time.Hour)
		f.requireListed(0)
		require.NotEmpty(t, f.objects(0))
		f.advance(2 * time.Hour)
		m := f.scan()
		require.NotZero(t, m.TenantDeletion.FinishedAt)
		require.Equal(t, 1, m.TenantDeletion.Blocks)
		require.EqualValues(t, 1, testutil.ToFloat64(f.r.metrics.purged))
		for range 3 { // Later scans must not create new objects.
			f.advance(25 * time.Hour)
			f.scan()
			require.Equal(t, []string{manifest.Key(testTenant, m.Version)}, listKeys(t, f.bkt, testTenant+"/"))
		}
		require.Len(t, listKeys(t, f.bkt, testTenant+"x/"), 1)
		require.Zero(t, testutil.ToFloat64(f.r.metrics.deleting))
	}
}

// requests returns a tenant deletion API that uses its own Owner, like another process.
func (f *fixture) requests() *tenantdeletion.Requests {
	return tenantdeletion.NewRequests(f.bkt, newOwner(f.bkt, f.clock), 24*time.Hour, nil)
}

// TestTenantDeletionCancelledByOtherProcess checks that a Reconciler with an outdated manifest
// neither deletes data nor restores the mark.
func TestTenantDeletionCancelledByOtherProcess(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0}, spec{n: 1})
	before := listKeys(t, f.bkt, testTenant+"/0")
	_, err := f.requests().Delete(t.Context(), testTenant)
	require.NoError(t, err)
	require.True(t, f.scan().Deleting())
	_, err = f.requests().Undelete(t.Context(), testTenant)
	require.NoError(t, err)
	f.requireListed(0, 1)
	f.advance(100 * time.Hour)
	f.requireListed(0, 1)
	require.Equal(t, before, listKeys(t, f.bkt, testTenant+"/0"))
	require.Empty(t, listKeys(t, f.bkt, tenantdeletion.MarkPrefix))
}

// TestPurgeWaitsForWriters checks that a tenant is not purged while this process still writes its
// data.
func TestPurgeWaitsForWriters(t *testing.T) {
	f := newFixture(t)
	writing, stopCalls := true, 0
	f.r.opts.Stop = func(id string) bool { stopCalls++; return id == testTenant && !writing }
	f.add(spec{n: 0})
	_, err := f.requests().Delete(t.Context(), testTenant)
	require.NoError(t, err)
	f.requireListed(0)
	require.Zero(t, stopCalls, "writers must not be stopped during the grace period")
	f.advance(25 * time.Hour)
	f.requireListed(0)
	require.Positive(t, stopCalls)
	f.put(spec{n: 1, writer: compactor})
	writing = false
	m := f.scan()
	require.NotZero(t, m.TenantDeletion.FinishedAt)
	require.Equal(t, []string{manifest.Key(testTenant, m.Version)}, listKeys(t, f.bkt, testTenant+"/"))

	// A block that another process uploads late is deleted after settleTime.
	f.put(spec{n: 2, writer: ingester})
	f.scan()
	require.NotEmpty(t, f.objects(2))
	f.advance(settleTime)
	f.scan()
	require.Empty(t, f.objects(2))
}

// TestScanSyncsTenantMarkWithManifest checks that the manifest is authoritative if it disagrees
// with the deletion mark.
func TestScanSyncsTenantMarkWithManifest(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0})
	_, err := f.requests().Delete(t.Context(), testTenant)
	require.NoError(t, err)
	require.NoError(t, tenantdeletion.RemoveMark(t.Context(), f.bkt, testTenant))
	f.scan()
	require.Empty(t, listKeys(t, f.bkt, tenantdeletion.MarkPrefix), "the mark must not be restored after a single miss")
	f.advance(time.Minute)
	f.scan()
	require.Len(t, listKeys(t, f.bkt, tenantdeletion.MarkPrefix), 1)

	// Simulate a cancellation that was interrupted before it removed the mark.
	require.NoError(t, newOwner(f.bkt, f.clock).UndeleteTenant(t.Context(), testTenant))
	f.advance(3 * time.Hour)
	f.scan()
	require.Empty(t, listKeys(t, f.bkt, tenantdeletion.MarkPrefix))
	f.requireListed(0)
}

// TestLateBlockOfDeletedTenantIsNotAdopted covers an ingester that uploads an old block after the
// tenant was purged.
func TestLateBlockOfDeletedTenantIsNotAdopted(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: ingester})
	_, err := f.requests().Delete(t.Context(), testTenant)
	require.NoError(t, err)
	f.advance(25 * time.Hour)
	f.scan()
	f.put(spec{n: 1, writer: ingester})
	f.requireListed()
	f.advance(25 * time.Hour)
	f.scan()
	require.Empty(t, f.objects(1))
}

func TestRebuildExcludesLateBlockOfDeletedTenant(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: ingester})
	_, err := f.requests().Delete(t.Context(), testTenant)
	require.NoError(t, err)
	f.advance(25 * time.Hour)
	require.NotZero(t, f.scan().TenantDeletion.FinishedAt)
	f.put(spec{n: 1, writer: ingester})

	options := RebuildOptions{AcceptLostTombstones: true, Force: true}
	r, err := Rebuild(t.Context(), f.bkt, newOwner(f.bkt, f.clock), testTenant, options)
	require.NoError(t, err)
	require.Empty(t, r.Manifest.Blocks)
	require.Equal(t, []ExcludedBlock{{ULID: id(1), Reason: "predates the deletion of the tenant"}}, r.Excluded)
}

// TestNothingIsDeletedDuringClockSkew moves the clock 400 days ahead, and checks that deletions
// wait until the clock is trusted.
func TestNothingIsDeletedDuringClockSkew(t *testing.T) {
	const jump = 400 * 24 * time.Hour
	f := newFixture(t)
	f.r.opts.ClockCheck = func(now time.Time) error {
		if now.After(start.Add(jump)) {
			return errors.New("jumped")
		}
		return nil
	}
	f.add(spec{n: 0, writer: ingester}, spec{n: 1, writer: ingester})
	_, err := f.o.Swap(t.Context(), testTenant, manifest.Change{Drop: ids(0)})
	require.NoError(t, err)
	put(t, f.bkt, block.Key(testTenant, id(13), "index"), "x") // An upload in progress.
	f.advance(time.Second)
	f.scan()
	f.advance(jump)
	m := f.scan()
	require.Len(t, m.Removed, 1)
	require.NotEmpty(t, f.objects(0))
	require.NotEmpty(t, f.objects(13))
	_, err = f.requests().Delete(t.Context(), testTenant)
	require.NoError(t, err)
	f.advance(25 * time.Hour)
	f.scan()
	f.requireListed(1)

	f.r.opts.ClockCheck = nil // Trust the clock again.
	require.NotZero(t, f.scan().TenantDeletion.FinishedAt)
}
