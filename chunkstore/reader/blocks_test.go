package reader

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"math/rand/v2"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	tsdbindex "github.com/prometheus/prometheus/tsdb/index"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/cache"
	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/seriesindex"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memory"
	"github.com/duramendb/duramen/test/samples"
)

const tenantID = "t1"

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var nopLog = slog.New(slog.DiscardHandler)

// fixture is a set of blocks, stored on the local disk for Prometheus' reader and in a bucket for
// the reader under test.
type fixture struct {
	bkt    *bucket.InMemory
	local  []*tsdb.Block
	blocks []manifest.Block
}

// writeBlock writes a block with random samples in [mint, maxt). The values come from a small set,
// so overlapping blocks contain both identical and conflicting samples.
func writeBlock(t testing.TB, r *rand.Rand, dir string, series int, mint, maxt, step int64) string {
	t.Helper()
	w, err := tsdb.NewBlockWriter(nopLog, dir, 1<<40)
	require.NoError(t, err)
	defer func() { require.NoError(t, w.Close()) }()
	for i := range series {
		if r.IntN(4) == 0 && series > 3 {
			continue
		}
		lset := labels.FromStrings(labels.MetricName, fmt.Sprintf("m%d", i%4), "i", fmt.Sprint(i),
			"mod", fmt.Sprint(i%3))
		app := w.AppenderV2(t.Context())
		for ts := mint; ts < maxt; ts += step {
			if r.IntN(10) == 0 {
				continue
			}
			var (
				v  float64
				h  *histogram.Histogram
				fh *histogram.FloatHistogram
			)
			n := int(ts/step) + r.IntN(2)
			switch i % 4 {
			case 2:
				h = tsdbutil.GenerateTestHistogram(int64(n))
			case 3:
				fh = tsdbutil.GenerateTestFloatHistogram(int64(n))
			default:
				if v = float64(n); r.IntN(20) == 0 {
					v = math.Float64frombits(value.StaleNaN)
				}
			}
			_, err := app.Append(0, lset, 0, ts, v, h, fh, storage.AOptions{})
			require.NoError(t, err)
		}
		require.NoError(t, app.Commit())
	}
	id, err := w.Flush(t.Context())
	require.NoError(t, err)
	return filepath.Join(dir, id.String())
}

func (f *fixture) add(t testing.TB, dir string) {
	t.Helper()
	b, err := tsdb.OpenBlock(nopLog, dir, nil, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, b.Close()) })
	f.local = append(f.local, b)
	uploaded, err := block.Upload(t.Context(), f.bkt, tenantID, dir, "test")
	require.NoError(t, err)
	f.blocks = append(f.blocks, uploaded)
}

// randomFixture returns a fixture with one to five blocks that may overlap.
func randomFixture(t testing.TB, r *rand.Rand) *fixture {
	t.Helper()
	f, dir := &fixture{bkt: bucket.NewInMemory()}, t.TempDir()
	for range 1 + r.IntN(5) {
		mint := int64(r.IntN(10)) * 1000
		f.add(t, writeBlock(t, r, dir, 4+r.IntN(12), mint, mint+1000+int64(r.IntN(4000)), 30))
	}
	return f
}

// testReader is a Reader over a BucketSource, with access to its dependencies.
type testReader struct {
	*Reader
	local   *BucketSource
	pool    *memory.Pool
	indexes *testIndexEnsurer
	disk    *cache.Disk
}

// reader returns a Reader that reads from bkt. When the test ends, it verifies that all memory was
// returned to the pool.
func (f *fixture) reader(t testing.TB, bkt bucket.Bucket, change ...func(*readerOptions)) *testReader {
	t.Helper()
	o := readerOptions{pages: 64 << 20, directories: 64 << 20, parallel: 8, pool: memory.PoolConfig{Bytes: 64 << 20}}
	for _, c := range change {
		c(&o)
	}
	s := &testReader{disk: o.disk, pool: memory.NewPool(o.pool, nil), indexes: &testIndexEnsurer{bkt: bkt}}
	cfg := Config{DirectoryCacheBytes: o.directories, PageCacheBytes: o.pages, ParallelBlocks: o.parallel}
	cfg.LocalBucket = o.localBucket
	var err error
	s.local, err = NewBucketSource(cfg, bkt, s.indexes, o.disk, s.pool, o.limits, nopLog, nil)
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, s.local.Close())
		all, ok := s.pool.TryAcquire("another", s.pool.QueryBytes())
		require.True(t, ok, "all memory must be released")
		all()
	})
	s.Reader = New(s.local)
	return s
}

// Querier returns a sample querier on top of ChunkQuerier.
func (s *testReader) Querier(
	tenant string, blocks []manifest.Block, hidden *tombstone.Set, mint, maxt int64,
) (storage.Querier, error) {
	q, err := s.ChunkQuerier(tenant, blocks, hidden, mint, maxt)
	return samples.Of(q, mint, maxt), err
}

type readerOptions struct {
	localBucket        bool
	directories, pages int64
	parallel           int
	pool               memory.PoolConfig
	disk               *cache.Disk
	limits             testLimits
}

// testLimits applies the same limits to all tenants.
type testLimits struct {
	series int
	bytes  int64
}

func (l testLimits) For(string) *tenant.Limits {
	v := tenant.Values{MaxFetchedSeriesPerQuery: l.series, MaxFetchedChunkBytesPerQuery: l.bytes}
	return &tenant.Limits{Values: v}
}

// testIndexEnsurer rebuilds the series index from the block's TSDB index on every call.
type testIndexEnsurer struct {
	bkt   bucket.Bucket
	calls atomic.Int64
}

func (s *testIndexEnsurer) Ensure(ctx context.Context, tenant string, b manifest.Block) (block.SeriesIndex, error) {
	s.calls.Add(1)
	data, err := readObject(ctx, s.bkt, block.Key(tenant, b.ULID, block.IndexName))
	if err != nil {
		return block.SeriesIndex{}, err
	}
	ix, err := tsdbindex.NewReader(byteSlice(data), tsdbindex.DecodePostingsRaw)
	if err != nil {
		return block.SeriesIndex{}, err
	}
	var segments []int64
	for n := 1; ; n++ {
		is, err := s.bkt.Stat(ctx, block.Key(tenant, b.ULID, block.SegmentName(n)))
		if errors.Is(err, bucket.ErrNotFound) {
			break
		}
		if err != nil {
			return block.SeriesIndex{}, err
		}
		segments = append(segments, is.Size)
	}
	var out bytes.Buffer
	size, directory, err := seriesindex.Build(ctx, &out, ix, b.MinTime, b.MaxTime, segments, nil)
	if err != nil {
		return block.SeriesIndex{}, err
	}
	return block.SeriesIndex{Bytes: size, DirectoryBytes: directory}, s.bkt.Put(ctx, seriesIndexKey(tenant, b.ULID),
		&out, size)
}

// byteSlice adapts a []byte to the ByteSlice interface of the TSDB index reader.
type byteSlice []byte

func (b byteSlice) Len() int                    { return len(b) }
func (b byteSlice) Range(start, end int) []byte { return b[start:end] }

func readObject(ctx context.Context, bkt bucket.Bucket, key string) ([]byte, error) {
	body, err := bkt.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	return io.ReadAll(body)
}

// reference returns a querier that reads the fixture's blocks from the local disk with Prometheus'
// block reader.
func (f *fixture) reference(t testing.TB, mint, maxt int64) storage.Querier {
	t.Helper()
	var qs []storage.Querier
	for _, b := range f.local {
		if b.OverlapsClosedInterval(mint, maxt) {
			q, err := tsdb.NewBlockQuerier(b, mint, maxt)
			require.NoError(t, err)
			qs = append(qs, q)
		}
	}
	q := storage.NewMergeQuerier(qs, nil, samplemerge.Series)
	t.Cleanup(func() { _ = q.Close() }) // Close even if the test failed, because closing a block waits for its readers.
	return q
}

// smallFixture returns a fixture with two overlapping blocks.
func smallFixture(t testing.TB, r *rand.Rand) *fixture {
	t.Helper()
	f, dir := &fixture{bkt: bucket.NewInMemory()}, t.TempDir()
	for n := range int64(2) {
		f.add(t, writeBlock(t, r, dir, 5, n*500, n*500+1000, 50))
	}
	return f
}

// referenceDump returns the dump of all series in the fixture, as read by Prometheus' block reader.
func (f *fixture) referenceDump(t testing.TB) string {
	t.Helper()
	q := f.reference(t, 0, math.MaxInt64)
	out, err := dump(q.Select(t.Context(), true, nil, everything))
	require.NoError(t, err)
	require.NoError(t, q.Close())
	return out
}

func randomMatchers(r *rand.Rand) []*labels.Matcher {
	all := []*labels.Matcher{
		labels.MustNewMatcher(labels.MatchEqual, labels.MetricName, fmt.Sprintf("m%d", r.IntN(5))),
		labels.MustNewMatcher(labels.MatchRegexp, labels.MetricName, "m[0-2]"),
		labels.MustNewMatcher(labels.MatchNotEqual, "mod", "1"),
		labels.MustNewMatcher(labels.MatchRegexp, "i", "1.*|2"),
		labels.MustNewMatcher(labels.MatchNotRegexp, "i", ".*3"),
		labels.MustNewMatcher(labels.MatchEqual, "absent", ""),
		labels.MustNewMatcher(labels.MatchRegexp, "mod", ".+"),
	}
	r.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all[:1+r.IntN(3)]
}

// dump returns a text representation of all series and samples in set, and the first error.
func dump(set storage.SeriesSet) (string, error) {
	var (
		b  strings.Builder
		it chunkenc.Iterator
	)
	for set.Next() {
		s := set.At()
		fmt.Fprintln(&b, s.Labels())
		it = s.Iterator(it)
		dumpSamples(&b, it, true)
		if err := it.Err(); err != nil {
			return b.String(), err
		}
	}
	return b.String(), set.Err()
}

// dumpSamples writes the samples of it to b. It treats the hint NotCounterReset as unknown, because
// readers differ in when they set it. If hints is false, it ignores all counter reset hints.
func dumpSamples(b *strings.Builder, it chunkenc.Iterator, hints bool) {
	for typ := it.Next(); typ != chunkenc.ValNone; typ = it.Next() {
		switch typ {
		case chunkenc.ValHistogram:
			t, h := it.AtHistogram(nil)
			if !hints || h.CounterResetHint == histogram.NotCounterReset {
				h.CounterResetHint = histogram.UnknownCounterReset
			}
			if !hints {
				h = h.Compact(0)
			}
			fmt.Fprintln(b, t, "h", h.CounterResetHint, math.Float64bits(h.Sum), h)
		case chunkenc.ValFloatHistogram:
			t, h := it.AtFloatHistogram(nil)
			if !hints || h.CounterResetHint == histogram.NotCounterReset {
				h.CounterResetHint = histogram.UnknownCounterReset
			}
			if !hints {
				h = h.Compact(0)
			}
			fmt.Fprintln(b, t, "fh", h.CounterResetHint, math.Float64bits(h.Sum), h)
		default:
			t, v := it.At()
			fmt.Fprintf(b, "%d %016x\n", t, math.Float64bits(v))
		}
	}
}

func dumpWithoutHints(t testing.TB, set storage.SeriesSet) string {
	t.Helper()
	var b strings.Builder
	for set.Next() {
		fmt.Fprintln(&b, set.At().Labels())
		it := set.At().Iterator(nil)
		dumpSamples(&b, it, false)
		require.NoError(t, it.Err())
	}
	require.NoError(t, set.Err())
	return b.String()
}

// dumpChunks is like dumpWithoutHints for a chunk series set. Chunks are not trimmed, so it omits
// samples outside [mint, maxt].
func dumpChunks(t testing.TB, set storage.ChunkSeriesSet, mint, maxt int64) string {
	t.Helper()
	var b strings.Builder
	for set.Next() {
		fmt.Fprintln(&b, set.At().Labels())
		it := set.At().Iterator(nil)
		for it.Next() {
			one := &storage.ChunkSeriesEntry{ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator {
				return storage.NewListChunkSeriesIterator(it.At())
			}}
			dumpSamples(&b, samplemerge.Samples(one, mint, maxt).Iterator(nil), false)
		}
		require.NoError(t, it.Err())
	}
	require.NoError(t, set.Err())
	return b.String()
}

var errInjected = errors.New("injected fault")

// faultyBucket injects a fault into the nth read of one object, and optionally into the following
// reads of that object. It does not count the reads of other objects, because blocks are read
// concurrently and the order of their reads varies.
type faultyBucket struct {
	bucket.Bucket
	key     string
	fault   string
	repeats int

	mu        sync.Mutex
	countdown int
}

var faults = []string{"fail", "missing", "truncated body", "short object", "flipped bit", "error in body"}

func (f *faultyBucket) shouldInject(key string) bool {
	if key != f.key {
		return false
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.countdown--
	return -f.repeats <= f.countdown && f.countdown <= 0
}

// queriedObjects returns the keys of the series index and the first chunk file of each block.
func (f *fixture) queriedObjects() []string {
	var keys []string
	for _, b := range f.blocks {
		index := seriesIndexKey(tenantID, b.ULID)
		keys = append(keys, index, path.Join(path.Dir(index), "chunks/000001"))
	}
	return keys
}

func (f *faultyBucket) inject(key string, rc io.ReadCloser, err error) (io.ReadCloser, error) {
	if err != nil || !f.shouldInject(key) {
		return rc, err
	}
	defer rc.Close()
	switch f.fault {
	case "fail":
		return nil, errInjected
	case "missing":
		return nil, fmt.Errorf("get: %w", bucket.ErrNotFound)
	}
	data, err := io.ReadAll(rc)
	if err != nil {
		return nil, err
	}
	half := io.Reader(bytes.NewReader(data[:len(data)/2]))
	switch f.fault {
	case "truncated body":
		return io.NopCloser(io.MultiReader(half, brokenReader{io.ErrUnexpectedEOF})), nil
	case "error in body":
		return io.NopCloser(io.MultiReader(half, brokenReader{errInjected})), nil
	case "short object":
		return io.NopCloser(half), nil
	default:
		if len(data) > 0 {
			data = slices.Clone(data)
			data[len(data)/3] ^= 0x10
		}
		return io.NopCloser(bytes.NewReader(data)), nil
	}
}

type brokenReader struct{ err error }

func (b brokenReader) Read([]byte) (int, error) { return 0, b.err }

func (f *faultyBucket) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	rc, err := f.Bucket.Get(ctx, key)
	return f.inject(key, rc, err)
}

func (f *faultyBucket) GetRange(ctx context.Context, key string, off, n int64) (io.ReadCloser, error) {
	rc, err := f.Bucket.GetRange(ctx, key, off, n)
	return f.inject(key, rc, err)
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func readAll(t testing.TB, b bucket.Bucket, key string) []byte {
	t.Helper()
	data, err := readObject(t.Context(), b, key)
	require.NoError(t, err)
	return data
}

func put(t testing.TB, b bucket.Bucket, key string, data []byte) {
	t.Helper()
	require.NoError(t, b.Put(t.Context(), key, bytes.NewReader(data), int64(len(data))))
}

func missingID() ulid.ULID { return ulid.MustNew(1, bytes.NewReader(make([]byte, 10))) }

func seriesIndexKey(tenant string, id ulid.ULID) string {
	return block.Key(tenant, id, block.SeriesIndexName)
}

// segmentKey returns the key of a block's first chunk file.
func segmentKey(id ulid.ULID) string { return block.Key(tenantID, id, block.SegmentName(1)) }
