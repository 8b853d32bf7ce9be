// Package tsdbtest helps to test the durability of a tenant's TSDB. It writes samples and records them
// in a ledger, copies the directory as a crash would leave it, corrupts files, and compares the
// recovered samples with the ledger. The tests of package ingester and its subpackages use it.
package tsdbtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/wlog"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/ingester/disk/recovery"
	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/test/testseed"
)

const (
	// PageSize is the size of a page in a Prometheus WAL segment.
	PageSize = 32 << 10
	// headerSize is the size of the header of a record fragment.
	headerSize = 7
)

// SegmentSize is the size of a WAL segment in tests. It is small, so that a few thousand samples
// fill many segments.
const SegmentSize = 4 * PageSize

// Ledger is a set of float samples. It maps a metric name and a timestamp to a value.
type Ledger map[string]map[int64]float64

// Add records a sample.
func (l Ledger) Add(series string, ts int64, v float64) {
	if l[series] == nil {
		l[series] = map[int64]float64{}
	}
	l[series][ts] = v
}

// Size returns the number of samples.
func (l Ledger) Size() (n int) {
	for _, samples := range l {
		n += len(samples)
	}
	return n
}

// Missing returns the number of samples in l that are not in stored. It fails the test if stored
// contains a sample that is not in l.
func (l Ledger) Missing(t testing.TB, stored Ledger) (n int) {
	t.Helper()
	for series, samples := range stored {
		for ts, v := range samples {
			// A testify assertion per sample would dominate the run time.
			if want, ok := l[series][ts]; !ok || want != v {
				t.Fatalf("series %s has value %v at %d, want %v (sample was sent: %v)", series, v, ts, want, ok)
			}
		}
	}
	for series, samples := range l {
		for ts := range samples {
			if _, ok := stored[series][ts]; !ok {
				n++
			}
		}
	}
	return n
}

// Options returns TSDB options with small WAL segments and an out-of-order window of three hours.
func Options() *tsdb.Options {
	o := tsdb.DefaultOptions()
	o.RetentionDuration = 0
	o.WALSegmentSize = SegmentSize
	o.StripeSize = 1024
	o.HeadChunksWriteBufferSize = 64 << 10
	o.OutOfOrderTimeWindow = 3 * time.Hour.Milliseconds()
	o.EnableOverlappingCompaction = false
	o.NoLockfile = true
	o.BlocksToDelete = func([]*tsdb.Block) map[ulid.ULID]struct{} { return nil }
	return o
}

// Open opens the TSDB in dir as the ingester does, and closes it at the end of the test.
func Open(t testing.TB, dir string) *recovery.Result {
	t.Helper()
	o, err := recovery.Open(context.Background(),
		recovery.Options{Dir: dir, TSDB: Options(), Log: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	o.DB.DisableCompactions()
	t.Cleanup(func() { _ = o.DB.Close() })
	return o
}

// Sample is a float sample of the series with the metric name Series. T is in milliseconds.
type Sample struct {
	Series string
	T      int64
	V      float64
}

// Commit appends the samples in one transaction. After the commit has succeeded, it adds them to
// the ledger.
func Commit(t testing.TB, db *tsdb.DB, ledger Ledger, samples ...Sample) {
	t.Helper()
	app := db.Appender(context.Background())
	for _, s := range samples {
		if _, err := app.Append(0, labels.FromStrings(labels.MetricName, s.Series), s.T, s.V); err != nil {
			t.Fatalf("append %+v: %v", s, err)
		}
	}
	require.NoError(t, app.Commit())
	for _, s := range samples {
		ledger.Add(s.Series, s.T, s.V)
	}
}

// Start is the timestamp of the first generated sample, in milliseconds. It is aligned to a
// two-hour block range.
const Start = int64(1_700_000_000_000) / 7_200_000 * 7_200_000

// Fill commits n rounds of samples, starting with round number from. Each round has one sample for
// each of the given number of series. Rounds are 15 seconds apart.
func Fill(t testing.TB, db *tsdb.DB, ledger Ledger, series, from, n int) {
	t.Helper()
	for i := from; i < from+n; i++ {
		batch := make([]Sample, 0, series)
		for s := range series {
			batch = append(batch,
				Sample{Series: fmt.Sprintf("series_%d", s), T: Start + int64(i)*15_000, V: float64(i*series + s)})
		}
		Commit(t, db, ledger, batch...)
	}
}

// FillOutOfOrder is like Fill, but its timestamps are 1 ms later. The samples are out of order if
// Fill has already written later rounds.
func FillOutOfOrder(t testing.TB, db *tsdb.DB, ledger Ledger, series, from, n int) {
	t.Helper()
	for i := from; i < from+n; i++ {
		batch := make([]Sample, 0, series)
		for s := range series {
			ts := Start + int64(i)*15_000 + 1
			batch = append(batch, Sample{Series: fmt.Sprintf("series_%d", s), T: ts, V: -float64(i*series + s)})
		}
		Commit(t, db, ledger, batch...)
	}
}

// ReadAll returns all samples in q.
func ReadAll(t testing.TB, q storage.Queryable) Ledger {
	t.Helper()
	querier, err := q.Querier(math.MinInt64, math.MaxInt64)
	require.NoError(t, err)
	defer func() { require.NoError(t, querier.Close()) }()
	out := Ledger{}
	all := labels.MustNewMatcher(labels.MatchRegexp, labels.MetricName, ".*")
	set := querier.Select(context.Background(), true, nil, all)
	for set.Next() {
		name := set.At().Labels().Get(labels.MetricName)
		require.NotEmpty(t, name, "unexpected series without a metric name: %s", set.At().Labels())
		it := set.At().Iterator(nil)
		for it.Next() != chunkenc.ValNone {
			ts, v := it.At()
			out.Add(name, ts, v)
		}
		require.NoError(t, it.Err())
	}
	require.NoError(t, set.Err())
	return out
}

// CrashImage copies dir to a temporary directory, and returns the path of the copy. As after a
// crash of the process, the copy contains all written data, but no data that is still buffered.
//
// A running ingester can remove files during the copy, for example when it closes an idle TSDB. CrashImage
// then starts again, because no crash leaves such a mixture of two states.
func CrashImage(t testing.TB, dir string) (to string) {
	t.Helper()
	const attempts = 10
	err := fs.ErrNotExist
	for n := 0; n < attempts && errors.Is(err, fs.ErrNotExist); n++ {
		to = t.TempDir()
		err = copyDir(dir, to)
	}
	require.NoError(t, err)
	return to
}

func copyDir(dir, to string) error {
	return filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(dir, path)
		if err != nil {
			return err
		}
		if e.IsDir() {
			return os.MkdirAll(filepath.Join(to, rel), 0o777)
		}
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		return os.WriteFile(filepath.Join(to, rel), data, 0o666)
	})
}

// Segments returns the paths of the segment files of a log in the tenant's directory, oldest first.
// It omits empty segments at the end.
func Segments(t testing.TB, dir, log string) []string {
	t.Helper()
	numbers, err := wal.SegmentNumbers(filepath.Join(dir, log))
	require.NoError(t, err)
	var out []string
	for _, n := range numbers {
		out = append(out, filepath.Join(dir, log, fmt.Sprintf("%08d", n)))
	}
	for len(out) > 0 && FileSize(t, out[len(out)-1]) == 0 {
		out = out[:len(out)-1]
	}
	return out
}

// FileSize returns the size of a file in bytes.
func FileSize(t testing.TB, path string) int64 {
	t.Helper()
	st, err := os.Stat(path)
	require.NoError(t, err)
	return st.Size()
}

// FlipBit inverts one bit of the byte at offset off in a file.
func FlipBit(t testing.TB, path string, off int64) {
	t.Helper()
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	data[off] ^= 0x10
	require.NoError(t, os.WriteFile(path, data, 0o666))
}

// RecordOffsets returns the start offset of each record in a WAL segment, and the end offset of the
// last record.
func RecordOffsets(t testing.TB, path string) (begins []int64, end int64) {
	t.Helper()
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	r := wlog.NewReader(bytes.NewReader(append(data, make([]byte, PageSize-len(data)%PageSize)...)))
	for r.Next() {
		if left := PageSize - end%PageSize; left < headerSize {
			end += left // padding
		}
		begins = append(begins, end)
		end = r.Offset()
	}
	require.NoError(t, r.Err())
	return begins, end
}

// Backups returns the paths of the WAL backups in a tenant's directory.
func Backups(t testing.TB, dir string) []string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(dir, wal.BackupPrefix+"*"))
	require.NoError(t, err)
	return found
}

// Intersect returns the samples of got whose series and timestamp also occur in want.
func Intersect(got, want Ledger) Ledger {
	out := Ledger{}
	for series, samples := range want {
		for ts := range samples {
			if v, ok := got[series][ts]; ok {
				out.Add(series, ts, v)
			}
		}
	}
	return out
}

// WriteBlocks creates a TSDB with n blocks of two hours each, starting at Start. It closes the
// TSDB, and returns its directory and its samples.
func WriteBlocks(t *testing.T, n int) (dir string, ledger Ledger) {
	t.Helper()
	dir, ledger = t.TempDir(), Ledger{}
	o := Open(t, dir)
	head := o.DB.Head()
	for b := range n {
		Fill(t, o.DB, ledger, 5, b*480, 480)
		begin := Start + int64(b)*7_200_000
		require.NoError(t, o.DB.CompactHead(tsdb.NewRangeHead(head, begin, begin+7_200_000-1)))
	}
	require.Len(t, o.DB.Blocks(), n)
	require.NoError(t, o.DB.Close())
	return dir, ledger
}

// SmallVolume mounts a tmpfs of size bytes for the duration of the test, and returns its path. It
// skips the test if mounting is not permitted.
func SmallVolume(t *testing.T, size int) string {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root to mount a small volume")
	}
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%d", size)); err != nil {
		t.Skipf("cannot mount a tmpfs: %v", err)
	}
	t.Cleanup(func() { require.NoError(t, unix.Unmount(dir, unix.MNT_DETACH)) })
	return dir
}

// Rounds returns the number of iterations for a randomized test: long in the long form of the
// tests, and short otherwise.
func Rounds(long, short int) int {
	if testseed.Long() {
		return long
	}
	return short
}

// Main runs the tests of a package, and fails if they leak a goroutine.
func Main(m *testing.M) {
	// Prometheus leaks this goroutine if the last write of Close fails, which tests of disk faults provoke.
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("github.com/prometheus/prometheus/tsdb/wlog.(*WL).run"))
}
