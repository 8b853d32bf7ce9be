package cache

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

// largeVolume returns a diskEnv that uses real files but always reports plenty of free space.
func largeVolume() diskEnv {
	env := realDisk()
	env.volume = func(string) (free, size int64, err error) { return 1 << 40, 2 << 40, nil }
	return env
}

func mustOpen(t testing.TB, dir string, maxBytes int64, env diskEnv) *Disk {
	t.Helper()
	d, err := openDisk(DiskConfig{Dir: dir, MaxBytes: maxBytes}, slog.New(slog.DiscardHandler), nil, env)
	require.NoError(t, err)
	<-d.Loaded()
	t.Cleanup(func() { require.NoError(t, d.Close()) })
	return d
}

// pattern is the source of the content of all test objects. Its length is coprime to the extent and
// part sizes.
var pattern = func() []byte {
	p := make([]byte, 1_000_003)
	rand.NewChaCha8([32]byte{9}).Read(p)
	return p
}()

// content returns n deterministic bytes at offset off of obj.
func content(obj Object, off, n int64) []byte {
	from := obj.Size * 7
	for _, c := range []byte(obj.Key) {
		from = (from*31 + int64(c)) % int64(len(pattern))
	}
	from = (from + off) % int64(len(pattern))
	data := make([]byte, 0, n)
	for int64(len(data)) < n {
		data = append(data, pattern[from:min(int64(len(pattern)), from+n-int64(len(data)))]...)
		from = 0
	}
	return data
}

func readDisk(d *Disk, obj Object, off int64, dst []byte) (missing []Span) {
	r := d.reader(obj)
	defer r.close()
	return r.read(off, dst)
}

// cachedBytes returns how many of the n bytes at off are in the disk cache. It fails the test if
// any cached byte is wrong.
func cachedBytes(t testing.TB, d *Disk, obj Object, off, n int64) int64 {
	t.Helper()
	dst := make([]byte, n)
	missing := readDisk(d, obj, off, dst)
	want, at, have := content(obj, off, n), off, int64(0)
	for _, m := range append(missing, Span{off + n, 0}) {
		require.LessOrEqual(t, at, m.Offset, "missing spans must be sorted")
		if !bytes.Equal(want[at-off:m.Offset-off], dst[at-off:m.Offset-off]) {
			t.Fatalf("%s, offset %d, length %d: wrong content", obj.Key, at, m.Offset-at)
		}
		have += m.Offset - at
		at = m.end()
	}
	require.Equal(t, off+n, at)
	return have
}

func writeRange(d *Disk, obj Object, off, n int64) {
	d.Write(obj, off, content(obj, off, n), func() {})
}

// partFiles returns the paths of the cache's files and the sum of their sizes.
func partFiles(t testing.TB, dir string) (paths []string, size int64) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	for _, e := range entries {
		if isPartFile(e.Name()) {
			info, err := e.Info()
			require.NoError(t, err)
			paths, size = append(paths, filepath.Join(dir, e.Name())), size+info.Size()
		}
	}
	return paths, size
}

func TestDiskReturnsCachedRanges(t *testing.T) {
	d := mustOpen(t, t.TempDir(), 64<<20, largeVolume())
	obj := Object{"tenant/block/chunks/000001", 10 << 20}
	require.Zero(t, cachedBytes(t, d, obj, 0, 100))

	writeRange(d, obj, 1000, 100)
	require.EqualValues(t, 100, cachedBytes(t, d, obj, 1000, 100), "exact range")
	require.EqualValues(t, 10, cachedBytes(t, d, obj, 1050, 10), "inside")
	require.EqualValues(t, 50, cachedBytes(t, d, obj, 950, 100), "overlapping the start")
	require.EqualValues(t, 100, cachedBytes(t, d, obj, 0, 1<<20), "enclosing range")
	require.Zero(t, cachedBytes(t, d, obj, 1100, 10), "after the range")
	writeRange(d, obj, 1100, 100)
	require.EqualValues(t, 200, cachedBytes(t, d, obj, 1000, 200), "adjacent ranges")
	writeRange(d, obj, 1050, 100)
	writeRange(d, obj, 900, 1000)
	require.EqualValues(t, 1000, cachedBytes(t, d, obj, 0, 5000), "range covering earlier writes")

	writeRange(d, obj, 100_000, 5<<20)
	require.EqualValues(t, 5<<20, cachedBytes(t, d, obj, 100_000, 5<<20), "range spanning many extents")
	require.EqualValues(t, 1<<20, cachedBytes(t, d, obj, 3<<20+7, 1<<20))

	require.Zero(t, cachedBytes(t, d, Object{obj.Key, obj.Size + 1}, 1000, 100),
		"a different size must identify a different object")
	require.Zero(t, cachedBytes(t, d, Object{"other", obj.Size}, 1000, 100))

	d.Drop(obj, Span{1150, 1})
	require.Zero(t, cachedBytes(t, d, obj, 1100, 100))
	require.EqualValues(t, 1<<20, cachedBytes(t, d, obj, 3<<20, 1<<20), "other parts must remain cached")
	d.Write(obj, 0, nil, nil)
}

// TestDiskMatchesModel runs random writes, drops and restarts. Reads must return only correct bytes
// that were written before.
func TestDiskMatchesModel(t *testing.T) {
	for seed := range testseed.Each(t, 3) {
		rnd := rand.New(rand.NewPCG(11, seed))
		dir := t.TempDir()
		d := mustOpen(t, dir, 16<<20, largeVolume())
		objs := make([]Object, 5)
		written := map[Object][]bool{}
		for i := range objs {
			objs[i] = Object{fmt.Sprint("tenant/block/", i), 1<<20 + int64(i)}
			written[objs[i]] = make([]bool, objs[i].Size)
		}
		for range 250 {
			obj := objs[rnd.IntN(len(objs))]
			off := rnd.Int64N(obj.Size)
			n := rnd.Int64N(min(obj.Size-off, 1<<rnd.IntN(19))) + 1
			switch rnd.IntN(20) {
			case 0:
				d.Drop(obj, Span{off, n})
				require.Zero(t, cachedBytes(t, d, obj, off, n))
			case 1:
				require.NoError(t, d.Close())
				d = mustOpen(t, dir, 16<<20, largeVolume())
			case 2, 3, 4, 5, 6, 7, 8:
				writeRange(d, obj, off, n)
				require.Equal(t, n, cachedBytes(t, d, obj, off, n), "a written range must be cached")
				for i := off; i < off+n; i++ {
					written[obj][i] = true
				}
			default:
				possible := int64(0)
				for _, w := range written[obj][off : off+n] {
					if w {
						possible++
					}
				}
				require.LessOrEqual(t, cachedBytes(t, d, obj, off, n), possible)
			}
		}
	}
}

func TestDiskSurvivesRestart(t *testing.T) {
	dir := t.TempDir()
	d := mustOpen(t, dir, 64<<20, largeVolume())
	objs := []Object{{"a", 5 << 20}, {"b", 100}, {"a", 200}}
	for _, o := range objs {
		writeRange(d, o, 0, o.Size)
	}
	for range 5 { // Restart repeatedly and add an object each time.
		require.NoError(t, d.Close())
		require.NoError(t, d.Close(), "a second Close must be a no-op")
		require.Zero(t, cachedBytes(t, d, objs[0], 0, 100), "closed")
		writeRange(d, objs[0], 0, 100)

		d = mustOpen(t, dir, 64<<20, largeVolume())
		for _, o := range objs {
			require.Equal(t, o.Size, cachedBytes(t, d, o, 0, o.Size))
		}
		another := Object{fmt.Sprint("new ", len(objs)), 1000}
		writeRange(d, another, 0, 1000)
		objs = append(objs, another)
	}
}

func TestDiskRecreatesDeletedDirectory(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "deep", "cache")
	d := mustOpen(t, dir, 64<<20, largeVolume())
	obj := Object{"o", 1000}
	writeRange(d, obj, 0, 1000)
	require.NoError(t, d.Close())
	require.NoError(t, os.RemoveAll(dir))
	d = mustOpen(t, dir, 64<<20, largeVolume())
	require.Zero(t, cachedBytes(t, d, obj, 0, 1000))
	writeRange(d, obj, 0, 1000)
	require.EqualValues(t, 1000, cachedBytes(t, d, obj, 0, 1000))
}

func TestDiskIgnoresTruncatedRecord(t *testing.T) {
	dir := t.TempDir()
	d := mustOpen(t, dir, 64<<20, largeVolume())
	o := Object{"o", 2000}
	writeRange(d, o, 0, 1000)
	writeRange(d, o, 1000, 1000)
	require.NoError(t, d.Close())
	paths, size := partFiles(t, dir)
	require.Len(t, paths, 1)
	second := size - recordHeader - 1000
	for cut := size - 1; cut >= second; cut -= 97 {
		require.NoError(t, os.Truncate(paths[0], cut))
		d = mustOpen(t, dir, 64<<20, largeVolume())
		require.EqualValues(t, 1000, cachedBytes(t, d, o, 0, 1000))
		require.Zero(t, cachedBytes(t, d, o, 1000, 1000))
		require.NoError(t, d.Close())
	}
	// A record appended after the truncation must survive another restart.
	d = mustOpen(t, dir, 64<<20, largeVolume())
	writeRange(d, o, 1000, 1000)
	require.NoError(t, d.Close())
	d = mustOpen(t, dir, 64<<20, largeVolume())
	require.EqualValues(t, 1000, cachedBytes(t, d, o, 0, 1000))
	require.EqualValues(t, 1000, cachedBytes(t, d, o, 1000, 1000))
}

func TestDiskDetectsBitFlip(t *testing.T) {
	dir := t.TempDir()
	d := mustOpen(t, dir, 64<<20, largeVolume())
	obj := Object{"o", 2 * partBytes}
	writeRange(d, obj, 0, obj.Size)
	paths, _ := partFiles(t, dir)
	require.Len(t, paths, 2)
	f, err := os.OpenFile(paths[0], os.O_RDWR, 0)
	require.NoError(t, err)
	defer f.Close()
	b := make([]byte, 1)
	at := int64(partBytes - maxExtentBytes/2) // in the last extent
	_, err = f.ReadAt(b, at)
	require.NoError(t, err)
	_, err = f.WriteAt([]byte{b[0] ^ 0x10}, at)
	require.NoError(t, err)

	require.EqualValues(t, partBytes, cachedBytes(t, d, obj, 0, obj.Size), "the intact part must remain cached")
	require.Equal(t, 1.0, testutil.ToFloat64(d.metrics.corrupt))
	require.EqualValues(t, partBytes, cachedBytes(t, d, obj, 0, obj.Size), "the corrupt part must have been discarded")
	require.Equal(t, 1.0, testutil.ToFloat64(d.metrics.corrupt))
	writeRange(d, obj, 0, obj.Size)
	require.Equal(t, obj.Size, cachedBytes(t, d, obj, 0, obj.Size))
}

// TestDiskNeverReturnsCorruptBytes flips random bits in a cache file while the cache is closed.
func TestDiskNeverReturnsCorruptBytes(t *testing.T) {
	dir := t.TempDir()
	d := mustOpen(t, dir, 64<<20, largeVolume())
	obj := Object{"key", 4000}
	for off := int64(0); off < obj.Size; off += 400 {
		writeRange(d, obj, off, 400)
	}
	require.NoError(t, d.Close())
	paths, _ := partFiles(t, dir)
	good, err := os.ReadFile(paths[0])
	require.NoError(t, err)
	rnd := rand.New(rand.NewPCG(5, 5))
	for range 120 {
		bad := bytes.Clone(good)
		bad[rnd.IntN(len(bad))] ^= 1 << rnd.IntN(8)
		require.NoError(t, os.WriteFile(paths[0], bad, 0o644))
		d := mustOpen(t, dir, 64<<20, largeVolume())
		require.Less(t, cachedBytes(t, d, obj, 0, obj.Size), obj.Size)
		require.NoError(t, d.Close())
	}
}

func TestDiskStaysWithinSizeLimit(t *testing.T) {
	dir := t.TempDir()
	const limit = 16 << 20
	d := mustOpen(t, dir, limit, largeVolume())
	rnd := rand.New(rand.NewPCG(1, 1))
	for i := range 200 {
		obj := Object{fmt.Sprint("object ", i%97), 1 << 20}
		off := rnd.Int64N(obj.Size / 2)
		writeRange(d, obj, off, rnd.Int64N(obj.Size/2))
		cachedBytes(t, d, obj, off, 100)
		if _, size := partFiles(t, dir); size > limit {
			t.Fatalf("%d bytes of %d", size, limit)
		}
		require.LessOrEqual(t, d.files.Bytes(), int64(limit))
	}
	require.Positive(t, testutil.ToFloat64(d.metrics.evicted))
	require.Zero(t, testutil.ToFloat64(d.metrics.dropped))
	paths, size := partFiles(t, dir)
	require.Greater(t, size, int64(limit/2), "the cache must use most of its limit")

	// The index must match the files on disk.
	require.Len(t, paths, len(d.files.entries))
	for _, e := range d.files.entries {
		require.Contains(t, paths, d.path(e.value))
	}
}

// TestDiskLimitsExtentCount checks that tiny extents fill the cache by their number rather than
// their size.
func TestDiskLimitsExtentCount(t *testing.T) {
	d := mustOpen(t, t.TempDir(), minDiskBytes, largeVolume())
	obj := Object{"o", 1 << 40}
	for i := range int64(6_000) {
		writeRange(d, obj, i*1000, 10)
	}
	extents := 0
	for _, e := range d.files.entries {
		extents += len(e.value.extents)
	}
	const limit = minDiskBytes / extentWeight
	require.LessOrEqual(t, extents, limit)
	require.Greater(t, extents, limit/2)
	require.Equal(t, 6_000.0*10, testutil.ToFloat64(d.metrics.written))
}

func TestDiskKeepsHotDataDuringScan(t *testing.T) {
	d := mustOpen(t, t.TempDir(), 16<<20, largeVolume())
	hot := make([]Object, 40) // 4 MiB, a quarter
	for i := range hot {
		hot[i] = Object{fmt.Sprint("hot ", i), 100 << 10}
		writeRange(d, hot[i], 0, hot[i].Size)
		cachedBytes(t, d, hot[i], 0, hot[i].Size)
	}
	for i := range 400 { // 40 MiB
		o := Object{fmt.Sprint("scan ", i), 100 << 10}
		writeRange(d, o, 0, o.Size)
	}
	have := int64(0)
	for _, o := range hot {
		have += cachedBytes(t, d, o, 0, o.Size)
	}
	require.Greater(t, have, int64(len(hot))*(100<<10)*9/10)
}

func TestDiskProtectsRecentlyEvictedData(t *testing.T) {
	d := mustOpen(t, t.TempDir(), 16<<20, largeVolume())
	obj := Object{"o", 100 << 10}
	scan := 0
	push := func(n int) {
		for range n {
			scan++
			o := Object{fmt.Sprint("scan ", scan), 100 << 10}
			writeRange(d, o, 0, o.Size)
		}
	}
	writeRange(d, obj, 0, obj.Size)
	for cached := true; cached; _, cached = d.files.find(newFileKey(obj, 0)) {
		push(1)
	}
	writeRange(d, obj, 0, obj.Size) // Write the object again soon after its eviction.
	push(300)
	require.Equal(t, obj.Size, cachedBytes(t, d, obj, 0, obj.Size))
}

func TestDiskShrinksToLowerLimitOnOpen(t *testing.T) {
	dir := t.TempDir()
	d := mustOpen(t, dir, 32<<20, largeVolume())
	obj := Object{"o", 30 << 20}
	writeRange(d, obj, 0, obj.Size)
	require.NoError(t, d.Close())
	d = mustOpen(t, dir, 16<<20, largeVolume())
	_, size := partFiles(t, dir)
	require.LessOrEqual(t, size, int64(16<<20))
	require.Greater(t, cachedBytes(t, d, obj, 0, obj.Size), int64(12<<20))
}

func TestDiskDerivesSizeFromFreeSpace(t *testing.T) {
	env := largeVolume()
	dir, obj := t.TempDir(), Object{"o", 10 << 20}
	free := int64(10 << 30)
	env.volume = func(string) (int64, int64, error) { return free, 100 << 30, nil }
	d := mustOpen(t, dir, AutoDiskBytes, env)
	require.EqualValues(t, 2<<30, d.files.budget)
	writeRange(d, obj, 0, obj.Size)
	require.NoError(t, d.Close())
	_, size := partFiles(t, dir)
	free -= size
	d = mustOpen(t, dir, AutoDiskBytes, env)
	require.EqualValues(t, 2<<30, d.files.budget, "existing cache files must count as free space")
	d = mustOpen(t, t.TempDir(), AutoDiskBytes, largeVolume())
	require.EqualValues(t, 10<<30, d.files.budget)
}

func TestOpenDiskRejectsLockedDirectory(t *testing.T) {
	dir := t.TempDir()
	d := mustOpen(t, dir, 16<<20, largeVolume())
	_, err := OpenDisk(DiskConfig{Dir: dir, MaxBytes: 16 << 20}, 0, slog.New(slog.DiscardHandler), nil)
	require.ErrorIs(t, err, ErrLocked)
	require.NoError(t, d.Close())
	mustOpen(t, dir, 16<<20, largeVolume())
}

func TestDiskIgnoresUnrelatedFiles(t *testing.T) {
	dir := t.TempDir()
	name := strings.Repeat("0a", len(fileKey{}))
	for _, other := range []string{"readme", "0a.part", name, name + "0a.part", name[2:] + "0x.part"} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, other), []byte("mine"), 0o644))
	}
	require.NoError(t, os.Mkdir(filepath.Join(dir, name+partSuffix), 0o755))
	d := mustOpen(t, dir, 16<<20, largeVolume())
	require.Empty(t, d.files.entries)
	for d.files.evictOne() {
	}
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Len(t, entries, 5+1+1, "only the lock file must have been added")
}

// TestDiskUnderConcurrency runs reads, writes, drops and evictions concurrently, for the race
// detector.
func TestDiskUnderConcurrency(t *testing.T) {
	dir := t.TempDir()
	d := mustOpen(t, dir, minDiskBytes, largeVolume())
	var wg sync.WaitGroup
	for seed := range testseed.Range(t, 6) {
		wg.Go(func() {
			rnd := rand.New(rand.NewPCG(2, seed))
			for range 80 {
				obj := Object{fmt.Sprint("object ", rnd.IntN(40)), 1 << 20}
				off, n := rnd.Int64N(512<<10), rnd.Int64N(200<<10)+1
				switch rnd.IntN(12) {
				case 0:
					d.Drop(obj, Span{off, n})
				case 1:
					d.shrink()
				default:
					if cachedBytes(t, d, obj, off, n) < n {
						writeRange(d, obj, off, n)
					}
				}
			}
		})
	}
	wg.Wait()
	_, size := partFiles(t, dir)
	require.LessOrEqual(t, size, int64(minDiskBytes))
	require.Positive(t, testutil.ToFloat64(d.metrics.evicted))
	require.NoError(t, d.Close())
	d = mustOpen(t, dir, minDiskBytes, largeVolume())
	require.NotEmpty(t, d.files.entries)
}

func TestDiskConfig(t *testing.T) {
	for _, n := range []int64{0, AutoDiskBytes, minDiskBytes, 1 << 40} {
		require.NoError(t, (&DiskConfig{MaxBytes: n}).Validate())
	}
	for _, n := range []int64{-2, 1, minDiskBytes - 1} {
		require.ErrorContains(t, (&DiskConfig{MaxBytes: n}).Validate(), "chunkstore.disk_cache.max_bytes")
	}
	_, err := OpenDisk(DiskConfig{Dir: t.TempDir()}, 0, slog.New(slog.DiscardHandler), nil)
	require.Error(t, err)
	env := largeVolume()
	env.volume = func(string) (int64, int64, error) { return 0, 0, errors.New("no volume") }
	_, err = openDisk(DiskConfig{Dir: t.TempDir(), MaxBytes: AutoDiskBytes}, slog.New(slog.DiscardHandler), nil, env)
	require.ErrorContains(t, err, "no volume")
}

func TestDiskKeepsUnrelatedFiles(t *testing.T) {
	dir := t.TempDir()
	unrelated := []string{"1.data", "01.part", "0000000000000000000000000000000x.part"}
	for _, name := range unrelated {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), nil, 0o644))
	}
	mustOpen(t, dir, 16<<20, largeVolume())
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Len(t, entries, len(unrelated)+1, "only the unrelated files and the lock file must remain")
	for _, name := range unrelated {
		require.FileExists(t, filepath.Join(dir, name))
	}
}

// TestDiskCanceledLoadKeepsFiles checks that a canceled load neither indexes nor deletes the cache
// files.
func TestDiskCanceledLoadKeepsFiles(t *testing.T) {
	dir, obj := t.TempDir(), Object{"o", 1 << 20}
	d := mustOpen(t, dir, 16<<20, largeVolume())
	writeRange(d, obj, 0, obj.Size)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	d.loaded = make(chan struct{})
	d.load(ctx, 16<<20, 0)
	require.Zero(t, cachedBytes(t, d, obj, 0, obj.Size))
	paths, _ := partFiles(t, dir)
	require.Len(t, paths, 4)
}

// TestDiskUpdatesWeightAfterLoadingExtents checks that after a restart, a file's extents count
// against the cache size once the file is read.
func TestDiskUpdatesWeightAfterLoadingExtents(t *testing.T) {
	dir, obj := t.TempDir(), Object{"o", partBytes}
	d := mustOpen(t, dir, 16<<20, largeVolume())
	for i := range int64(100) {
		writeRange(d, obj, i*1000, 10)
	}
	before := d.files.Bytes()
	require.NoError(t, d.Close())
	d = mustOpen(t, dir, 16<<20, largeVolume())
	require.Less(t, d.files.Bytes(), before)
	require.EqualValues(t, 10, cachedBytes(t, d, obj, 0, 10))
	require.Equal(t, before, d.files.Bytes())
}

// TestDiskIndexIsBoundedForLargeCaches checks that the number of files and extents has a fixed
// limit regardless of the cache size.
func TestDiskIndexIsBoundedForLargeCaches(t *testing.T) {
	for _, gib := range []int64{10, 19, 20, 100, 1000, 100_000} {
		d := mustOpen(t, t.TempDir(), gib<<30, largeVolume())
		require.LessOrEqual(t, d.files.budget/d.files.size(&partFile{}), int64(maxIndexedBytes/minFileWeight), gib)
		many := &partFile{extents: make([]extent, 500)}
		require.LessOrEqual(t, d.files.budget/d.files.size(many)*500, int64(maxIndexedBytes/extentWeight), gib)
	}
}
