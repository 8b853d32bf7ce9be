package manifest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/test/faultbucket"
)

// addElsewhere writes count versions through another Owner. Each adds one block, starting with the given block.
func addElsewhere(t *testing.T, o *Owner, first, count int) {
	t.Helper()
	writer := newTestOwner(o.bkt, o.now)
	for n := range count {
		_, err := writer.Add(t.Context(), "acme", testBlock(first+n))
		require.NoError(t, err)
	}
}

// deleteVersions also deletes the copy of the records, from which a new history would start.
func deleteVersions(t *testing.T, bkt bucket.Bucket) {
	t.Helper()
	require.NoError(t, bkt.Delete(t.Context(), RecordsKey("acme")))
	require.NoError(t, bkt.Delete(t.Context(), buckettest.Keys(t, bkt, Prefix("acme"), true)...))
}

func TestReaderReportsLostHistoryUntilRebuild(t *testing.T) {
	for name, versions := range map[string]int{"none": 0, "lower": 1, "equal": 3, "overtaken": 4, "far ahead": 10} {
		for reader, idle := range map[string]time.Duration{"polling": 0, "idle": 2 * maxCachedAge} {
			t.Run(name+"/"+reader, func(t *testing.T) {
				o := loseVersions(t)
				addElsewhere(t, o, 10, versions)
				o.now = func() time.Time { return time.Now().Add(idle) }
				refreshTimes(t, o, maxProbes)
				require.ErrorContains(t, o.Check(), "tenant acme")

				addElsewhere(t, o, 30, 1)
				refreshTimes(t, o, 2*maxProbes)
				require.ErrorContains(t, o.Check(), "tenant acme", "a further version must not end the report")

				deleteVersions(t, o.bkt)
				restoreElsewhere(t, o)
				require.Equal(t, ids(7), listed(refreshTimes(t, o, 1)))
				require.NoError(t, o.Check())
			})
		}
	}
}

func TestLostHistoryEndsWhenVersionsReturn(t *testing.T) {
	o := loseVersions(t)
	data, err := Encode(refreshTimes(t, o, maxProbes))
	require.NoError(t, err)
	require.Error(t, o.Check())

	require.NoError(t, o.bkt.PutIfAbsent(t.Context(), Key("acme", 3), data))
	refreshTimes(t, o, 1)
	require.NoError(t, o.Check())
}

func TestLostHistoryEndsWhenNewHistoryIsComplete(t *testing.T) {
	for _, hadLostRange := range []bool{false, true} {
		o, _ := ownerWith(t, testBlock(0))
		if hadLostRange {
			require.NoError(t, o.RecordLostRange(t.Context(), "acme", LostRange{1, 2, "x"}))
		}
		deleteVersions(t, o.bkt)
		addElsewhere(t, o, 10, 3)
		refreshTimes(t, o, 1)
		require.Error(t, o.Check())

		addElsewhere(t, o, 0, 1) // A scan adopts the old block.
		refreshTimes(t, o, 1)
		require.Equal(t, hadLostRange, o.Check() != nil)
	}
}

func TestUnrelatedDeletionDoesNotEndLostHistory(t *testing.T) {
	deleteSeries := func(o *Owner, selector string) {
		_, err := o.Delete(t.Context(), "acme", Deletion{Selectors: []string{selector}, MaxTime: 1})
		require.NoError(t, err)
	}
	o, _ := ownerWith(t, testBlock(0))
	deleteSeries(o, "secret")
	deleteVersions(t, o.bkt)

	addElsewhere(t, o, 0, 3)
	deleteSeries(newTestOwner(o.bkt, o.now), "other")
	refreshTimes(t, o, 1)
	require.True(t, o.HistoryLost("acme"))

	deleteSeries(newTestOwner(o.bkt, o.now), "secret")
	refreshTimes(t, o, 1)
	require.False(t, o.HistoryLost("acme"), "the operator has repeated the deletion")
}

func TestLostHistoryOfUnusedTenantStopsFailingHealthCheck(t *testing.T) {
	o := loseVersions(t)
	refreshTimes(t, o, maxProbes)
	o.now = func() time.Time { return time.Now().Add(pollIdle) }
	require.Error(t, o.Check(), "the report must last until a compactor polls an idle tenant again")
	o.now = func() time.Time { return time.Now().Add(lossReportedFor) }
	require.NoError(t, o.Check())
}

// An operator can remove the last version of a deleted tenant before its ID is used again.
func TestReaderOfEmptyManifestFollowsNewHistory(t *testing.T) {
	for versions := range 4 {
		o := newTestOwner(bucket.NewInMemory(), time.Now)
		_, err := o.MarkTenantDeleted(t.Context(), "acme", 0)
		require.NoError(t, err)
		require.NoError(t, o.FinishTenantDeletion(t.Context(), "acme"))
		deleteVersions(t, o.bkt)
		addElsewhere(t, o, 0, versions)

		require.Len(t, refreshTimes(t, o, maxProbes).Blocks, versions)
		require.NoError(t, o.Check())
	}
}

func TestIntactHistoryIsNotReportedAsLost(t *testing.T) {
	for name, change := range map[string]func(*testing.T, *Owner, *faultbucket.Bucket){
		"outdated listing": func(t *testing.T, writer *Owner, bkt *faultbucket.Bucket) {
			bkt.DelayListings(10 * maxProbes)
			addElsewhere(t, writer, 10, 1)
		},
		"forced rebuild": func(t *testing.T, writer *Owner, _ *faultbucket.Bucket) {
			_, err := writer.Restore(t.Context(), "acme", Manifest{}, true)
			require.NoError(t, err)
		},
		"rebuild of a corrupt version": func(t *testing.T, writer *Owner, bkt *faultbucket.Bucket) {
			buckettest.Put(t, bkt, Key("acme", 2), "broken")
			_, err := writer.Restore(t.Context(), "acme", Manifest{}, false)
			require.NoError(t, err)
		},
		"tenant deletion": func(t *testing.T, writer *Owner, bkt *faultbucket.Bucket) {
			_, err := writer.MarkTenantDeleted(t.Context(), "acme", 0)
			require.NoError(t, err)
			require.NoError(t, writer.DropAllBlocks(t.Context(), "acme"))
			require.NoError(t, writer.FinishTenantDeletion(t.Context(), "acme"))
			for n := range current(t, writer).Version {
				require.NoError(t, bkt.Delete(t.Context(), Key("acme", n)))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			bkt := faultbucket.New(t, bucket.NewInMemory(), nil)
			reader, writer := newTestOwner(bkt, time.Now), newTestOwner(bkt, time.Now)
			addElsewhere(t, reader, 0, 2)
			refreshTimes(t, reader, 1)
			change(t, writer, bkt)
			for range 2 * maxProbes {
				refreshTimes(t, reader, 1)
				require.NoError(t, reader.Check())
			}
			require.Greater(t, current(t, reader).Version, uint64(2))
		})
	}
}

// A reader confirms its version after every maxProbes refreshes, and a manifest can have megabytes.
func TestUnchangedVersionIsDownloadedOnceForConfirmation(t *testing.T) {
	for name, last := range map[string]Change{"with blocks": {Add: []Block{testBlock(1)}}, "empty": {Drop: ids(0)}} {
		t.Run(name, func(t *testing.T) {
			bkt := faultbucket.New(t, bucket.NewInMemory(), nil)
			reader := newTestOwner(bkt, time.Now)
			addElsewhere(t, reader, 0, 1)
			refreshTimes(t, reader, 1)
			_, err := newTestOwner(bkt, time.Now).Swap(t.Context(), "acme", last)
			require.NoError(t, err)
			require.EqualValues(t, 2, refreshTimes(t, reader, 1).Version) // The probe returns no object metadata.

			before := len(bkt.Ops())
			refreshTimes(t, reader, 4*maxProbes)
			downloads := 0
			for _, op := range bkt.Ops()[before:] {
				if op.Method == "Get" && op.Key == Key("acme", 2) {
					downloads++
				}
			}
			require.Equal(t, 1, downloads)
		})
	}
}
