package shipper

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/tsdbtest"
)

func TestMain(m *testing.M) { tsdbtest.Main(m) }

var errBucketDown = errors.New("bucket is down")

// failingBucket injects errors. fail receives the number of each call, starting at 0, and decides
// whether the call fails before or after it takes effect.
type failingBucket struct {
	bucket.Bucket
	mu    sync.Mutex
	calls int
	fail  func(call int) (before, after bool)
}

func (b *failingBucket) do(op func() error) error {
	b.mu.Lock()
	before, after := b.fail(b.calls)
	b.calls++
	b.mu.Unlock()
	if before {
		return errBucketDown
	}
	if err := op(); err != nil {
		return err
	}
	if after {
		return errBucketDown
	}
	return nil
}

func (b *failingBucket) Get(ctx context.Context, key string) (r io.ReadCloser, err error) {
	return r, b.do(func() error { r, err = b.Bucket.Get(ctx, key); return err })
}

func (b *failingBucket) Stat(ctx context.Context, key string) (o bucket.Object, err error) {
	return o, b.do(func() error { o, err = b.Bucket.Stat(ctx, key); return err })
}

func (b *failingBucket) Put(ctx context.Context, key string, r io.Reader, size int64) error {
	return b.do(func() error { return b.Bucket.Put(ctx, key, r, size) })
}

func (b *failingBucket) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	return b.do(func() error { return b.Bucket.PutIfAbsent(ctx, key, data) })
}

func (b *failingBucket) List(ctx context.Context, prefix string, recursive bool, fn func(bucket.Object) error) error {
	return b.do(func() error { return b.Bucket.List(ctx, prefix, recursive, fn) })
}

func (b *failingBucket) Delete(ctx context.Context, keys ...string) error {
	return b.do(func() error { return b.Bucket.Delete(ctx, keys...) })
}

const shipTenant = "team-a"

// newTestShipper returns a Shipper as in a new process. Its manifest owner has no cached state and
// must read the bucket first.
func newTestShipper(bkt bucket.Bucket, now func() time.Time) (*Shipper, *manifest.Owner) {
	owner := manifest.NewOwner(bkt, now, slog.New(slog.DiscardHandler), prometheus.NewRegistry())
	return New(bkt, owner, "ingester-1", nil, now, slog.New(slog.DiscardHandler), prometheus.NewRegistry()), owner
}

// requireShipped checks that a freshly read manifest lists each block once, and that each block is
// complete in the bucket.
func requireShipped(t *testing.T, bkt bucket.Bucket, l *LocalBlocks, blocks []*tsdb.Block) {
	t.Helper()
	_, owner := newTestShipper(bkt, time.Now)
	m, err := owner.Current(t.Context(), shipTenant)
	require.NoError(t, err)
	require.Len(t, m.Blocks, len(blocks))
	listed := map[ulid.ULID]manifest.Block{}
	for _, b := range m.Blocks {
		listed[b.ULID] = b
	}
	for _, b := range blocks {
		id := b.Meta().ULID
		require.Contains(t, listed, id)
		require.Equal(t, b.Meta().Stats.NumSamples, listed[id].Samples)
		require.Equal(t, "ingester-1", listed[id].Writer)
		require.NoError(t, block.Verify(t.Context(), bkt, shipTenant, id))
		version, ok := l.ListedVersion(id)
		require.True(t, ok)
		require.Equal(t, listed[id].AddedVersion, version)
	}
	require.Empty(t, l.Unshipped(blocks))
}

func TestShip(t *testing.T) {
	dir, _ := newTenantDir(t, 3)
	db, l := openLocal(t, dir, time.Now)
	bkt := bucket.NewInMemory()
	s, owner := newTestShipper(bkt, time.Now)
	require.Len(t, l.Unshipped(db.Blocks()), 3)
	require.NoError(t, s.Ship(t.Context(), shipTenant, l, db.Blocks()))
	requireShipped(t, bkt, l, db.Blocks())
	require.Zero(t, l.NextShip())
	before, err := owner.Current(t.Context(), shipTenant)
	require.NoError(t, err)
	require.NoError(t, s.Ship(t.Context(), shipTenant, l, db.Blocks()))
	after, err := owner.Current(t.Context(), shipTenant)
	require.NoError(t, err)
	require.Equal(t, before.Version, after.Version, "a second Ship must not change the manifest")

	// After a restart, Ship reads the listings from the manifest and uploads nothing.
	again, err := OpenLocalBlocks(dir, time.Now, nil, 12*time.Hour)
	require.NoError(t, err)
	s, _ = newTestShipper(bkt, time.Now)
	s.Upload = func(context.Context, bucket.Bucket, string, string, string) (manifest.Block, error) {
		return manifest.Block{}, errors.New("uploaded a block that the manifest lists")
	}
	require.NoError(t, s.Ship(t.Context(), shipTenant, again, db.Blocks()))
	requireShipped(t, bkt, again, db.Blocks())
}

// TestShipSurvivesEveryFailedOperation fails each bucket operation once, before or after it takes
// effect. The same process or a new process then retries. All blocks must end up complete and
// listed once, and no block may be deletable earlier.
func TestShipSurvivesEveryFailedOperation(t *testing.T) {
	dir, _ := newTenantDir(t, 2)
	now := time.UnixMilli(tsdbtest.Start).Add(100 * time.Hour)
	clock := func() time.Time { return now }
	db, _ := openLocal(t, dir, clock)
	blocks := db.Blocks()
	never := func(int) (bool, bool) { return false, false }

	count := &failingBucket{Bucket: bucket.NewInMemory(), fail: never}
	s, _ := newTestShipper(count, clock)
	l, err := OpenLocalBlocks(t.TempDir(), clock, nil, 12*time.Hour)
	require.NoError(t, err)
	require.NoError(t, s.Ship(t.Context(), shipTenant, l, blocks))
	require.Greater(t, count.calls, 8)

	for n := range count.calls {
		for _, applied := range []bool{false, true} {
			for _, restart := range []bool{false, true} {
				t.Run(fmt.Sprintf("call %d applied=%v restart=%v", n, applied, restart), func(t *testing.T) {
					bkt := &failingBucket{Bucket: bucket.NewInMemory(), fail: func(call int) (bool, bool) {
						return call == n && !applied, call == n && applied
					}}
					s, _ := newTestShipper(bkt, clock)
					state := t.TempDir()
					l, err := OpenLocalBlocks(state, clock, nil, 12*time.Hour)
					require.NoError(t, err)
					err = s.Ship(t.Context(), shipTenant, l, blocks)
					// Ship may succeed if the failed call was optional, or if a later read showed
					// that it took effect.
					if err != nil {
						require.ErrorContains(t, err, shipTenant)
						require.Equal(t, clock().Add(MinBackoff), l.NextShip())
						require.NotEmpty(t, l.Unshipped(blocks))
					}
					require.Empty(t, l.Deletable(blocks), "not listed for an hour")
					if restart {
						s, _ = newTestShipper(bkt, clock)
						l, err = OpenLocalBlocks(state, clock, nil, 12*time.Hour)
						require.NoError(t, err)
					}
					require.NoError(t, s.Ship(t.Context(), shipTenant, l, blocks))
					require.Zero(t, l.NextShip())
					requireShipped(t, bkt, l, blocks)
					require.Empty(t, l.Deletable(blocks))
				})
			}
		}
	}
}

func TestFailedBlockDoesNotStopOtherBlocks(t *testing.T) {
	dir, _ := newTenantDir(t, 3)
	db, l := openLocal(t, dir, time.Now)
	bkt := bucket.NewInMemory()
	s, _ := newTestShipper(bkt, time.Now)
	bad := db.Blocks()[0].Meta().ULID
	upload := s.Upload
	s.Upload = func(ctx context.Context, bkt bucket.Bucket, tenant, dir, writer string) (manifest.Block, error) {
		if bytes.Contains([]byte(dir), []byte(bad.String())) {
			return manifest.Block{}, errBucketDown
		}
		return upload(ctx, bkt, tenant, dir, writer)
	}
	err := s.Ship(t.Context(), shipTenant, l, db.Blocks())
	require.ErrorIs(t, err, errBucketDown)
	require.ErrorContains(t, err, bad.String())
	left := l.Unshipped(db.Blocks())
	require.Len(t, left, 1)
	require.Equal(t, bad, left[0].Meta().ULID)
}

func TestShipBacksOffExponentially(t *testing.T) {
	dir, _ := newTenantDir(t, 1)
	now := time.Unix(1_800_000_000, 0)
	clock := func() time.Time { return now }
	db, l := openLocal(t, dir, clock)
	down := func(int) (before, after bool) { return true, false }
	s, _ := newTestShipper(&failingBucket{Bucket: bucket.NewInMemory(), fail: down}, clock)
	var pauses []time.Duration
	for range 10 {
		require.Error(t, s.Ship(t.Context(), shipTenant, l, db.Blocks()))
		pauses = append(pauses, l.NextShip().Sub(now))
	}
	require.Equal(t, MinBackoff, pauses[0])
	require.Equal(t, 2*MinBackoff, pauses[1])
	require.Equal(t, MaxBackoff, pauses[9])
	l.updateBackoff(nil)
	require.Zero(t, l.NextShip())
}

func TestShipStopsWhenCanceled(t *testing.T) {
	dir, _ := newTenantDir(t, 2)
	db, l := openLocal(t, dir, time.Now)
	s, _ := newTestShipper(bucket.NewInMemory(), time.Now)
	ctx, cancel := context.WithCancel(t.Context())
	upload := s.Upload
	s.Upload = func(ctx context.Context, bkt bucket.Bucket, tenant, dir, writer string) (manifest.Block, error) {
		defer cancel()
		return upload(ctx, bkt, tenant, dir, writer)
	}
	require.ErrorIs(t, s.Ship(ctx, shipTenant, l, db.Blocks()), context.Canceled)
	require.NotEmpty(t, l.Unshipped(db.Blocks()))
}

func TestUpdateListingsFindsCompactedAndRemovedBlocks(t *testing.T) {
	dir, _ := newTenantDir(t, 4)
	db, l := openLocal(t, dir, time.Now)
	var ids []ulid.ULID
	for _, b := range db.Blocks() {
		ids = append(ids, b.Meta().ULID)
	}
	m := &manifest.Manifest{
		Version: 9,
		Blocks: []manifest.Block{
			{ULID: ids[0], Sources: []ulid.ULID{ids[0]}, AddedVersion: 4, AddedAt: 1000},
			{ULID: ulid.ULID{1}, Sources: []ulid.ULID{{2}, ids[1]}, AddedVersion: 6, AddedAt: 2000},
		},
		Removed: []manifest.RemovedBlock{{ULID: ids[1], RemovedAt: 2000}, {ULID: ids[2], RemovedAt: 3000}},
	}
	l.updateListings(m, db.Blocks())
	for i, want := range []uint64{4, 6, 9} {
		got, ok := l.ListedVersion(ids[i])
		require.True(t, ok)
		require.Equal(t, want, got)
	}
	require.Len(t, l.Unshipped(db.Blocks()), 1)
	l.updateListings(&manifest.Manifest{Version: 10}, db.Blocks())
	require.Len(t, l.Unshipped(db.Blocks()), 4, "blocks that the manifest no longer lists must be shipped again")
}

// After a manifest rebuild that lacks a shard, the local block may be the last copy of the shard's series.
func TestBlockOfAnIncompleteSplitIsShippedAgain(t *testing.T) {
	dir, _ := newTenantDir(t, 1)
	db, l := openLocal(t, dir, time.Now)
	sources := []ulid.ULID{db.Blocks()[0].Meta().ULID}
	m := &manifest.Manifest{Version: 9, Blocks: []manifest.Block{
		{ULID: ulid.ULID{1}, Sources: sources, Shard: "hash_1_of_2", AddedVersion: 4},
		{ULID: ulid.ULID{2}, Sources: sources, Shard: "hash_2_of_2", AddedVersion: 4},
	}}
	l.updateListings(m, db.Blocks())
	require.Empty(t, l.Unshipped(db.Blocks()))

	m.Blocks = m.Blocks[:1]
	l.updateListings(m, db.Blocks())
	require.Len(t, l.Unshipped(db.Blocks()), 1)
}
