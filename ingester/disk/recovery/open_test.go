package recovery_test

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/record"
	"github.com/prometheus/prometheus/tsdb/wlog"
	"github.com/prometheus/prometheus/util/compression"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ingester/disk/recovery"
	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/ingester/head/tsdbmetrics"
	"github.com/duramendb/duramen/test/tsdbtest"
)

func TestMain(m *testing.M) { tsdbtest.Main(m) }

func TestOpenDetectsUncleanShutdown(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "tenant")
	ledger := tsdbtest.Ledger{}
	a := tsdbtest.Open(t, dir)
	require.False(t, a.Report.Unclean, "a new directory must count as clean")
	tsdbtest.Fill(t, a.DB, ledger, 3, 0, 5)
	require.NoError(t, a.DB.Close())
	require.NoError(t, recovery.MarkClean(dir))
	require.NoError(t, recovery.MarkClean(dir), "MarkClean must be idempotent")

	b := tsdbtest.Open(t, dir)
	require.False(t, b.Report.Unclean)
	require.NotZero(t, b.Epoch)
	require.NotEqual(t, a.Epoch, b.Epoch)
	require.NoError(t, b.DB.Close())

	c := tsdbtest.Open(t, dir)
	require.True(t, c.Report.Unclean, "a Close without MarkClean must count as unclean")
	require.Zero(t, ledger.Missing(t, tsdbtest.ReadAll(t, c.DB)))
	require.Empty(t, tsdbtest.Backups(t, dir))
}

// TestTornTailLosesNoAcknowledgedSample truncates the last WAL record at many offsets, as a crash
// during a write can. All earlier samples, including out-of-order samples, must be present after
// the next two opens.
func TestTornTailLosesNoAcknowledgedSample(t *testing.T) {
	origin := t.TempDir()
	acked, all := tsdbtest.Ledger{}, tsdbtest.Ledger{}
	a := tsdbtest.Open(t, origin)
	tsdbtest.Fill(t, a.DB, acked, 20, 0, 40)
	tsdbtest.FillOutOfOrder(t, a.DB, acked, 20, 10, 20)
	for series, samples := range acked {
		for ts, v := range samples {
			all.Add(series, ts, v)
		}
	}
	tsdbtest.Fill(t, a.DB, all, 20, 40, 1)
	image := tsdbtest.CrashImage(t, origin)
	segments := tsdbtest.Segments(t, image, wal.DirName)
	last := segments[len(segments)-1]
	begins, end := tsdbtest.RecordOffsets(t, last)
	begin := begins[len(begins)-1]

	for off := begin; off < end; off += max(1, (end-begin)/23) {
		t.Run(fmt.Sprint(off-begin), func(t *testing.T) {
			dir := tsdbtest.CrashImage(t, image)
			torn := filepath.Join(dir, wal.DirName, filepath.Base(last))
			require.NoError(t, os.Truncate(torn, off))
			b := tsdbtest.Open(t, dir)
			require.True(t, b.Report.Unclean)
			require.Empty(t, b.Report.LostWAL)
			require.Zero(t, acked.Missing(t, tsdbtest.Intersect(tsdbtest.ReadAll(t, b.DB), acked)))
			if off > begin {
				require.Len(t, b.Report.TornTails, 1)
				d := b.Report.TornTails[0]
				require.Equal(t, wal.DirName, d.Log)
				require.Equal(t, begin, d.Offset)
				require.Equal(t, off-begin, d.Bytes)
			}
			require.Empty(t, tsdbtest.Backups(t, dir))
			compactOutOfOrder(t, b.DB)
			require.NoError(t, b.DB.Close())
			c := tsdbtest.Open(t, dir)
			require.Empty(t, c.Report.TornTails)
			require.Zero(t, acked.Missing(t, tsdbtest.Intersect(tsdbtest.ReadAll(t, c.DB), acked)))
			all.Missing(t, tsdbtest.ReadAll(t, c.DB))
		})
	}
}

// compactOutOfOrder compacts the out-of-order samples into blocks, which truncates the WBL.
func compactOutOfOrder(t *testing.T, db *tsdb.DB) {
	t.Helper()
	require.NoError(t, db.CompactOOOHead(context.Background()))
}

// TestPrometheusLosesOutOfOrderSamplesAfterTornTail shows why this package exists: Prometheus' own
// repair loses samples after a crash during a write.
func TestPrometheusLosesOutOfOrderSamplesAfterTornTail(t *testing.T) {
	dir := t.TempDir()
	ledger := tsdbtest.Ledger{}
	a := tsdbtest.Open(t, dir)
	tsdbtest.Fill(t, a.DB, ledger, 20, 0, 40)
	tsdbtest.FillOutOfOrder(t, a.DB, ledger, 20, 10, 20)
	tsdbtest.Fill(t, a.DB, tsdbtest.Ledger{}, 20, 40, 1)
	dir = tsdbtest.CrashImage(t, dir)
	segments := tsdbtest.Segments(t, dir, wal.DirName)
	last := segments[len(segments)-1]
	require.NoError(t, os.Truncate(last, tsdbtest.FileSize(t, last)-10))

	for range 2 {
		db, err := tsdb.Open(dir, slog.New(slog.DiscardHandler), nil, tsdbtest.Options(), nil)
		require.NoError(t, err)
		db.DisableCompactions()
		require.NoError(t, db.CompactOOOHead(context.Background()))
		got := tsdbtest.ReadAll(t, db)
		require.NoError(t, db.Close())
		if ledger.Missing(t, got) > 0 {
			return
		}
	}
	t.Fatal("Prometheus no longer loses samples after a torn tail, so Open may be simplified")
}

func TestFlippedBitInEarlierSegment(t *testing.T) {
	origin := t.TempDir()
	ledger := tsdbtest.Ledger{}
	a := tsdbtest.Open(t, origin)
	tsdbtest.Fill(t, a.DB, ledger, 200, 0, 200)
	tsdbtest.FillOutOfOrder(t, a.DB, ledger, 20, 10, 20)
	a.DB.ForceHeadMMap()
	image := tsdbtest.CrashImage(t, origin)
	segments := tsdbtest.Segments(t, image, wal.DirName)
	require.Greater(t, len(segments), 3)

	for _, segment := range []int{1, len(segments) / 2} {
		t.Run(fmt.Sprint(segment), func(t *testing.T) {
			dir := tsdbtest.CrashImage(t, image)
			path := filepath.Join(dir, wal.DirName, filepath.Base(segments[segment]))
			begins, _ := tsdbtest.RecordOffsets(t, path)
			begin, next := begins[len(begins)/2], begins[len(begins)/2+1]
			tsdbtest.FlipBit(t, path, begin+100)

			b := tsdbtest.Open(t, dir)
			require.Empty(t, b.Report.TornTails)
			require.Len(t, b.Report.LostWAL, 1)
			got := b.Report.LostWAL[0]
			backups := tsdbtest.Backups(t, dir)
			require.Len(t, backups, 1)
			require.Equal(t, wal.Corruption{
				Log:     wal.DirName,
				Segment: segment,
				Offset:  begin,
				Bytes:   next - begin,
				Reason:  got.Reason,
				Backup:  backups[0],
			}, got)
			lost := ledger.Missing(t, tsdbtest.ReadAll(t, b.DB))
			require.LessOrEqual(t, lost, 200, "only one record of 200 samples was corrupt")

			kept, err := os.ReadFile(filepath.Join(backups[0], wal.DirName, filepath.Base(path)))
			require.NoError(t, err)
			flipped, err := os.ReadFile(filepath.Join(image, wal.DirName, filepath.Base(path)))
			require.NoError(t, err)
			flipped[begin+100] ^= 0x10
			require.Equal(t, flipped, kept, "the backup must hold the WAL as it was before the repair")
			require.FileExists(t, filepath.Join(backups[0], wal.HeadChunksDirName, "000001"),
				"the backup must keep the head chunks, which may hold the lost samples")

			more := tsdbtest.Ledger{}
			tsdbtest.Fill(t, b.DB, more, 200, 200, 2)
			require.NoError(t, b.DB.Close())
			require.NoError(t, recovery.MarkClean(dir))
			c := tsdbtest.Open(t, dir)
			require.Equal(t, b.Report.LostWAL, c.Report.LostWAL,
				"the loss must be reported until the backup is removed")
			tsdbtest.Fill(t, c.DB, more, 200, 202, 1)
			again := tsdbtest.ReadAll(t, c.DB)
			require.Zero(t, more.Missing(t, tsdbtest.Intersect(again, more)))
			require.NoError(t, c.DB.Close())
			require.NoError(t, os.RemoveAll(backups[0]))
			require.Empty(t, tsdbtest.Open(t, dir).Report.LostWAL)
		})
	}
}

// TestTornTailNeverMovesToTheMiddle checks that Open truncates a torn tail before Prometheus starts
// a new segment. Otherwise the torn record would be in the middle of the WAL, and Prometheus' next
// repair would delete all later records.
func TestTornTailNeverMovesToTheMiddle(t *testing.T) {
	dir := t.TempDir()
	ledger := tsdbtest.Ledger{}
	a := tsdbtest.Open(t, dir)
	tsdbtest.Fill(t, a.DB, ledger, 20, 0, 20)
	tsdbtest.Fill(t, a.DB, tsdbtest.Ledger{}, 20, 20, 1)
	for round := 1; round < 4; round++ {
		dir = tsdbtest.CrashImage(t, dir)
		segments := tsdbtest.Segments(t, dir, wal.DirName)
		last := segments[len(segments)-1]
		begins, _ := tsdbtest.RecordOffsets(t, last)
		require.NoError(t, os.Truncate(last, begins[len(begins)-1]+9))
		b := tsdbtest.Open(t, dir)
		require.Len(t, b.Report.TornTails, 1)
		require.Empty(t, b.Report.LostWAL)
		tsdbtest.Fill(t, b.DB, ledger, 20, 20*round, 20)
		require.Zero(t, ledger.Missing(t, tsdbtest.ReadAll(t, b.DB)))
		tsdbtest.Fill(t, b.DB, tsdbtest.Ledger{}, 20, 20*round+20, 1) // The next round tears this record.
	}
}

// TestTornRecordInTheMiddleKeepsLaterRecords covers a WAL that an older version has left with a
// torn record in the middle. Open must keep the later records and report the corruption.
func TestTornRecordInTheMiddleKeepsLaterRecords(t *testing.T) {
	dir := t.TempDir()
	ledger := tsdbtest.Ledger{}
	a := tsdbtest.Open(t, dir)
	tsdbtest.Fill(t, a.DB, ledger, 200, 0, 200)
	dir = tsdbtest.CrashImage(t, dir)
	segments := tsdbtest.Segments(t, dir, wal.DirName)
	begins, _ := tsdbtest.RecordOffsets(t, segments[1])
	require.NoError(t, os.Truncate(segments[1], begins[len(begins)-1]+30))
	b := tsdbtest.Open(t, dir)
	require.Len(t, b.Report.LostWAL, 1)
	require.Equal(t, 1, b.Report.LostWAL[0].Segment)
	require.EqualValues(t, 30, b.Report.LostWAL[0].Bytes)
	require.LessOrEqual(t, ledger.Missing(t, tsdbtest.ReadAll(t, b.DB)), 200)
	require.Len(t, tsdbtest.Backups(t, dir), 1)
}

func TestCorruptWBL(t *testing.T) {
	dir := t.TempDir()
	ledger := tsdbtest.Ledger{}
	a := tsdbtest.Open(t, dir)
	tsdbtest.Fill(t, a.DB, ledger, 100, 0, 100)
	for i := range 60 {
		tsdbtest.FillOutOfOrder(t, a.DB, ledger, 100, i, 1)
	}
	dir = tsdbtest.CrashImage(t, dir)
	segments := tsdbtest.Segments(t, dir, wlog.WblDirName)
	begins, _ := tsdbtest.RecordOffsets(t, segments[0])
	tsdbtest.FlipBit(t, segments[0], begins[3]+20)
	b := tsdbtest.Open(t, dir)
	require.Len(t, b.Report.LostWAL, 1)
	require.Equal(t, wlog.WblDirName, b.Report.LostWAL[0].Log)
	require.Equal(t, begins[3], b.Report.LostWAL[0].Offset)
	require.LessOrEqual(t, ledger.Missing(t, tsdbtest.ReadAll(t, b.DB)), 100)

	dir = tsdbtest.CrashImage(t, dir)
	require.NoError(t, os.RemoveAll(tsdbtest.Backups(t, dir)[0]))
	before := tsdbtest.ReadAll(t, b.DB)
	segments = tsdbtest.Segments(t, dir, wlog.WblDirName)
	require.NoError(t, os.Truncate(segments[len(segments)-1],
		tsdbtest.FileSize(t, segments[len(segments)-1])-tsdbtest.PageSize/2-3))
	c := tsdbtest.Open(t, dir)
	require.Empty(t, c.Report.LostWAL, "%+v", c.Report)
	before.Missing(t, tsdbtest.ReadAll(t, c.DB))
}

func TestCorruptCheckpointKeepsWAL(t *testing.T) {
	dir, ledger := walWithCheckpoint(t)
	checkpoint, _, err := wlog.LastCheckpoint(filepath.Join(dir, wal.DirName))
	require.NoError(t, err)
	path := filepath.Join(checkpoint, "00000000")
	begins, _ := tsdbtest.RecordOffsets(t, path)
	last := len(begins) - 1
	tsdbtest.FlipBit(t, path, begins[last]+10)
	b := tsdbtest.Open(t, dir)
	require.Len(t, b.Report.LostWAL, 1)
	require.Equal(t, wal.DirName+"/"+filepath.Base(checkpoint), b.Report.LostWAL[0].Log)
	require.Equal(t, begins[last], b.Report.LostWAL[0].Offset)
	lost := ledger.Missing(t, tsdbtest.ReadAll(t, b.DB))
	require.LessOrEqual(t, lost, 900, "only one series may be lost, although Prometheus would delete the whole WAL")
}

func TestMissingSegmentIsReportedAndOtherSegmentsAreKept(t *testing.T) {
	dir, ledger := walWithCheckpoint(t)
	segments := tsdbtest.Segments(t, dir, wal.DirName)
	require.Greater(t, len(segments), 2)
	require.NoError(t, os.Remove(segments[1]))
	b := tsdbtest.Open(t, dir)
	require.Len(t, b.Report.LostWAL, 1)
	require.Contains(t, b.Report.LostWAL[0].Reason, "missing")
	require.Less(t, ledger.Missing(t, tsdbtest.ReadAll(t, b.DB)), ledger.Size()/2)
	require.NoError(t, b.DB.Close())

	checkpoint, _, err := wlog.LastCheckpoint(filepath.Join(dir, wal.DirName))
	require.NoError(t, err)
	require.NoError(t, os.RemoveAll(checkpoint))
	tsdbtest.Open(t, dir) // Without the series records no sample is replayed, but Open must succeed.
}

// walWithCheckpoint returns a crash image of a TSDB that has one block and a WAL checkpoint, and
// the ledger of its samples.
func walWithCheckpoint(t *testing.T) (string, tsdbtest.Ledger) {
	t.Helper()
	dir := t.TempDir()
	ledger := tsdbtest.Ledger{}
	a := tsdbtest.Open(t, dir)
	for i := range 100 { // Write a separate record for each series.
		tsdbtest.Commit(t, a.DB, ledger,
			tsdbtest.Sample{Series: fmt.Sprintf("series_%d", i), T: tsdbtest.Start - 1, V: 0})
	}
	tsdbtest.Fill(t, a.DB, ledger, 100, 0, 700) // almost 3 h
	head := a.DB.Head()
	require.NoError(t, a.DB.CompactHead(tsdb.NewRangeHead(head, head.MinTime(), tsdbtest.Start+7_200_000-1)))
	_, _, err := wlog.LastCheckpoint(filepath.Join(dir, wal.DirName))
	require.NoError(t, err)
	tsdbtest.Fill(t, a.DB, ledger, 100, 700, 200)
	return tsdbtest.CrashImage(t, dir), ledger
}

// TestReferencesOfLostSeriesAreNotReused simulates a power failure that destroys the definition of
// a series, but not its samples. Prometheus alone assigns the reference to the next new series, and
// the following replay adds the old samples to that series.
func TestReferencesOfLostSeriesAreNotReused(t *testing.T) {
	for _, guarded := range []bool{false, true} {
		t.Run(fmt.Sprintf("guarded=%v", guarded), func(t *testing.T) {
			dir := t.TempDir()
			ledger := tsdbtest.Ledger{}
			a := tsdbtest.Open(t, dir)
			tsdbtest.Fill(t, a.DB, ledger, 3, 0, 3)
			require.NoError(t, a.DB.Close())
			// The WBL reached the disk with a sample of series 4, but the definition of that series
			// did not.
			w, err := wlog.NewSize(slog.New(slog.DiscardHandler), nil, filepath.Join(dir, wlog.WblDirName),
				tsdbtest.SegmentSize, compression.None)
			require.NoError(t, err)
			var enc record.Encoder
			stray := record.RefSample{Ref: 4, T: tsdbtest.Start - 1, V: 666}
			require.NoError(t, w.Log(enc.Samples([]record.RefSample{stray}, nil)))
			require.NoError(t, w.Close())

			open := func() *tsdb.DB {
				if guarded {
					return tsdbtest.Open(t, dir).DB
				}
				db, err := tsdb.Open(dir, slog.New(slog.DiscardHandler), nil, tsdbtest.Options(), nil)
				require.NoError(t, err)
				return db
			}
			db := open()
			tsdbtest.Commit(t, db, ledger, tsdbtest.Sample{Series: "another", T: tsdbtest.Start + 30_000, V: 1})
			require.NoError(t, db.Close())
			db = open()
			got := tsdbtest.ReadAll(t, db)
			require.NoError(t, db.Close())
			if guarded {
				require.Zero(t, ledger.Missing(t, got))
				return
			}
			require.Equal(t, 666.0, got["another"][tsdbtest.Start-1],
				"Prometheus no longer reuses the reference, so the guard series can be removed")
		})
	}
}

// TestStaleMarkersOfHeadChunksAreIgnored covers a full out-of-order chunk that the WBL marks as
// written while it is still buffered. After a crash, Prometheus ignores the marker because no chunk
// is at that position, and the replay writes other chunks there. After a second crash, Prometheus
// alone trusts the marker and drops the samples before it.
func TestStaleMarkersOfHeadChunksAreIgnored(t *testing.T) {
	for _, guarded := range []bool{false, true} {
		t.Run(fmt.Sprintf("guarded=%v", guarded), func(t *testing.T) {
			dir := t.TempDir()
			ledger := tsdbtest.Ledger{}
			open := func() *tsdb.DB {
				if guarded {
					return tsdbtest.Open(t, dir).DB
				}
				db, err := tsdb.Open(dir, slog.New(slog.DiscardHandler), nil, tsdbtest.Options(), nil)
				require.NoError(t, err)
				t.Cleanup(func() { require.NoError(t, db.Close()) })
				return db
			}
			db := open()
			tsdbtest.Fill(t, db, ledger, 500, 0, 200)
			for i := range 33 { // 32 samples fill a chunk, and the next sample causes it to be written.
				tsdbtest.Commit(t, db, ledger,
					tsdbtest.Sample{Series: "series_0", T: tsdbtest.Start + int64(i)*15_000 + 1, V: 1})
			}
			dir = tsdbtest.CrashImage(t, dir)
			require.Zero(t, ledger.Missing(t, tsdbtest.ReadAll(t, open())))
			dir = tsdbtest.CrashImage(t, dir)
			lost := ledger.Missing(t, tsdbtest.ReadAll(t, open()))
			if guarded {
				require.Zero(t, lost)
				return
			}
			require.Positive(t, lost, "Prometheus now keeps the samples, so the workaround can be removed")
		})
	}
}

func TestCorruptHeadChunkFilesLoseNoSamples(t *testing.T) {
	origin := t.TempDir()
	ledger := tsdbtest.Ledger{}
	a := tsdbtest.Open(t, origin)
	tsdbtest.Fill(t, a.DB, ledger, 50, 0, 300)
	a.DB.ForceHeadMMap()
	require.NoError(t, a.DB.Close())
	b := tsdbtest.Open(t, origin) // This open creates a second head chunk file.
	tsdbtest.Fill(t, b.DB, ledger, 50, 300, 300)
	tsdbtest.FillOutOfOrder(t, b.DB, ledger, 5, 250, 100)
	b.DB.ForceHeadMMap()
	require.NoError(t, b.DB.Close())
	files, err := wal.SegmentNumbers(filepath.Join(origin, wal.HeadChunksDirName))
	require.NoError(t, err)
	require.Equal(t, []int{1, 2}, files)
	name := func(dir string, n int) string {
		return filepath.Join(dir, wal.HeadChunksDirName, fmt.Sprintf("%06d", n))
	}

	cases := map[string]func(dir string){
		"bad magic":  func(dir string) { tsdbtest.FlipBit(t, name(dir, 1), 0) },
		"gap":        func(dir string) { require.NoError(t, os.Rename(name(dir, 2), name(dir, 4))) },
		"empty last": func(dir string) { require.NoError(t, os.WriteFile(name(dir, 3), nil, 0o666)) },
		"zeros last": func(dir string) {
			require.NoError(t, os.WriteFile(name(dir, 3), make([]byte, 4096), 0o666))
		},
		"torn last":     func(dir string) { require.NoError(t, os.Truncate(name(dir, 2), 5000)) },
		"torn header":   func(dir string) { require.NoError(t, os.Truncate(name(dir, 2), 5)) },
		"flipped chunk": func(dir string) { tsdbtest.FlipBit(t, name(dir, 1), 3000) },
		"no files": func(dir string) {
			require.NoError(t, os.RemoveAll(filepath.Join(dir, wal.HeadChunksDirName)))
		},
		"corrupt length":    func(dir string) { tsdbtest.FlipBit(t, name(dir, 1), chunks.HeadChunkFileHeaderSize+25) },
		"corrupt last file": func(dir string) { tsdbtest.FlipBit(t, name(dir, 2), 4000) },
	}
	for caseName, corrupt := range cases {
		t.Run(caseName, func(t *testing.T) {
			dir := tsdbtest.CrashImage(t, origin)
			corrupt(dir)
			o := tsdbtest.Open(t, dir)
			require.Empty(t, o.Report.LostWAL, "the logs hold all samples")
			require.Empty(t, tsdbtest.Backups(t, dir))
			require.Zero(t, ledger.Missing(t, tsdbtest.ReadAll(t, o.DB)))
			corruptions, err := tsdbmetrics.Find(o.Registry, prometheus.NewCounter(prometheus.CounterOpts{
				Name: "prometheus_tsdb_mmap_chunk_corruptions_total",
				Help: "Total number of memory-mapped chunk corruptions.",
			}))
			require.NoError(t, err)
			require.Zero(t, testutil.ToFloat64(corruptions.(prometheus.Counter)),
				"Prometheus must find nothing to repair")
			compactOutOfOrder(t, o.DB)
			require.NoError(t, o.DB.Close())
			require.Zero(t, ledger.Missing(t, tsdbtest.ReadAll(t, tsdbtest.Open(t, dir).DB)))
		})
	}
}

// TestRandomWALCorruptionIsRecoveredOrReported corrupts a random byte of a random file. Open must
// succeed, must not invent samples, and must report any loss.
func TestRandomWALCorruptionIsRecoveredOrReported(t *testing.T) {
	image, ledger := walWithCheckpoint(t)
	r := rand.New(rand.NewPCG(11, uint64(len(image))))
	for range tsdbtest.Rounds(25, 8) {
		dir := tsdbtest.CrashImage(t, image)
		var files []string
		for _, pattern := range []string{"wal/0*", "wal/checkpoint.*/0*", "wbl/0*", "chunks_head/0*"} {
			found, err := filepath.Glob(filepath.Join(dir, pattern))
			require.NoError(t, err)
			files = append(files, found...)
		}
		path := files[r.IntN(len(files))]
		size := tsdbtest.FileSize(t, path)
		if size == 0 {
			continue
		}
		off := r.Int64N(size)
		if r.IntN(2) == 0 {
			tsdbtest.FlipBit(t, path, off)
		} else {
			require.NoError(t, os.Truncate(path, off))
		}
		o := tsdbtest.Open(t, dir)
		lost := ledger.Missing(t, tsdbtest.ReadAll(t, o.DB))
		if lost > 0 && len(o.Report.LostWAL) == 0 {
			require.NotEmpty(t, o.Report.TornTails, "%s at %d: %d samples were lost without a report", path, off, lost)
		}
		require.NoError(t, o.DB.Close())
		o = tsdbtest.Open(t, dir)
		require.LessOrEqual(t, ledger.Missing(t, tsdbtest.ReadAll(t, o.DB)), lost,
			"%s at %d: a restart lost more samples", path, off)
		require.NoError(t, o.DB.Close())
	}
}

func TestFailedSyncRewritesNewestSegments(t *testing.T) {
	dir := t.TempDir()
	ledger := tsdbtest.Ledger{}
	a := tsdbtest.Open(t, dir)
	tsdbtest.Fill(t, a.DB, ledger, 50, 0, 400)
	require.NoError(t, a.DB.Close())
	segments := tsdbtest.Segments(t, dir, wal.DirName)
	last := segments[len(segments)-1]
	before, err := os.Stat(last)
	require.NoError(t, err)
	o, err := recovery.Open(context.Background(), recovery.Options{
		Dir: dir, TSDB: tsdbtest.Options(), Log: slog.New(slog.DiscardHandler), SyncFailed: true,
	})
	require.NoError(t, err)
	defer func() { require.NoError(t, o.DB.Close()) }()
	after, err := os.Stat(last)
	require.NoError(t, err)
	require.False(t, os.SameFile(before, after),
		"the segment must be rewritten, because its cached pages may not be on disk")
	require.Zero(t, ledger.Missing(t, tsdbtest.ReadAll(t, o.DB)))
}
