package oracle

import (
	"context"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/indexbuild"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/compactor"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/compactor/reconcile"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memory"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/samples"
)

const (
	tenantID = "t1"
	day      = 12 * blockgen.BlockRange
	// firstDay is the start of a UTC day, in milliseconds since the Unix epoch.
	firstDay = int64(1_700_006_400_000)
)

// clock is a fake clock shared by all processes and the bucket.
type clock struct {
	mu sync.Mutex
	t  time.Time
}

func (c *clock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.t
}

func (c *clock) advance(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.t = c.t.Add(d)
}

// fixture holds a bucket with blocks and a ledger of the samples uploaded to it.
type fixture struct {
	clock *clock
	bkt   *bucket.InMemory // the underlying bucket, without fault injection
	owner *manifest.Owner  // used by the reader and the simulated ingesters
	sent  ledger
	lsets map[string]labels.Labels // label set of each series in sent
	reads *reader.Reader
	close func()
	// retention and grace are the tenant's retention period and expiry grace period.
	retention, grace time.Duration
	shardSeries      int
	packAfter        time.Duration
	unpack           atomic.Bool
}

// newFixture returns a fixture with an empty bucket and the clock set to the given number of days
// after firstDay.
func newFixture(t testing.TB, days int) *fixture {
	t.Helper()
	w := &fixture{
		clock: &clock{t: time.UnixMilli(firstDay + int64(days)*day)}, sent: ledger{}, lsets: map[string]labels.Labels{},
	}
	w.bkt = bucket.NewInMemoryWithClock(w.clock.now)
	w.owner = manifest.NewOwner(w.bkt, w.clock.now, nopLog, nil)
	sidecars := indexbuild.New(indexbuild.Config{Dir: tempDir(t)}, w.bkt, nil, w.clock.now, nopLog, nil)
	cfg := reader.Config{ParallelBlocks: 4} // No caches, so that a deleted object causes a read error.
	local, err := reader.NewBucketSource(cfg, sidecars.Bucket(), sidecars, nil,
		memory.NewPool(memory.PoolConfig{Bytes: 32 << 20}, nil), noLimits, nopLog, nil)
	require.NoError(t, err)
	w.reads = reader.New(local)
	w.close = func() {
		require.NoError(t, local.Close())
		require.NoError(t, sidecars.Close())
	}
	return w
}

// packIf enables packing for every other pair of seeds, so that it is independent of the choices by seed%2.
func (w *fixture) packIf(seed uint64) {
	if seed/2%2 == 1 {
		w.packAfter = time.Hour
	}
}

// put uploads blocks and adds them to the manifest, as an ingester does.
func (w *fixture) put(t testing.TB, s *blockgen.Random) {
	t.Helper()
	for i, b := range s.Blocks {
		require.NoError(t, b.Put(t.Context(), w.bkt, tenantID))
		require.NoError(t, w.sent.add(s.Series[i]))
		for _, series := range s.Series[i] {
			w.lsets[series.Labels.String()] = series.Labels
		}
		_, err := w.owner.Add(t.Context(), tenantID, b.Entry)
		require.NoError(t, err)
	}
}

// putSlots generates replicated blocks and uploads them.
func (w *fixture) putSlots(t testing.TB, r *rand.Rand, o blockgen.ReplicatedOptions) {
	t.Helper()
	s, err := blockgen.NewReplicated(r, o)
	require.NoError(t, err)
	w.put(t, s)
}

var noLimits = &tenant.Limits{Values: tenant.Values{OutOfOrderTimeWindow: 3 * time.Hour}}

// limits provides the retention settings of a fixture.
type limits struct{ w *fixture }

func (l limits) For(string) *tenant.Limits {
	v := *noLimits
	v.RetentionPeriod, v.RetentionGracePeriod = l.w.retention, l.w.grace
	v.PackBlocksAfter, v.UnpackBlocks = l.w.packAfter, l.w.unpack.Load()
	return &v
}

// singleProcess is a cluster of one process whose ingesters have uploaded all samples.
type singleProcess struct{ clock *clock }

func (singleProcess) Owner(string) (name string, here bool) { return "", true }
func (a singleProcess) ShippedUpTo() int64                  { return a.clock.now().UnixMilli() }
func (singleProcess) Replicas() int                         { return 1 }

// process is a compactor together with the reconciler that runs in the same process.
type process struct {
	*compactor.Compactor

	reconciler *reconcile.Reconciler
	service    *service.Service
}

// start starts a compactor that works only on request. The caller must call stop.
func (w *fixture) start(t testing.TB, bkt bucket.Bucket, name string) *process {
	t.Helper()
	owner := manifest.NewOwner(bkt, w.clock.now, nopLog, nil)
	cfg := compactor.Config{
		Concurrency:   2,
		MaxIndexBytes: plan.DefaultMaxIndexBytes,
		ShardSeries:   w.shardSeries,
	}
	opts := compactor.Options{
		Dir:    tempDir(t),
		Writer: manifest.CompactorWriter + name,
	}
	c, err := compactor.New(cfg, opts, bkt, owner, limits{w: w}, singleProcess{w.clock}, w.clock.now, nopLog, nil)
	require.NoError(t, err)
	r, err := reconcile.New(reconcile.Config{DeletionDelay: 2 * time.Hour, BucketIndex: true},
		reconcile.Options{}, bkt, owner,
		w.clock.now, nopLog, nil)
	require.NoError(t, err)
	p := &process{c, r, c.Service()}
	require.NoError(t, p.service.Start(context.Background()))
	return p
}

func (p *process) stop(t testing.TB) {
	t.Helper()
	require.NoError(t, p.service.Stop())
}

// newest returns the latest manifest in the bucket.
func (w *fixture) newest(t testing.TB) *manifest.Manifest {
	t.Helper()
	m, err := w.owner.Refresh(t.Context(), tenantID)
	require.NoError(t, err)
	return m
}

// querier returns a querier for the samples of the manifest's blocks from mint on, without the
// hidden samples.
func (w *fixture) querier(m *manifest.Manifest, hidden *tombstone.Set, mint int64) (storage.Querier, error) {
	q, err := w.reads.ChunkQuerier(tenantID, m.Blocks, hidden, mint, math.MaxInt64)
	return samples.Of(q, mint, math.MaxInt64), err
}

// check reads all blocks of a manifest and returns an error unless they contain exactly the
// uploaded samples.
func (w *fixture) check(t testing.TB, m *manifest.Manifest) error {
	q, err := w.querier(m, nil, math.MinInt64)
	if err != nil {
		return err
	}
	defer func() { _ = q.Close() }()
	return w.sent.compare(t, q)
}

// checkNow checks the newest manifest.
func (w *fixture) checkNow(t testing.TB) {
	t.Helper()
	require.NoError(t, w.check(t, w.newest(t)))
}

// checkPrometheus reads the listed blocks with Prometheus' own reader, from local disk.
func (w *fixture) checkPrometheus(t testing.TB, m *manifest.Manifest) {
	t.Helper()
	dir := tempDir(t)
	var qs []storage.Querier
	for i := range m.Blocks {
		b, err := tsdb.OpenBlock(nopLog, w.download(t, dir, &m.Blocks[i]), nil, nil)
		require.NoError(t, err)
		defer func() { require.NoError(t, b.Close()) }()
		require.Equal(t, []int64{m.Blocks[i].MinTime, m.Blocks[i].MaxTime}, []int64{b.MinTime(), b.MaxTime()})
		q, err := tsdb.NewBlockQuerier(b, math.MinInt64, math.MaxInt64)
		require.NoError(t, err)
		qs = append(qs, q)
	}
	q := storage.NewMergeQuerier(qs, nil, storage.ChainedSeriesMerge)
	err := w.sent.compare(t, q)
	require.NoError(t, q.Close())
	require.NoError(t, err)
}

// download copies a block to a subdirectory of dir and returns its path.
func (w *fixture) download(t testing.TB, dir string, b *manifest.Block) string {
	t.Helper()
	dir = filepath.Join(dir, b.ULID.String())
	prefix := block.Prefix(tenantID, b.ULID)
	require.NoError(t, w.bkt.List(t.Context(), prefix, true, func(o bucket.Object) error {
		name := filepath.Join(dir, filepath.FromSlash(strings.TrimPrefix(o.Key, prefix)))
		body, err := w.bkt.Get(t.Context(), o.Key)
		if err != nil {
			return err
		}
		data, err := io.ReadAll(body)
		if err != nil {
			return err
		}
		if err := os.MkdirAll(filepath.Dir(name), 0o750); err != nil {
			return err
		}
		return os.WriteFile(name, data, 0o600)
	}))
	return dir
}

// jobs returns the jobs that the planner currently produces for the latest manifest.
func (w *fixture) jobs(t testing.TB) []plan.Job {
	t.Helper()
	now := w.clock.now()
	return plan.Make(w.newest(t), now, plan.Limits{
		ShippedUpTo: now.UnixMilli(), OutOfOrderTimeWindow: 3 * time.Hour, Replicas: 1, ShardSeries: w.shardSeries,
		PackAfter: w.packAfter, Unpack: w.unpack.Load(),
	}).Jobs
}
