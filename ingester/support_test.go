package ingester

import (
	"cmp"
	"context"
	"log/slog"
	"math"
	"path/filepath"
	"slices"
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
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/ingester/head/serieslimit"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/wallclock"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/budget/memory"
	"github.com/duramendb/duramen/test/samples"
	"github.com/duramendb/duramen/test/tsdbtest"
)

// TestMain checks for leaked goroutines. In addition, fixture.stop checks that every TSDB is closed.
func TestMain(m *testing.M) { tsdbtest.Main(m) }

// testLimits gives every tenant the same limits, which a test can change at any time.
type testLimits struct{ atomic.Pointer[tenant.Limits] }

func newTestLimits(v tenant.Values) *testLimits {
	l := &testLimits{}
	l.Store(&tenant.Limits{Values: v})
	return l
}

func (l *testLimits) For(string) *tenant.Limits { return l.Load() }

func (l *testLimits) change(f func(l *tenant.Limits)) {
	next := *l.Load()
	f(&next)
	next.Epoch++
	l.Store(&next)
}

// testCatalog implements Catalog in memory. If err is set, its methods return that error.
type testCatalog struct {
	mu        sync.Mutex
	manifests map[string]*manifest.Manifest
	err       error
	lost      []manifest.LostRange
	announced atomic.Uint64                            // result of NewestVersion
	beforeAdd func(ctx context.Context, tenant string) // may be nil
}

func (c *testCatalog) RecordLostRange(_ context.Context, _ string, l manifest.LostRange) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.lost = append(c.lost, l)
	}
	return c.err
}

func (c *testCatalog) Current(_ context.Context, tenant string) (*manifest.Manifest, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.manifests[tenant]; m != nil {
		return m, c.err
	}
	return &manifest.Manifest{Tenant: tenant}, c.err
}

// Summary returns nil, like a catalog that has evicted the tenant.
func (*testCatalog) Summary(string) *manifest.Manifest { return nil }

func (c *testCatalog) NewestVersion(string) uint64 { return c.announced.Load() }

func (c *testCatalog) Refresh(ctx context.Context, tenantID string) (*manifest.Manifest, error) {
	return c.Current(ctx, tenantID)
}

func (c *testCatalog) Add(ctx context.Context, tenant string, b manifest.Block) (manifest.AddResult, error) {
	if c.beforeAdd != nil {
		c.beforeAdd(ctx, tenant)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return manifest.AddResult{}, c.err
	}
	next := &manifest.Manifest{Tenant: tenant, Version: 1}
	if m := c.manifests[tenant]; m != nil {
		next.Version, next.Blocks = m.Version+1, slices.Clone(m.Blocks)
		next.Deletions, next.NextDeletion = m.Deletions, m.NextDeletion
	}
	b.AddedVersion = next.Version
	next.Blocks = append(next.Blocks, b)
	c.manifests[tenant] = next
	return manifest.AddResult{Version: next.Version}, nil
}

// testClock is a clock that moves only when the test advances it.
type testClock struct {
	mu sync.Mutex
	t  time.Time
}

func (c *testClock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.t
}

func (c *testClock) advance(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.t = c.t.Add(d)
}

// fixture is a running Ingester together with its configurable dependencies.
type fixture struct {
	*Ingester
	t          testing.TB
	dir        string
	limits     *testLimits
	catalog    *testCatalog
	clock      *testClock
	bkt        bucket.Bucket   // holds the deletion marks; survives a restart
	clockCheck wallclock.Check // Options.ClockCheck for the next start
	// replicated is Options.Replicated for the next start. lossReports counts the calls of
	// Options.ReportLoss since the last start.
	replicated   bool
	lossReports  atomic.Int64
	pressure     atomic.Int64        // result of Options.Pressure
	seriesBudget memory.SeriesBudget // Options.SeriesBudget for the next start
	accounts     *memaccount.Accounts
	counter      InventoryCounter    // Options.InventoryCounter for the next start
	cluster      serieslimit.Cluster // Options.Cluster for the next start
	log          slog.Handler
	stop         func()
}

// testStart is the initial time of the test clock. It lies on a block boundary.
var testStart = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

func newFixture(t testing.TB) *fixture {
	t.Helper()
	f := newStoppedFixture(t)
	f.start()
	return f
}

// newStoppedFixture returns a fixture that has not been started.
func newStoppedFixture(t testing.TB) *fixture {
	t.Helper()
	f := &fixture{
		stop: func() {},
		t:    t, dir: filepath.Join(t.TempDir(), "ingester"),
		limits: newTestLimits(tenant.Values{
			MaxMetadataPerUser: 100, MaxExemplarsPerUser: 100, OutOfOrderTimeWindow: 3 * time.Hour,
		}),
		catalog: &testCatalog{manifests: map[string]*manifest.Manifest{}},
		clock:   &testClock{t: testStart},
		bkt:     bucket.NewInMemory(),
		log:     slog.DiscardHandler,
	}
	t.Cleanup(func() { f.stop() })
	return f
}

func testOptions(dir string) Options {
	return Options{Dir: dir, InventoryDir: dir + "-inventory", Writer: "test"}
}

func testConfig() Config {
	return Config{
		WALSync:              SyncInterval,
		WALCompression:       "none",
		MinFreeBytes:         1,
		IdleTimeout:          time.Hour,
		LocalRetentionPeriod: 12 * time.Hour,
		ShipInterval:         time.Hour,
	}
}

func (f *fixture) start() {
	f.t.Helper()
	opts := testOptions(f.dir)
	opts.ClockCheck = f.clockCheck
	opts.Pressure = func() memory.Pressure { return memory.Pressure(f.pressure.Load()) }
	opts.SeriesBudget = f.seriesBudget
	opts.Cluster = f.cluster
	opts.Accounts, opts.InventoryCounter = f.accounts, f.counter
	f.lossReports.Store(0)
	replicated := f.replicated
	opts.Replicated = func() bool { return replicated }
	opts.ReportLoss = func(string) error {
		f.lossReports.Add(1)
		return nil
	}
	i, err := New(testConfig(), opts, f.bkt, f.catalog, f.limits, f.clock.now,
		slog.New(f.log), prometheus.NewRegistry())
	require.NoError(f.t, err)
	i.maintenance.shipper.Upload = fakeUpload
	i.minSnapshotBytes = 0
	f.Ingester = i
	s := i.Service()
	require.NoError(f.t, s.Start(context.Background()))
	f.stop = sync.OnceFunc(func() {
		require.NoError(f.t, s.Stop())
		require.Zero(f.t, testutil.ToFloat64(i.metrics.openTenants), "every TSDB must be closed")
	})
}

// restart stops the ingester and starts a new one on the same directory.
func (f *fixture) restart() {
	f.t.Helper()
	f.stop()
	f.start()
}

// fakeUpload returns the manifest entry of a block without uploading it. Package shipper tests real
// uploads.
func fakeUpload(_ context.Context, _ bucket.Bucket, _, dir, writer string) (manifest.Block, error) {
	var meta tsdb.BlockMeta
	err := fsutil.ReadJSON(filepath.Join(dir, block.MetaName), &meta)
	return manifest.Block{
		ULID:    meta.ULID,
		MinTime: meta.MinTime,
		MaxTime: meta.MaxTime,
		Writer:  writer,
		Level:   1,
		Sources: []ulid.ULID{meta.ULID},
	}, err
}

// batch builds an ingesterapi.Batch.
type batch struct{ ingesterapi.Batch }

// floats adds a series with one sample of value v at each of the given timestamps.
func (b *batch) floats(lset labels.Labels, v float64, ts ...int64) *batch {
	for _, t := range ts {
		b.Floats = append(b.Floats, ingesterapi.Float{T: t, V: v})
	}
	return b.end(ingesterapi.Series{Labels: lset})
}

func (b *batch) byRef(ref uint64, v float64, ts ...int64) *batch {
	for _, t := range ts {
		b.Floats = append(b.Floats, ingesterapi.Float{T: t, V: v})
	}
	return b.end(ingesterapi.Series{Ref: ref})
}

func (b *batch) end(s ingesterapi.Series) *batch {
	s.FloatsEnd, s.HistogramsEnd, s.ExemplarsEnd = len(b.Floats), len(b.Histograms), len(b.Exemplars)
	b.Series = append(b.Series, s)
	return b
}

// send pushes a batch for tenant "a". Like a remote-write client, it retries while a head
// compaction blocks the batch.
func (f *fixture) send(b *batch, r *ingesterapi.PushResult) error {
	err := f.Push(context.Background(), "a", &b.Batch, r)
	for blockedByCompaction(err) {
		err = f.Push(context.Background(), "a", &b.Batch, r)
	}
	return err
}

// push sends a batch for tenant "a", and fails the test on an error.
func (f *fixture) push(b *batch) *ingesterapi.PushResult {
	f.t.Helper()
	r := &ingesterapi.PushResult{}
	require.NoError(f.t, f.send(b, r))
	return r
}

// noManifest is a pinned manifest that makes the ingester return all of its samples.
var noManifest = ingesterapi.PinnedManifest{Version: 0, Cut: math.MinInt64}

// read returns all samples of tenant "a" by series, in time order.
func (f *fixture) read() map[string][]sample {
	f.t.Helper()
	q, _, err := f.ChunkQuerier(context.Background(), "a", noManifest, math.MinInt64, math.MaxInt64)
	require.NoError(f.t, err)
	defer func() { require.NoError(f.t, q.Close()) }()
	return readAll(f.t, samples.Of(q, math.MinInt64, math.MaxInt64))
}

func readAll(t testing.TB, q storage.Querier) map[string][]sample {
	t.Helper()
	out := map[string][]sample{}
	set := q.Select(context.Background(), false, nil, labels.MustNewMatcher(labels.MatchRegexp, "__name__", ".+"))
	for set.Next() {
		s := set.At()
		var list []sample
		it := s.Iterator(nil)
		for kind := it.Next(); kind != chunkenc.ValNone; kind = it.Next() {
			list = append(list, sampleOf(it, kind))
		}
		require.NoError(t, it.Err())
		name := s.Labels().String()
		require.NotContains(t, out, name, "a series must be returned only once")
		require.True(t, slices.IsSortedFunc(list, func(a, b sample) int { return cmp.Compare(a.t, b.t) }))
		out[name] = list
	}
	require.NoError(t, set.Err())
	return out
}

func named(name string) labels.Labels { return labels.FromStrings("__name__", name) }

func ms(t time.Time) int64 { return t.UnixMilli() }

// requireNoLoss checks that neither the cluster nor the manifest has received a loss.
func (f *fixture) requireNoLoss() {
	f.t.Helper()
	require.Zero(f.t, f.lossReports.Load())
	require.Empty(f.t, f.catalog.lost)
}
