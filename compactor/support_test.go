package compactor

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/tenant"
)

const slotMillis = int64(2 * time.Hour / time.Millisecond)

// fixture is a compactor with a bucket and fake dependencies. By default its blocks exist only as
// manifest entries, and a fake merger combines these entries.
type fixture struct {
	*Compactor

	t           *testing.T
	bkt         bucket.Bucket
	owner       *manifest.Owner
	limits      *fakeLimits
	fakeCluster *fakeCluster
	merger      *fakeMerger
	reg         *prometheus.Registry
	clockSkew   atomic.Int64 // how far the clock is ahead, as a time.Duration
}

func (w *fixture) clock() time.Time { return time.Now().Add(time.Duration(w.clockSkew.Load())) }

// newFixture returns a fixture whose compactor is not yet started.
func newFixture(t *testing.T, bkt bucket.Bucket) *fixture {
	w := &fixture{
		t: t, bkt: bkt, limits: &fakeLimits{}, fakeCluster: &fakeCluster{}, reg: prometheus.NewRegistry(),
	}
	w.owner = manifest.NewOwner(bkt, w.clock, slog.New(slog.DiscardHandler), nil)
	cfg := Config{
		Concurrency:     2,
		MaxLossyRepairs: 3,
		Interval:        5 * time.Minute,
		MaxIndexBytes:   plan.DefaultMaxIndexBytes,
	}
	opts := Options{
		Dir:          t.TempDir(),
		Writer:       manifest.CompactorWriter + "test",
		RewriteDelay: time.Hour,
	}
	var err error
	w.Compactor, err = New(cfg, opts, bkt, w.owner, w.limits, w.fakeCluster, w.clock,
		slog.New(slog.DiscardHandler), w.reg)
	require.NoError(t, err)
	w.merger = &fakeMerger{}
	w.runner.merge, w.repairer.repair = w.merger.Merge, failingRepair
	return w
}

// start runs the compactor until the test ends.
func (w *fixture) start() {
	s := w.Service()
	require.NoError(w.t, s.Start(w.t.Context()))
	w.t.Cleanup(func() { require.NoError(w.t, s.Stop()) })
}

// add adds ingester blocks to the manifest: the given number of replicas for each range from mint
// to maxt.
func (w *fixture) add(tenantID string, replicas int, mint, maxt time.Time) {
	for slot := mint.UnixMilli(); slot < maxt.UnixMilli(); slot += slotMillis {
		for i := range replicas {
			b := manifest.Block{
				ULID:      newULID(slot + slotMillis),
				MinTime:   slot,
				MaxTime:   slot + slotMillis,
				Level:     1,
				Series:    10,
				Samples:   1000,
				Chunks:    10,
				SizeBytes: 10_000,
				Writer:    fmt.Sprintf("ingester/%d", i),
			}
			b.Sources = []ulid.ULID{b.ULID}
			_, err := w.owner.Add(w.t.Context(), tenantID, b)
			require.NoError(w.t, err)
		}
	}
}

// addAtOnce is like add but blocks scans meanwhile, so that a plan sees either all of the blocks or
// none.
func (w *fixture) addAtOnce(tenantID string, replicas int, mint, maxt time.Time) {
	w.tenants.mu.Lock()
	scanLock := w.tenants.track(tenantID).scanLock
	w.tenants.mu.Unlock()
	scanLock <- struct{}{}
	w.add(tenantID, replicas, mint, maxt)
	<-scanLock
}

func newULID(at int64) ulid.ULID {
	return ulid.MustNew(uint64(at), rand.Reader)
}

func (w *fixture) manifest(tenantID string) *manifest.Manifest {
	m, err := w.owner.Refresh(w.t.Context(), tenantID)
	require.NoError(w.t, err)
	return m
}

func (w *fixture) status(tenantID string) TenantStatus {
	s, ok := w.TenantStatus(tenantID)
	require.True(w.t, ok, "the tenant is not known")
	return s
}

// spans returns the time range of each block, in units of two hours since the Unix epoch.
func spans(m *manifest.Manifest) (all [][2]int64) {
	for _, b := range m.Blocks {
		all = append(all, [2]int64{b.MinTime / slotMillis, b.MaxTime / slotMillis})
	}
	return all
}

type fakeLimits struct {
	packAfter atomic.Int64
	unpack    atomic.Bool
	rules     atomic.Pointer[tenant.RetentionRules]

	mu        sync.Mutex
	retention map[string]time.Duration
	grace     time.Duration
	rollups   atomic.Int64 // a time.Duration
}

func (l *fakeLimits) For(tenantID string) *tenant.Limits {
	l.mu.Lock()
	defer l.mu.Unlock()
	return &tenant.Limits{RetentionPeriod: l.retention[tenantID], RetentionRules: l.rules.Load(), Values: tenant.Values{
		OutOfOrderTimeWindow: 3 * time.Hour, RetentionGracePeriod: l.grace, UnpackBlocks: l.unpack.Load(),
		PackBlocksAfter: time.Duration(l.packAfter.Load()), RollupInterval: time.Duration(l.rollups.Load()),
	}}
}

func (l *fakeLimits) setRetention(tenantID string, d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.retention = map[string]time.Duration{tenantID: d}
}

// fakeCluster is a cluster whose ingesters have uploaded all their samples.
type fakeCluster struct {
	mu    sync.Mutex
	moved map[string]bool
}

func (c *fakeCluster) Owner(tenantID string) (string, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.moved[tenantID] {
		return "compactor-2 at 10.0.0.2:9009", false
	}
	return "", true
}

func (c *fakeCluster) move(tenantID string, moved bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.moved = map[string]bool{tenantID: moved}
}

func (c *fakeCluster) ShippedUpTo() int64 { return time.Now().UnixMilli() }

func (c *fakeCluster) Replicas() int { return 3 }

// progressKey is the context key under which a fault function finds the job's progress.
type progressKey struct{}

// fakeMerger computes the manifest entry of the output without any data. It fails if fault returns
// an error.
type fakeMerger struct {
	mu    sync.Mutex
	fault func(ctx context.Context, tenantID string, job merge.Job) error
	jobs  []merge.Job
}

func (f *fakeMerger) setFault(fault func(ctx context.Context, tenantID string, job merge.Job) error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.fault = fault
}

func (f *fakeMerger) done() []merge.Job {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.jobs)
}

func (f *fakeMerger) Merge(
	ctx context.Context, tenantID string, job merge.Job, progress *merge.Progress,
) (*merge.Result, error) {
	f.mu.Lock()
	f.jobs = append(f.jobs, job)
	fault := f.fault
	f.mu.Unlock()
	if fault != nil {
		if err := fault(context.WithValue(ctx, progressKey{}, progress), tenantID, job); err != nil {
			return nil, err
		}
	}
	b := manifest.Block{
		ULID:           job.ULID,
		MinTime:        job.Inputs[0].MinTime,
		MaxTime:        job.Inputs[0].MaxTime,
		Level:          job.Level,
		Writer:         job.Writer,
		Labels:         job.Labels,
		Shard:          job.Shard,
		DeletedThrough: job.DeletedThrough,
		Series:         10,
		Chunks:         10,
		SizeBytes:      10_000,
	}
	for _, in := range job.Inputs {
		b.MinTime, b.MaxTime = min(b.MinTime, in.MinTime), max(b.MaxTime, in.MaxTime)
		b.Sources = append(b.Sources, in.Sources...)
		b.Samples = max(b.Samples, in.Samples)
	}
	slices.SortFunc(b.Sources, func(a, b ulid.ULID) int { return a.Compare(b) })
	return &merge.Result{Block: b, OutputSamples: b.Samples}, nil
}

// failingRepair is a repair function that always fails.
func failingRepair(context.Context, *manifest.Manifest, manifest.Block, error) error {
	return errors.New("nothing is readable")
}
