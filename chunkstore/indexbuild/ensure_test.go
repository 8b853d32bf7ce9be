package indexbuild

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/test/faultbucket"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const tenantID = "team-a"

// fixture is a bucket with one block whose series index was deleted.
type fixture struct {
	t         *testing.T
	inner     *bucket.InMemory
	bkt       *faultbucket.Bucket
	ensurer   *Ensurer
	annotator *fakeAnnotator
	b         manifest.Block // Manifest entry, without series index sizes.
	info      block.SeriesIndex
	key       string // Object key of the series index.
	uploaded  string // The series index that block.Upload built.
	now       time.Time
}

// fakeAnnotator records annotations in memory.
type fakeAnnotator struct {
	mu          sync.Mutex
	annotations map[ulid.ULID]manifest.Annotation
	err         error
}

func (n *fakeAnnotator) Annotate(_ context.Context, tenant string, annotations ...manifest.Annotation) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, annotation := range annotations {
		if tenant == tenantID && n.err == nil {
			n.annotations[annotation.ULID] = annotation
		}
	}
	return n.err
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{
		t: t, inner: bucket.NewInMemory(), annotator: &fakeAnnotator{annotations: map[ulid.ULID]manifest.Annotation{}},
	}
	f.bkt = faultbucket.New(t, f.inner, nil)
	f.now = time.UnixMilli(0)
	f.b = f.add(tenantID)
	f.key = block.Key(tenantID, f.b.ULID, block.SeriesIndexName)
	f.info = block.SeriesIndex{Bytes: f.b.SeriesIndexBytes, DirectoryBytes: f.b.DirectoryBytes}
	f.b.SeriesIndexBytes, f.b.DirectoryBytes = 0, 0
	f.uploaded = buckettest.Get(t, f.inner, f.key)
	require.NoError(t, f.inner.Delete(t.Context(), f.key))
	f.ensurer = New(Config{Dir: filepath.Join(t.TempDir(), "building")}, f.bkt, f.annotator,
		func() time.Time { return f.now }, slog.New(slog.DiscardHandler), nil)
	t.Cleanup(func() {
		require.NoError(t, f.ensurer.Close())
		_, err := os.Stat(f.ensurer.cfg.Dir)
		require.ErrorIs(t, err, os.ErrNotExist)
	})
	return f
}

// add uploads a block of two metrics.
func (f *fixture) add(tenant string) manifest.Block {
	f.t.Helper()
	dir := f.t.TempDir()
	w, err := tsdb.NewBlockWriter(slog.New(slog.DiscardHandler), dir, 1<<40)
	require.NoError(f.t, err)
	app := w.AppenderV2(f.t.Context())
	for i := range 40 {
		lset := labels.FromStrings(labels.MetricName, fmt.Sprintf("m%d", i%2), "i", fmt.Sprint(i))
		for n := range 3 {
			_, err := app.Append(0, lset, 0, int64(n)*1000, float64(i), nil, nil, storage.AOptions{})
			require.NoError(f.t, err)
		}
	}
	require.NoError(f.t, app.Commit())
	id, err := w.Flush(f.t.Context())
	require.NoError(f.t, err)
	require.NoError(f.t, w.Close())
	b, err := block.Upload(f.t.Context(), f.inner, tenant, filepath.Join(dir, id.String()), "test")
	require.NoError(f.t, err)
	return b
}

func (f *fixture) ensure() (block.SeriesIndex, error) {
	return f.ensurer.Ensure(f.t.Context(), tenantID, f.b)
}

// requireEnsured calls Ensure and verifies that the bucket then holds the expected series index.
func (f *fixture) requireEnsured() {
	f.t.Helper()
	info, err := f.ensure()
	require.NoError(f.t, err)
	require.Equal(f.t, f.info, info)
	require.Equal(f.t, f.uploaded, buckettest.Get(f.t, f.inner, f.key))
}

// reads returns the number of bucket operations on the block's TSDB index.
func (f *fixture) reads() (n int) {
	for _, op := range f.bkt.Ops() {
		if op.Key == block.Key(tenantID, f.b.ULID, block.IndexName) {
			n++
		}
	}
	return n
}

// localFiles returns the files in the build directory.
func (f *fixture) localFiles() []string {
	names, err := filepath.Glob(filepath.Join(f.ensurer.cfg.Dir, "*"))
	require.NoError(f.t, err)
	return names
}

func TestEnsureBuildsSameIndexAsUpload(t *testing.T) {
	f := newFixture(t)
	f.requireEnsured()
	require.Equal(t, 1, f.reads(), "one sequential read")
	require.Empty(t, f.localFiles())

	f.requireEnsured()
	require.Equal(t, 1, f.reads(), "an existing series index must not be rebuilt")

	require.NoError(t, f.ensurer.Close())
	require.Equal(t, map[ulid.ULID]manifest.Annotation{f.b.ULID: {
		ULID: f.b.ULID, SeriesIndexBytes: f.info.Bytes, DirectoryBytes: f.info.DirectoryBytes,
	}}, f.annotator.annotations)
	_, err := f.ensure()
	require.Equal(t, errkind.Unavailable, errkind.Of(err), "closed: %v", err)
}

func TestEnsureIgnoresAnnotateFailure(t *testing.T) {
	f := newFixture(t)
	f.annotator.err = errors.New("annotate failed")
	f.requireEnsured()
}

// A caller that passes the sizes of the existing series index has already read it and found it
// unusable.
func TestEnsureRebuildsRejectedSeriesIndex(t *testing.T) {
	f := newFixture(t)
	for i := 8; i < len(f.uploaded)-int(f.info.DirectoryBytes); i += 13 {
		corrupt := []byte(f.uploaded)
		corrupt[i] ^= 4
		buckettest.Put(t, f.inner, f.key, string(corrupt))
		f.b.SeriesIndexBytes, f.b.DirectoryBytes = 0, 0
		_, err := f.ensure()
		require.NoError(t, err)
		require.Equal(t, string(corrupt), buckettest.Get(t, f.inner, f.key),
			"a series index with a valid directory must be left in place")
		f.b.SeriesIndexBytes, f.b.DirectoryBytes = f.info.Bytes, f.info.DirectoryBytes
		f.requireEnsured()
	}
	before := f.reads()
	f.b.SeriesIndexBytes++
	f.requireEnsured()
	require.Equal(t, before, f.reads(), "a series index with other sizes than the rejected one must not be rebuilt")
}

// The download of the TSDB index blocks until all 20 concurrent callers have joined the job.
func TestEnsureSharesBuildBetweenCallers(t *testing.T) {
	f := newFixture(t)
	const queries = 20
	release := make(chan struct{})
	f.bkt.SetPlan(func(op faultbucket.Op) faultbucket.Fault {
		if strings.HasSuffix(op.Key, "/index") {
			<-release
			return faultbucket.Custom
		}
		return faultbucket.None
	})
	var wg sync.WaitGroup
	for range queries {
		wg.Go(func() {
			info, err := f.ensure()
			if err != nil || info != f.info {
				t.Errorf("%v %v", info, err)
			}
		})
	}
	require.Eventually(t, func() bool {
		f.ensurer.mu.Lock()
		defer f.ensurer.mu.Unlock()
		j := f.ensurer.jobs[blockKey{tenantID, f.b.ULID}]
		return j != nil && j.waiters == queries
	}, 10*time.Second, time.Millisecond)
	close(release)
	wg.Wait()
	require.Equal(t, 1, f.reads())
}

// A canceled caller returns immediately, and the running build continues.
func TestEnsureReturnsOnContextCancel(t *testing.T) {
	f := newFixture(t)
	reading, release := make(chan struct{}), make(chan struct{})
	f.bkt.SetPlan(func(op faultbucket.Op) faultbucket.Fault {
		if strings.HasSuffix(op.Key, "/index") {
			close(reading)
			<-release
			return faultbucket.Custom
		}
		return faultbucket.None
	})
	ctx, cancel := context.WithCancel(t.Context())
	errCh := make(chan error)
	go func() {
		_, err := f.ensurer.Ensure(ctx, tenantID, f.b)
		errCh <- err
	}()
	<-reading
	cancel()
	require.ErrorIs(t, <-errCh, context.Canceled)
	close(release)
	f.requireEnsured()
	require.Equal(t, 1, f.reads())
}

// A block is not built if all of its callers were canceled while it waited for a build slot.
func TestEnsureSkipsBuildWithoutWaiters(t *testing.T) {
	f := newFixture(t)
	waiting := prometheus.NewGauge(prometheus.GaugeOpts{})
	f.ensurer.builds = admission.New(admission.Config{Capacity: maxBuilds, Waiting: waiting})
	var releases []func()
	for range maxBuilds {
		done, err := f.ensurer.builds.Acquire(t.Context(), admission.Request{Tenant: "another"})
		require.NoError(t, err)
		releases = append(releases, done)
	}
	waits := func() bool { return testutil.ToFloat64(waiting) > 0 }
	ctx, cancel := context.WithCancel(t.Context())
	errCh := make(chan error)
	go func() {
		_, err := f.ensurer.Ensure(ctx, tenantID, f.b)
		errCh <- err
	}()
	require.Eventually(t, waits, 10*time.Second, time.Millisecond)
	cancel()
	require.ErrorIs(t, <-errCh, context.Canceled)
	for _, release := range releases {
		release()
	}
	require.Eventually(t, func() bool {
		f.ensurer.mu.Lock()
		defer f.ensurer.mu.Unlock()
		return len(f.ensurer.jobs) == 0
	}, 10*time.Second, time.Millisecond)
	require.Zero(t, f.reads())
	f.requireEnsured()
}

func TestEnsureReportsCorruptIndex(t *testing.T) {
	f := newFixture(t)
	name := block.Key(tenantID, f.b.ULID, block.IndexName)
	valid := buckettest.Get(t, f.inner, name)
	corrupt := []byte(valid)
	corrupt[len(corrupt)-1] ^= 1
	buckettest.Put(t, f.inner, name, string(corrupt))
	_, err := f.ensure()
	require.Equal(t, errkind.Corrupt, errkind.Of(err), "%v", err)
	require.ErrorContains(t, err, f.b.ULID.String())
	require.ErrorContains(t, err, tenantID)
	require.Equal(t, 2, f.reads(), "the download must be retried once")
	require.Empty(t, f.localFiles())

	done := len(f.bkt.Ops())
	_, again := f.ensure()
	require.Equal(t, err, again)
	require.Len(t, f.bkt.Ops(), done, "the error must be cached")

	buckettest.Put(t, f.inner, name, valid)
	f.now = f.now.Add(corruptRetryDelay)
	f.requireEnsured()
}

func TestEnsureRetriesCorruptDownload(t *testing.T) {
	f := newFixture(t)
	f.ensurer.bkt = &flipOnce{Bucket: f.bkt}
	f.requireEnsured()
	require.Equal(t, 2, f.reads())
}

// flipOnce is a bucket that flips one bit in the first download of a TSDB index.
type flipOnce struct {
	bucket.Bucket
	done bool
}

func (b *flipOnce) GetRange(ctx context.Context, key string, off, length int64) (io.ReadCloser, error) {
	body, err := b.Bucket.GetRange(ctx, key, off, length)
	if err != nil || b.done || !strings.HasSuffix(key, "/index") {
		return body, err
	}
	b.done = true
	data, err := io.ReadAll(body)
	data[len(data)-1] ^= 1
	return io.NopCloser(strings.NewReader(string(data))), errors.Join(err, body.Close())
}

func TestEnsureRejectsIndexOfAnotherBlock(t *testing.T) {
	f := newFixture(t)
	f.b.Series++
	_, err := f.ensure()
	require.Equal(t, errkind.Corrupt, errkind.Of(err), "%v", err)
	f.b.Series, f.b.Chunks = 0, 0 // Zero means that the counts are unknown.
	f.now = f.now.Add(corruptRetryDelay)
	f.requireEnsured()
}

// TestEnsureReportsDeletedBlock covers fully and partially deleted blocks.
func TestEnsureReportsDeletedBlock(t *testing.T) {
	for name, gone := range map[string][]string{
		"all":                      {block.MetaName, block.IndexName, block.SegmentName(1)},
		"its index":                {block.IndexName},
		"meta.json and the chunks": {block.MetaName, block.SegmentName(1)},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			for _, object := range gone {
				require.NoError(t, f.inner.Delete(t.Context(), block.Key(tenantID, f.b.ULID, object)))
			}
			_, err := f.ensure()
			require.ErrorIs(t, err, bucket.ErrNotFound)
			require.Equal(t, errkind.Unavailable, errkind.Of(err))
		})
	}
}

// Queries must still succeed if the bucket rejects all writes.
func TestEnsureWithReadOnlyBucket(t *testing.T) {
	f := newFixture(t)
	f.bkt.SetPlan(faultbucket.On("Put", faultbucket.Before))
	for range 2 {
		info, err := f.ensure()
		require.NoError(t, err)
		require.Equal(t, f.info, info)
		require.Equal(t, 1, f.reads(), "it is built once")
	}
	_, err := f.inner.Stat(t.Context(), f.key)
	require.ErrorIs(t, err, bucket.ErrNotFound)
	require.Len(t, f.localFiles(), 1)

	over := f.ensurer.Bucket()
	read := func(key string) string {
		t.Helper()
		body, err := over.GetRange(t.Context(), key, 0, 1<<20)
		require.NoError(t, err)
		data, err := io.ReadAll(body)
		require.NoError(t, errors.Join(err, body.Close()))
		return string(data)
	}
	require.Equal(t, f.uploaded, read(f.key))
	meta := block.Key(tenantID, f.b.ULID, "meta.json")
	require.Equal(t, buckettest.Get(t, f.inner, meta), read(meta))

	f.bkt.SetPlan(nil)
	f.requireEnsured()
	require.Equal(t, 1, f.reads())
	require.Empty(t, f.localFiles())
	require.Equal(t, f.uploaded, read(f.key))
}

// A series index on the local disk is rebuilt if it is deleted or corrupt.
func TestEnsureRebuildsLocalSeriesIndex(t *testing.T) {
	f := newFixture(t)
	f.bkt.SetPlan(faultbucket.On("Put", faultbucket.Before))
	_, err := f.ensure()
	require.NoError(t, err)
	file := f.localFiles()[0]
	requireBuilt := func() {
		t.Helper()
		info, err := f.ensure()
		require.NoError(t, err)
		require.Equal(t, f.info, info)
		data, err := os.ReadFile(file)
		require.NoError(t, err)
		require.Equal(t, f.uploaded, string(data))
	}
	require.NoError(t, os.RemoveAll(f.ensurer.cfg.Dir))
	requireBuilt()
	require.NoError(t, os.WriteFile(file, make([]byte, len(f.uploaded)), 0o600))
	// The caller has read and rejected it.
	f.b.SeriesIndexBytes, f.b.DirectoryBytes = f.info.Bytes, f.info.DirectoryBytes
	requireBuilt()
}

// The overlay must pass all other objects through to the underlying bucket.
func TestOverlayPassesBucketAcceptanceTests(t *testing.T) {
	f := newFixture(t)
	buckettest.RunAcceptance(t, func(*testing.T) bucket.Bucket {
		return overlay{bucket.NewInMemory(), f.ensurer}
	})
}

func TestKeptSeriesIndexesAreBounded(t *testing.T) {
	f := newFixture(t)
	f.ensurer.cfg.KeepBytes = f.info.Bytes - 1
	f.bkt.SetPlan(faultbucket.On("Put", faultbucket.Before))
	_, err := f.ensure()
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.ErrorContains(t, err, fmt.Sprintf("0 of %d bytes", f.info.Bytes-1))
	require.Empty(t, f.localFiles())
}

// Local series indexes of deleted blocks are removed to make room for new ones.
func TestKeptSeriesIndexesOfDeletedBlocksAreEvicted(t *testing.T) {
	f := newFixture(t)
	f.ensurer.cfg.KeepBytes = f.info.Bytes * 3 / 2
	f.bkt.SetPlan(faultbucket.On("Put", faultbucket.Before))
	_, err := f.ensure()
	require.NoError(t, err)
	next := f.add(tenantID)
	require.NoError(t, f.inner.Delete(t.Context(), block.Key(tenantID, next.ULID, block.SeriesIndexName)))
	next.SeriesIndexBytes, next.DirectoryBytes = 0, 0
	_, err = f.ensurer.Ensure(t.Context(), tenantID, next)
	require.ErrorContains(t, err, "no room")

	require.NoError(t, block.Delete(t.Context(), f.inner, tenantID, f.b.ULID))
	info, err := f.ensurer.Ensure(t.Context(), tenantID, next)
	require.NoError(t, err)
	require.Len(t, f.localFiles(), 1)
	require.Equal(t, float64(info.Bytes), testutil.ToFloat64(f.ensurer.metrics.kept))
}

// The search for deleted blocks stops at the first bucket error, because each failing request may
// be slow.
func TestEvictionStopsAtFirstBucketError(t *testing.T) {
	f := newFixture(t)
	for n := range 3 {
		f.ensurer.kept[block.Key(tenantID, ulid.ULID{byte(n)}, block.SeriesIndexName)] = block.SeriesIndex{Bytes: 1}
	}
	f.ensurer.cfg.KeepBytes = 3
	var statCalls atomic.Int32
	f.bkt.SetPlan(func(op faultbucket.Op) faultbucket.Fault {
		switch {
		case op.Method == "Stat" && strings.HasSuffix(op.Key, block.MetaName):
			statCalls.Add(1)
		case op.Method != "Put":
			return faultbucket.None
		}
		return faultbucket.Before
	})
	_, err := f.ensure()
	require.ErrorContains(t, err, "no room")
	require.EqualValues(t, 1, statCalls.Load())
}

func TestEnsureRequiresFreeDiskSpace(t *testing.T) {
	f := newFixture(t)
	f.ensurer.cfg.ReserveBytes = 1 << 60
	_, err := f.ensure()
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.ErrorContains(t, err, "1152921504606846976 must stay free")
	require.Zero(t, f.reads())
	f.ensurer.cfg.ReserveBytes = 1
	f.requireEnsured()
}

// Files left in the build directory by a previous process are deleted.
func TestEnsureDeletesStaleFiles(t *testing.T) {
	f := newFixture(t)
	require.NoError(t, os.MkdirAll(f.ensurer.cfg.Dir, 0o750))
	require.NoError(t, os.WriteFile(filepath.Join(f.ensurer.cfg.Dir, "index-123"), []byte("x"), 0o600))
	f.requireEnsured()
	require.Empty(t, f.localFiles())
}

// TestEnsureUnderFaults injects each fault type into each bucket operation. Ensure must never
// return a wrong series index or falsely report corruption, and the next attempt must succeed.
func TestEnsureUnderFaults(t *testing.T) {
	f := newFixture(t)
	f.requireEnsured()
	operations := len(f.bkt.Ops())
	for _, fault := range []faultbucket.Fault{faultbucket.Before, faultbucket.After, faultbucket.Truncate} {
		for k := range operations {
			f := newFixture(t)
			f.bkt.AllowUnusedPlans().SetPlan(faultbucket.At(k, fault))
			info, err := f.ensure()
			if err != nil {
				require.Equal(t, errkind.Unavailable, errkind.Of(err), "operation %d, %s: %v", k, fault, err)
			} else {
				require.Equal(t, f.info, info)
			}
			f.bkt.SetPlan(nil)
			f.requireEnsured()
			require.Empty(t, f.localFiles())
		}
	}
}
