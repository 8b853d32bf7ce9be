package ingester

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/prometheus/prometheus/tsdb/wlog"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/ingester/disk/recovery"
	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/tsdbtest"
)

// TestLossIsRecorded corrupts a WAL, repairs it, and checks the lost range in the manifest.
func TestLossIsRecorded(t *testing.T) {
	origin := t.TempDir()
	ledger := tsdbtest.Ledger{}
	a := tsdbtest.Open(t, origin)
	tsdbtest.Fill(t, a.DB, ledger, 200, 0, 200)
	dir := tsdbtest.CrashImage(t, origin)
	segments := tsdbtest.Segments(t, dir, wal.DirName)
	require.Greater(t, len(segments), 2)
	begins, _ := tsdbtest.RecordOffsets(t, segments[1])
	tsdbtest.FlipBit(t, segments[1], begins[len(begins)/2]+100)
	written := time.Now().Add(-24 * time.Hour).Truncate(time.Second)
	for i, path := range segments {
		at := written.Add(time.Duration(i) * time.Hour)
		require.NoError(t, os.Chtimes(path, at, at))
	}
	b := tsdbtest.Open(t, dir)
	require.Len(t, b.Report.LostWAL, 1)

	catalog := &testCatalog{err: os.ErrDeadlineExceeded}
	const window = 2 * time.Hour
	record := func(mint, maxt int64) error {
		return recordLoss(t.Context(), catalog, "acme", b.Report.LostWAL, window, mint, maxt)
	}
	require.ErrorIs(t, record(1, 0), os.ErrDeadlineExceeded)
	catalog.err = nil
	require.NoError(t, record(1, 0))
	require.Len(t, catalog.lost, 1)
	require.Equal(t, written.Add(-headSpan-window).UnixMilli(), catalog.lost[0].MinTime)
	require.Equal(t, written.Add(time.Hour+tenant.MaxFutureTolerance).UnixMilli()+1, catalog.lost[0].MaxTime)
	require.Contains(t, catalog.lost[0].Reason, "segment 1, backup in wal-aside-")
	require.NoError(t, record(1, 0))
	require.Len(t, catalog.lost, 1, "the loss must be recorded only once")

	// A client was sending old samples, so the head's time range extends the range derived from the
	// clock.
	require.NoError(t, os.Remove(filepath.Join(b.Report.LostWAL[0].Backup, lossRecordedFile)))
	require.NoError(t, record(0, 5))
	require.Equal(t, -window.Milliseconds(), catalog.lost[1].MinTime)
	require.Equal(t, catalog.lost[0].MaxTime, catalog.lost[1].MaxTime)

	require.NoError(t, b.DB.Close())
	require.NoError(t, recovery.MarkClean(dir))
	require.Len(t, tsdbtest.Open(t, dir).Report.LostWAL, 1, "recording the loss must not affect the next open")
}

// TestLostRangeOfCheckpointOrMissingSegment covers the cases in which no previous segment indicates
// the start of the lost range.
func TestLostRangeOfCheckpointOrMissingSegment(t *testing.T) {
	backup := t.TempDir()
	at := time.UnixMilli(1_700_000_000_000)
	checkpoint := filepath.Join(backup, wal.DirName, "checkpoint.00000003")
	require.NoError(t, os.MkdirAll(checkpoint, 0o755))
	require.NoError(t, os.WriteFile(wlog.SegmentName(checkpoint, 0), nil, 0o600))
	require.NoError(t, os.Chtimes(wlog.SegmentName(checkpoint, 0), at, at))
	backupTime := at.Add(5 * time.Hour)
	require.NoError(t, os.Chtimes(backup, backupTime, backupTime))
	for _, c := range []struct {
		corruption wal.Corruption
		at         time.Time
	}{
		{wal.Corruption{Log: "wal/checkpoint.00000003", Backup: backup}, at},
		{wal.Corruption{Log: wal.DirName, Segment: 7, Backup: backup}, backupTime},
	} {
		l, err := lostRange(&c.corruption, time.Hour, 1, 0)
		require.NoError(t, err)
		require.Equal(t, c.at.Add(-4*time.Hour).UnixMilli(), l.MinTime)
		require.Equal(t, c.at.Add(tenant.MaxFutureTolerance).UnixMilli()+1, l.MaxTime)
	}
	_, err := lostRange(&wal.Corruption{Log: wal.DirName, Backup: filepath.Join(backup, "gone")}, 0, 1, 0)
	require.ErrorIs(t, err, os.ErrNotExist)
	require.ErrorContains(t, recordLoss(t.Context(), &testCatalog{}, "acme",
		[]wal.Corruption{{Backup: filepath.Join(backup, "gone")}}, 0, 1, 0),
		"record the time range of lost samples in the tenant's block manifest")
}

var _ Catalog = (*manifest.Owner)(nil)

func TestCorruptWALIsRecordedOnce(t *testing.T) {
	origin := t.TempDir()
	a := tsdbtest.Open(t, origin)
	tsdbtest.Fill(t, a.DB, tsdbtest.Ledger{}, 200, 0, 200)
	f := newStoppedFixture(t)
	dir := filepath.Join(f.dir, "acme")
	require.NoError(t, os.MkdirAll(f.dir, 0o777))
	require.NoError(t, os.Rename(tsdbtest.CrashImage(t, origin), dir))
	segments := tsdbtest.Segments(t, dir, wal.DirName)
	begins, _ := tsdbtest.RecordOffsets(t, segments[1])
	tsdbtest.FlipBit(t, segments[1], begins[len(begins)/2]+100)
	written := time.Now().Add(-24 * time.Hour).Truncate(time.Second)
	for _, path := range segments {
		require.NoError(t, os.Chtimes(path, written, written))
	}
	f.start()
	require.Len(t, f.catalog.lost, 1)
	require.Equal(t, written.Add(tenant.MaxFutureTolerance).UnixMilli()+1, f.catalog.lost[0].MaxTime)
	f.catalog.lost = nil
	f.restart()
	f.requireNoLoss()
	f.stop()
	backups, err := filepath.Glob(filepath.Join(dir, "*aside*"))
	require.NoError(t, err)
	require.NotEmpty(t, backups)
	for _, backup := range backups {
		require.NoError(t, os.RemoveAll(backup))
	}
	f.start()
	f.requireNoLoss()
}
