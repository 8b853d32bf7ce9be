package shipper

import (
	"errors"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/ingester/disk/recovery"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/test/tsdbtest"
)

// newTenantDir returns a closed TSDB with n blocks, from which no block was ever deleted.
func newTenantDir(t *testing.T, n int) (dir string, ledger tsdbtest.Ledger) {
	t.Helper()
	dir, ledger = tsdbtest.WriteBlocks(t, n)
	require.NoError(t, fsutil.WriteJSON(filepath.Join(dir, StateFileName), State{Floor: math.MinInt64}))
	return dir, ledger
}

// openLocal opens the TSDB in dir, with a new LocalBlocks that controls the deletion of its blocks.
func openLocal(t *testing.T, dir string, now func() time.Time) (*tsdb.DB, *LocalBlocks) {
	t.Helper()
	l, err := OpenLocalBlocks(dir, now, nil, 12*time.Hour)
	require.NoError(t, err)
	options := tsdbtest.Options()
	options.BlocksToDelete = l.Deletable
	o, err := recovery.Open(t.Context(), recovery.Options{Dir: dir, TSDB: options, Log: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	o.DB.DisableCompactions()
	t.Cleanup(func() { _ = o.DB.Close() })
	return o.DB, l
}

func TestBlocksAreDeletedOnlyWhenOldAndListedForAnHour(t *testing.T) {
	dir, _ := newTenantDir(t, 1)
	end := time.UnixMilli(tsdbtest.Start + 7_200_000)
	now := end
	db, l := openLocal(t, dir, func() time.Time { return now })
	b := db.Blocks()[0]
	blocks, id := db.Blocks(), b.Meta().ULID
	requireDeletable := func(want bool, why string) {
		t.Helper()
		before := l.Deleted().Floor
		if want {
			require.Contains(t, l.Deletable(blocks), id, why)
			return
		}
		require.Empty(t, l.Deletable(blocks), why)
		require.Equal(t, before, l.Deleted().Floor, "the floor must not change without a deletion")
	}
	now = end.Add(48 * time.Hour)
	requireDeletable(false, "not listed")
	l.setListed(id, 7, now.Add(-30*time.Minute))
	requireDeletable(false, "the listing was seen just now")
	now = now.Add(29 * time.Minute)
	requireDeletable(false, "listed for 59 minutes by the writer's clock, and for 29 minutes by the local clock")
	now = now.Add(31 * time.Minute)
	delete(l.listed, id)
	requireDeletable(false, "the manifest no longer lists the block")
	l.setListed(id, 9, now.Add(2*time.Hour))
	now = now.Add(time.Hour)
	requireDeletable(false, "listed for less than an hour by the writer's clock")
	now = now.Add(2 * time.Hour)
	l.setListed(id, 12, now)
	v, ok := l.ListedVersion(id)
	require.True(t, ok)
	require.EqualValues(t, 9, v, "the first version must be kept")
	requireDeletable(true, "listed for an hour by both clocks")
	l.clock = func(time.Time) error { return errors.New("jumped") }
	requireDeletable(false, "clock skew was detected")
	l.clock = nil
	now = end.Add(12*time.Hour - time.Millisecond)
	requireDeletable(false, "younger than 12 h")
}

func TestFloorIsOnDiskBeforeABlockIsDeleted(t *testing.T) {
	dir, _ := newTenantDir(t, 3)
	now := time.UnixMilli(tsdbtest.Start).Add(100 * time.Hour)
	clock := func() time.Time { return now }
	db, l := openLocal(t, dir, clock)
	require.EqualValues(t, math.MinInt64, l.Deleted().Floor)
	require.Zero(t, l.Deleted().DeletedVersion)
	blocks := db.Blocks()
	l.setListed(blocks[0].Meta().ULID, 3, time.Time{})
	l.setListed(blocks[1].Meta().ULID, 2, time.Time{})
	now = now.Add(time.Hour)
	require.Len(t, l.Deletable(blocks), 2)
	want := blocks[1].Meta().MaxTime

	// Simulate a crash before Prometheus deletes the blocks. The floor may be too high, but never
	// too low.
	again, err := OpenLocalBlocks(dir, clock, nil, 12*time.Hour)
	require.NoError(t, err)
	require.Equal(t, want, again.Deleted().Floor)
	require.EqualValues(t, 3, again.Deleted().DeletedVersion)
	_, ok := again.ListedVersion(blocks[0].Meta().ULID)
	require.False(t, ok, "a new process must read the listing from the manifest")
	require.Len(t, again.Unshipped(blocks), 3)
	require.Empty(t, again.Deletable(blocks))
	require.Equal(t, want, again.Deleted().Floor, "the floor must never decrease")
}

func TestNothingIsDeletedWhenTheFloorCannotBeWritten(t *testing.T) {
	dir, _ := newTenantDir(t, 1)
	now := time.UnixMilli(tsdbtest.Start).Add(100 * time.Hour)
	db, l := openLocal(t, dir, func() time.Time { return now })
	l.setListed(db.Blocks()[0].Meta().ULID, 3, time.Time{})
	now = now.Add(2 * time.Hour)
	path := l.path
	l.path = filepath.Join(dir, "none", StateFileName)
	require.Empty(t, l.Deletable(db.Blocks()))
	require.Error(t, l.err())
	l.path = path
	require.Len(t, l.Deletable(db.Blocks()), 1)
	require.NoError(t, l.err())
	again, err := OpenLocalBlocks(dir, l.now, nil, 12*time.Hour)
	require.NoError(t, err)
	require.Equal(t, l.Deleted().Floor, again.Deleted().Floor)
}

func TestPrometheusDeletesDeletableBlocks(t *testing.T) {
	dir, ledger := newTenantDir(t, 3)
	now := time.UnixMilli(tsdbtest.Start).Add(100 * time.Hour)
	db, l := openLocal(t, dir, func() time.Time { return now })
	for _, b := range db.Blocks()[:2] {
		l.setListed(b.Meta().ULID, 5, time.Time{})
	}
	now = now.Add(time.Hour)
	tsdbtest.Fill(t, db, ledger, 1, 1440, 1)
	// A head compaction makes Prometheus reload its blocks, which it otherwise does once per
	// minute.
	head := db.Head()
	require.NoError(t, db.CompactHead(tsdb.NewRangeHead(head, head.MinTime(), head.MaxTime())))
	require.Len(t, db.Blocks(), 2)
	dirs, err := recovery.BlockDirs(dir)
	require.NoError(t, err)
	require.Len(t, dirs, 2)
	require.Equal(t, tsdbtest.Start+2*7_200_000, l.Deleted().Floor)
	for series, samples := range tsdbtest.ReadAll(t, db) {
		for ts := range samples {
			require.GreaterOrEqual(t, ts, l.Deleted().Floor, series)
			delete(ledger[series], ts)
		}
	}
	for _, samples := range ledger {
		for ts := range samples {
			require.Less(t, ts, l.Deleted().Floor, "all samples at or after the floor must still be stored")
		}
	}
	l.updateListings(&manifest.Manifest{}, db.Blocks())
	require.Empty(t, l.listed)
}

func TestCorruptStateFileSetsFloorToCurrentTime(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, StateFileName), nil, 0o666))
	l, err := OpenLocalBlocks(dir, func() time.Time { return time.UnixMilli(7) }, nil, time.Hour)
	require.NoError(t, err)
	require.ErrorContains(t, l.Corruption(), StateFileName)
	require.EqualValues(t, 7, l.Deleted().Floor)
}

func TestDeletableIsSafeForConcurrentUse(t *testing.T) {
	l, err := OpenLocalBlocks(t.TempDir(), time.Now, nil, time.Hour)
	require.NoError(t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := range 1000 {
			l.setListed(ulid.ULID{byte(i)}, uint64(i), time.Now())
		}
	}()
	for range 1000 {
		l.Deletable(nil)
		l.Deleted()
		l.ListedVersion(ulid.ULID{})
	}
	<-done
}

// TestWriteStateFailsOnFullVolume checks that writing the state fails without leaving a temporary
// file if the volume is full. That error prevents the deletion of blocks.
func TestWriteStateFailsOnFullVolume(t *testing.T) {
	root := tsdbtest.SmallVolume(t, 1<<20)
	l, err := OpenLocalBlocks(root, time.Now, nil, time.Hour)
	require.NoError(t, err)
	full, err := os.Create(filepath.Join(root, "full"))
	require.NoError(t, err)
	for err == nil {
		_, err = full.Write(make([]byte, 4096))
	}
	require.ErrorIs(t, errors.Join(err, full.Close()), unix.ENOSPC)
	require.ErrorIs(t, l.write(State{Floor: 5}), unix.ENOSPC)
	left, err := filepath.Glob(filepath.Join(root, ".*tmp*"))
	require.NoError(t, err)
	require.Empty(t, left)
}
