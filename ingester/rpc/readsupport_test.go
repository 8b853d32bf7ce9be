package rpc

import (
	"context"
	"log/slog"
	"math"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// memoryManifests stores the manifests of tenants in memory.
type memoryManifests struct {
	mu sync.Mutex
	m  map[string]*manifest.Manifest
}

func (*memoryManifests) RecordLostRange(context.Context, string, manifest.LostRange) error {
	return nil
}

func (c *memoryManifests) Current(_ context.Context, tenant string) (*manifest.Manifest, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.m[tenant]; m != nil {
		return m, nil
	}
	return &manifest.Manifest{Tenant: tenant}, nil
}

func (*memoryManifests) NewestVersion(string) uint64 { return 0 }

func (*memoryManifests) Summary(string) *manifest.Manifest { return nil }

func (c *memoryManifests) Refresh(ctx context.Context, tenantID string) (*manifest.Manifest, error) {
	return c.Current(ctx, tenantID)
}

func (c *memoryManifests) Add(_ context.Context, tenant string, b manifest.Block) (manifest.AddResult, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	next := &manifest.Manifest{Tenant: tenant, Version: 1}
	if m := c.m[tenant]; m != nil {
		next.Version, next.Blocks = m.Version+1, slices.Clone(m.Blocks)
	}
	b.AddedVersion = next.Version
	next.Blocks = append(next.Blocks, b)
	c.m[tenant] = next
	return manifest.AddResult{Version: next.Version}, nil
}

// testStart is aligned to the start of a two-hour block.
var testStart = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

// newIngester returns a running ingester whose clock is fixed at testStart.
func newIngester(t testing.TB, startTimestamps bool) *ingester.Ingester {
	t.Helper()
	i, err := ingester.New(ingester.Config{
		WALSync:              ingester.SyncInterval,
		WALCompression:       "none",
		MinFreeBytes:         1,
		IdleTimeout:          time.Hour,
		LocalRetentionPeriod: 12 * time.Hour,
		ShipInterval:         time.Hour,
	}, ingester.Options{
		Dir:          filepath.Join(t.TempDir(), "ingester"),
		InventoryDir: t.TempDir(),
		Writer:       "test",
	}, bucket.NewInMemory(), &memoryManifests{m: map[string]*manifest.Manifest{}}, &tenant.Limits{Values: tenant.Values{
		StartTimestamps:    startTimestamps,
		MaxMetadataPerUser: 10_000, MaxExemplarsPerUser: 10_000, OutOfOrderTimeWindow: 6 * time.Hour,
	}},
		func() time.Time { return testStart }, slog.New(slog.DiscardHandler), prometheus.NewRegistry())
	require.NoError(t, err)
	s := i.Service()
	require.NoError(t, s.Start(context.Background()))
	t.Cleanup(func() { require.NoError(t, s.Stop()) })
	return i
}

// everything is a pinned manifest that makes the ingester return all samples.
var everything = ingesterapi.PinnedManifest{Cut: math.MinInt64}

// batch builds a Batch.
type batch struct{ ingesterapi.Batch }

// floats adds a series with samples at the given milliseconds, all of value v.
func (b *batch) floats(lset labels.Labels, v float64, ts ...int64) *batch {
	for _, t := range ts {
		b.Floats = append(b.Floats, ingesterapi.Float{T: t, V: v})
	}
	return b.end(ingesterapi.Series{Labels: lset})
}

func (b *batch) end(s ingesterapi.Series) *batch {
	s.FloatsEnd, s.HistogramsEnd, s.ExemplarsEnd = len(b.Floats), len(b.Histograms), len(b.Exemplars)
	b.Series = append(b.Series, s)
	return b
}

// push stores a batch for tenant "a". Like a remote-write client, it retries while the ingester is
// unavailable, for example during a head compaction.
func push(t testing.TB, i *ingester.Ingester, b *batch) *ingesterapi.PushResult {
	t.Helper()
	r := &ingesterapi.PushResult{}
	err := i.Push(t.Context(), "a", &b.Batch, r)
	for errkind.Of(err) == errkind.Unavailable && t.Context().Err() == nil {
		err = i.Push(t.Context(), "a", &b.Batch, r)
	}
	require.NoError(t, err)
	return r
}

func anyName() *labels.Matcher {
	return labels.MustNewMatcher(labels.MatchRegexp, labels.MetricName, ".+")
}

// timesOf drains a series set and returns the sample timestamps by series.
func timesOf(t testing.TB, set storage.ChunkSeriesSet) map[string][]int64 {
	t.Helper()
	out := map[string][]int64{}
	for set.Next() {
		var ts []int64
		for it := set.At().Iterator(nil); it.Next(); {
			for s := it.At().Chunk.Iterator(nil); s.Next() != chunkenc.ValNone; {
				ts = append(ts, s.AtT())
			}
		}
		out[set.At().Labels().String()] = ts
	}
	require.NoError(t, set.Err())
	return out
}

// Select calls SelectWithDigest without requesting a digest.
func (r *Reader) Select(
	ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64,
	hints *storage.SelectHints,
	matchers ...*labels.Matcher,
) (ingesterapi.Selection, error) {
	return r.SelectWithDigest(ctx, tenantID, pinned, mint, maxt, ingesterapi.DigestRequest{}, hints, matchers...)
}

// Select calls SelectWithDigest without requesting a digest.
func (l *LocalReader) Select(
	ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64,
	hints *storage.SelectHints,
	matchers ...*labels.Matcher,
) (ingesterapi.Selection, error) {
	return l.SelectWithDigest(ctx, tenantID, pinned, mint, maxt, ingesterapi.DigestRequest{}, hints, matchers...)
}
