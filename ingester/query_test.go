package ingester

import (
	"context"
	"errors"
	"math"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/ingester/disk/recovery"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/samples"
)

// count returns the number of samples that a query with the given pinned manifest receives, and the
// ingester's description of its local data.
func (f *fixture) count(pinned ingesterapi.PinnedManifest, mint, maxt int64) (int, ingesterapi.Coverage) {
	f.t.Helper()
	q, held, err := f.ChunkQuerier(context.Background(), "a", pinned, mint, maxt)
	require.NoError(f.t, err)
	defer func() { require.NoError(f.t, q.Close()) }()
	n := 0
	for _, s := range selectSamples(f.t, q, mint, maxt,
		nil, labels.MustNewMatcher(labels.MatchRegexp, "__name__", ".+")) {
		n += len(s.samples)
	}
	return n, held
}

// TestCorruptUploadedBlockIsReadFromBucket checks that a corrupt block that is in the bucket is
// treated like a deleted block, so that queries read it from the bucket.
func TestCorruptUploadedBlockIsReadFromBucket(t *testing.T) {
	for found, reopen := range map[string]func(f *fixture){
		"at startup": (*fixture).restart,
		"after a failed write": func(f *fixture) {
			inst := f.openInstance()
			inst.tenant.fail(inst, errors.New("disk write error"))
			inst.tenant.waitReopened(f.t.Context())
		},
	} {
		t.Run(found, func(t *testing.T) {
			f := newFixture(t)
			f.push(new(batch).floats(named("x"), 1, ms(testStart)))
			f.clock.advance(time.Hour) // The initial floor is the time of the first push.
			t0 := ms(f.clock.now())
			f.push(new(batch).floats(named("x"), 1, t0-2000, t0-1000))
			flushed, err := f.Flush(t.Context(), "a", true)
			require.NoError(t, err)
			f.push(new(batch).floats(named("x"), 1, t0))
			require.Len(t, flushed.Blocks, 1)
			require.NoError(t, os.Truncate(filepath.Join(f.tenantDir(), flushed.Blocks[0].String(), "tombstones"), 0))
			reopen(f)
			pinned := ingesterapi.PinnedManifest{Version: 1, Cut: t0 - 3000}
			q, held, err := f.ChunkQuerier(t.Context(), "a", pinned, math.MinInt64, math.MaxInt64)
			if err == nil { // The shipper has already found the block in the manifest.
				require.NoError(t, q.Close())
				require.False(t, held.Fits(pinned, math.MinInt64))
			} else {
				require.Equal(t, errkind.Corrupt, errkind.Of(err),
					"the query must fail until the block is known to be in the bucket")
			}
			f.shipAll(t.Context())
			_, held = f.count(pinned, math.MinInt64, math.MaxInt64)
			require.False(t, held.Fits(pinned, math.MinInt64))
			pinned.Cut = held.Floor
			n, held := f.count(pinned, math.MinInt64, math.MaxInt64)
			require.True(t, held.Fits(pinned, math.MinInt64))
			require.Equal(t, 1, n, "only the later sample is local")

			f.catalog.manifests["a"] = &manifest.Manifest{
				Tenant: "a", Version: 5, Removed: []manifest.RemovedBlock{{ULID: flushed.Blocks[0]}},
			}
			f.restart()
			f.shipAll(t.Context())
			_, held = f.count(pinned, math.MinInt64, math.MaxInt64)
			require.Equal(t, pinned.Cut, held.Floor)
			require.EqualValues(t, 5, held.DeletedVersion, "the block was compacted in version 5")

			require.NoError(t, os.RemoveAll(filepath.Join(f.tenantDir(), recovery.QuarantineDirName)))
			f.restart()
			_, held = f.count(pinned, math.MinInt64, math.MaxInt64)
			require.Equal(t, pinned.Cut, held.Floor, "removing the quarantine directory must not lower the floor")
		})
	}
}

func TestQuerierReturnsSamplesMissingFromPinnedManifest(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	pin := func(version uint64, cut int64) ingesterapi.PinnedManifest {
		return ingesterapi.PinnedManifest{Version: version, Cut: cut}
	}
	n, held := f.count(noManifest, math.MinInt64, math.MaxInt64)
	require.Zero(t, n, "an unknown tenant has no data")
	require.Equal(t, ingesterapi.Coverage{Floor: t0, Stored: []ingesterapi.CommitCounts{}}, held,
		"on a new disk, all earlier samples must be read from the bucket")

	f.push(new(batch).floats(named("x"), 1, t0-2000, t0-1000))
	n, _ = f.count(pin(7, t0+5000), math.MinInt64, math.MaxInt64)
	require.Equal(t, 2, n, "the head is in no manifest")
	_, err := f.Flush(t.Context(), "a", false)
	require.NoError(t, err)
	f.push(new(batch).floats(named("x"), 1, t0))
	_, err = f.Flush(t.Context(), "a", true)
	require.NoError(t, err)

	m, err := f.catalog.Current(t.Context(), "a")
	require.NoError(t, err)
	require.Equal(t, uint64(2), m.Version)
	require.Len(t, m.Blocks, 2)
	for _, c := range []struct {
		name   string
		pinned ingesterapi.PinnedManifest
		want   int
	}{
		{"both blocks are listed and lie below the cut", pin(2, t0+1), 0},
		{"the second is not listed in this version", pin(1, t0+1), 1},
		{"none is listed", pin(0, t0+1), 3},
		{"samples after the cut are always returned, in whole chunks", pin(2, t0-1000), 3},
	} {
		n, _ := f.count(c.pinned, math.MinInt64, math.MaxInt64)
		require.Equal(t, c.want, n, c.name)
	}
	n, _ = f.count(noManifest, t0-1000, t0-1000)
	require.Equal(t, 1, n, "bounds are inclusive")

	f.push(new(batch).floats(named("x"), 1, t0-1500))
	n, _ = f.count(pin(2, t0+1), t0-1600, t0-1400)
	require.Equal(t, 1, n, "out-of-order samples in the head are in no manifest")
}

func TestChunkQuerierReturnsChunksAndReleasesHandle(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	f.push(new(batch).floats(named("x"), 1, t0, t0+1))
	q, _, err := f.ChunkQuerier(t.Context(), "a", noManifest, t0, t0+1)
	require.NoError(t, err)
	set := q.Select(t.Context(), true, nil, labels.MustNewMatcher(labels.MatchEqual, "__name__", "x"))
	require.True(t, set.Next())
	chunks := set.At().Iterator(nil)
	require.True(t, chunks.Next())
	require.Equal(t, 2, chunks.At().Chunk.NumSamples())
	require.NoError(t, q.Close())
	require.NoError(t, q.Close(), "a second Close must have no effect")
	tenant := f.tenants.byID["a"]
	require.Eventually(t, func() bool { // Housekeeping may hold a handle briefly.
		tenant.mu.Lock()
		defer tenant.mu.Unlock()
		return tenant.handles == 0
	}, 10*time.Second, time.Millisecond)
}

// TestQueriesDuringTenantStateChanges runs queries while the tenant is closed, failed, reopened and
// flushed. Each query must return all samples or an error of kind Unavailable. Closing a TSDB under
// a querier would crash the test.
func TestQueriesDuringTenantStateChanges(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	var series int
	b := &batch{}
	for ; series < 50; series++ {
		b.floats(labels.FromStrings("__name__", "x", "i", time.Duration(series).String()), 1, t0-1000, t0)
	}
	f.push(b)
	_, err := f.Flush(t.Context(), "a", false)
	require.NoError(t, err, "closeIdle discards the WAL, so all samples must be in blocks")
	tenant := f.tenants.byID["a"]
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	var work sync.WaitGroup
	for range 2 {
		work.Go(func() {
			for ctx.Err() == nil {
				q, _, err := f.ChunkQuerier(context.Background(), "a", noManifest, math.MinInt64, math.MaxInt64)
				if err != nil {
					if errkind.Of(err) != errkind.Unavailable {
						t.Error(err)
					}
					continue
				}
				got := readAll(t, samples.Of(q, math.MinInt64, math.MaxInt64))
				if len(got) != series || len(got[`{__name__="x", i="1ns"}`]) != 2 {
					t.Errorf("a query got %d series", len(got))
				}
				if err := q.Close(); err != nil {
					t.Error(err)
				}
			}
		})
	}
	for n := 0; ctx.Err() == nil; n++ {
		tenant.mu.Lock()
		inst := tenant.instance
		tenant.mu.Unlock()
		switch {
		case inst == nil:
			time.Sleep(time.Millisecond)
		case n%3 == 0:
			tenant.fail(inst, errWBL)
		case n%3 == 1:
			require.NoError(t, tenant.closeIdle(inst, func() bool { return true }))
		default:
			_, _ = f.Flush(ctx, "a", false)
		}
	}
	work.Wait()
	require.Len(t, f.readWhenOpen(), series)
}

// readWhenOpen waits until tenant "a" can be queried, and returns all its samples.
func (f *fixture) readWhenOpen() map[string][]sample {
	f.t.Helper()
	require.Eventually(f.t, func() bool {
		q, _, err := f.ChunkQuerier(context.Background(), "a", noManifest, 0, 1)
		return err == nil && q.Close() == nil
	}, 20*time.Second, 5*time.Millisecond)
	return f.read()
}
