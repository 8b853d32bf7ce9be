package manifest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/bucket/versions"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faultbucket"
	"github.com/duramendb/duramen/test/testseed"
)

func swaps(o *Owner, outcome versions.Outcome) int {
	return int(testutil.ToFloat64(o.metrics.swaps.WithLabelValues(string(outcome))))
}

// TestAddRecoversFromLostPutResponse makes each put of a manifest version succeed but return an
// error.
func TestAddRecoversFromLostPutResponse(t *testing.T) {
	bkt := faultbucket.New(t, bucket.NewInMemory(), faultbucket.On("PutIfAbsent", faultbucket.After))
	o := newTestOwner(bkt, time.Now)
	for n := range 3 {
		added, err := o.Add(t.Context(), "acme", testBlock(n))
		require.NoError(t, err)
		require.Equal(t, AddResult{Version: uint64(n) + 1}, added)
	}
	require.Equal(t, 3, swaps(o, versions.Recovered))
	require.Len(t, buckettest.Keys(t, bkt, Prefix("acme"), true), 3, "no version was written twice")
}

func TestAddRetriesAfterConcurrentWrite(t *testing.T) {
	bkt := bucket.NewInMemory()
	a, b := newTestOwner(bkt, time.Now), newTestOwner(bkt, time.Now)
	for _, o := range []*Owner{a, b} {
		_, err := o.Current(t.Context(), "acme")
		require.NoError(t, err)
	}
	_, err := a.Add(t.Context(), "acme", testBlock(1))
	require.NoError(t, err)
	added, err := b.Add(t.Context(), "acme", testBlock(2))
	require.NoError(t, err)
	require.Equal(t, AddResult{Version: 2}, added, "the loser builds on the winner's version")
	require.Equal(t, 1, swaps(b, versions.Conflict))
	added, err = b.Add(t.Context(), "acme", testBlock(1))
	require.NoError(t, err)
	require.Equal(t, AddResult{Version: 1}, added)

	m, err := a.Current(t.Context(), "acme")
	require.NoError(t, err)
	require.EqualValues(t, 1, m.Version, "Current must not read the bucket")
	m, err = a.Refresh(t.Context(), "acme")
	require.NoError(t, err)
	require.EqualValues(t, 2, m.Version)
	require.Len(t, m.Blocks, 2)
}

func TestBucketFailureIsNotCached(t *testing.T) {
	bkt := faultbucket.New(t, bucket.NewInMemory(), nil)
	_, err := newTestOwner(bkt, time.Now).Add(t.Context(), "acme", testBlock(1))
	require.NoError(t, err)
	for _, method := range []string{"List", "Get"} {
		o := newTestOwner(bkt, time.Now)
		bkt.SetPlan(faultbucket.On(method, faultbucket.Before))
		_, err = o.Current(t.Context(), "acme")
		require.ErrorIs(t, err, faultbucket.ErrInjected)
		require.Equal(t, errkind.Unavailable, errkind.Of(err))
		bkt.SetPlan(nil)
		m, err := o.Current(t.Context(), "acme")
		require.NoError(t, err)
		require.EqualValues(t, 1, m.Version)
	}
}

func TestCachedManifestSurvivesBucketFailure(t *testing.T) {
	bkt := faultbucket.New(t, bucket.NewInMemory(), nil)
	o := newTestOwner(bkt, time.Now)
	_, err := o.Add(t.Context(), "acme", testBlock(1))
	require.NoError(t, err)
	bkt.SetPlan(faultbucket.Seeded(0, 1, faultbucket.Before))
	_, err = o.Refresh(t.Context(), "acme")
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	m, err := o.Current(t.Context(), "acme")
	require.NoError(t, err)
	require.EqualValues(t, 1, m.Version)
}

func TestUnreadableNewestVersionIsNeverSkipped(t *testing.T) {
	for name, corrupt := range map[string]func(*testing.T, bucket.Bucket, string){
		"flipped": func(t *testing.T, b bucket.Bucket, key string) {
			data := []byte(buckettest.Get(t, b, key))
			data[len(data)/2] ^= 1
			buckettest.Put(t, b, key, string(data))
		},
		"empty": func(t *testing.T, b bucket.Bucket, key string) { buckettest.Put(t, b, key, "") },
		"of another tenant": func(t *testing.T, b bucket.Bucket, key string) {
			m := testManifest()
			m.Tenant, m.Version = "other", 3
			buckettest.Put(t, b, key, string(encode(t, m)))
		},
		"an old version": func(t *testing.T, b bucket.Bucket, key string) {
			buckettest.Put(t, b, key, buckettest.Get(t, b, Key("acme", 2)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			bkt := bucket.NewInMemory()
			writer, reader := newTestOwner(bkt, time.Now), newTestOwner(bkt, time.Now)
			for n := range 3 {
				if n == 2 {
					_, err := reader.Current(t.Context(), "acme")
					require.NoError(t, err)
				}
				_, err := writer.Add(t.Context(), "acme", testBlock(n))
				require.NoError(t, err)
			}
			corrupt(t, bkt, Key("acme", 3))
			for _, o := range []*Owner{newTestOwner(bkt, time.Now), reader} {
				for range 2 {
					_, err := o.Refresh(t.Context(), "acme")
					require.Equal(t, errkind.Corrupt, errkind.Of(err), "%v", err)
					_, err = o.Current(t.Context(), "acme")
					require.Equal(t, errkind.Corrupt, errkind.Of(err),
						"an older cached version must not hide the corruption")
					_, err = o.Add(t.Context(), "acme", testBlock(9))
					require.Equal(t, errkind.Corrupt, errkind.Of(err))
				}
				_, err := o.Current(t.Context(), "other-tenant")
				require.NoError(t, err, "other tenants must not be affected")
			}
			require.Len(t, buckettest.Keys(t, bkt, Prefix("acme"), true), 3)
		})
	}
}

func TestAddCanBeRetriedAfterAnyBucketFailure(t *testing.T) {
	operations := func() int {
		bkt := faultbucket.New(t, bucket.NewInMemory(), nil)
		_, err := newTestOwner(bkt, time.Now).Add(t.Context(), "acme", testBlock(1))
		require.NoError(t, err)
		return len(bkt.Ops())
	}()
	for _, fault := range []faultbucket.Fault{
		faultbucket.Before, faultbucket.After, faultbucket.Stall, faultbucket.Truncate,
	} {
		for k := range operations {
			inner := bucket.NewInMemory()
			_, err := newTestOwner(inner, time.Now).Add(t.Context(), "acme", testBlock(0))
			require.NoError(t, err)
			ctx, cancel := context.WithCancel(t.Context())
			bkt := faultbucket.New(t, inner, func(op faultbucket.Op) faultbucket.Fault {
				if op.N != k {
					return faultbucket.None
				}
				if fault == faultbucket.Stall {
					cancel()
				}
				return fault
			}).AllowUnusedPlans()
			o := newTestOwner(bkt, time.Now)
			if _, err := o.Add(ctx, "acme", testBlock(1)); err != nil {
				require.Contains(t, []errkind.Kind{errkind.Unavailable, errkind.Canceled}, errkind.Of(err), "%v", err)
			}
			cancel()
			added, err := o.Add(t.Context(), "acme", testBlock(1))
			require.NoError(t, err, "%s at operation %d", fault, k)
			require.Equal(t, AddResult{Version: 2}, added)
			requireHistory(t, inner, "acme", 2)
		}
	}
}

// requireHistory checks that exactly the versions 1 to n exist, and that each version has all
// blocks of its predecessor. It returns version n.
func requireHistory(t *testing.T, bkt bucket.Bucket, tenantID string, n uint64) *Manifest {
	t.Helper()
	var want []string
	var last *Manifest
	for version := uint64(1); version <= n; version++ {
		want = append(want, Key(tenantID, version))
		m, err := Decode([]byte(buckettest.Get(t, bkt, Key(tenantID, version))))
		require.NoError(t, err)
		require.Equal(t, version, m.Version)
		if last != nil {
			for _, b := range last.Blocks {
				found, ok := m.Find(b.ULID)
				require.True(t, ok, "version %d lost block %s", version, b.ULID)
				require.Equal(t, b, *found)
			}
		}
		last = m
	}
	require.Equal(t, want, buckettest.Keys(t, bkt, Prefix(tenantID), true))
	return last
}

// TestManyOwnersOnAFaultyBucket checks the main guarantee of the package under random bucket
// faults. Each block whose Add succeeded must be listed exactly once in the final manifest, and the
// version numbers must have no gaps.
func TestManyOwnersOnAFaultyBucket(t *testing.T) {
	const owners, workers, blocks, tenants = 4, 3, 12, 2
	seed := testseed.New(t)
	for round := range uint64(4) {
		inner := bucket.NewInMemory()
		bkt := faultbucket.New(t, inner, faultbucket.Seeded(seed+round, 0.25,
			faultbucket.Before, faultbucket.After, faultbucket.Truncate, faultbucket.StallAfter))
		bkt.DelayListings(int(round)) //nolint:gosec // at most 3
		var (
			mu    sync.Mutex
			acked = map[string]map[ulid.ULID]uint64{}
			done  sync.WaitGroup
		)
		for i := range owners {
			o := newTestOwner(bkt, time.Now)
			for w := range workers {
				done.Go(func() {
					r := rand.New(rand.NewPCG(seed, round<<32+uint64(i*workers+w)))
					for n := range blocks {
						tenantID := fmt.Sprintf("tenant-%d", r.IntN(tenants))
						b := testBlock(r.IntN(2)*1000 + (i*workers+w)*blocks + n)
						if r.IntN(4) == 0 {
							b = testBlock(5000 + n) // The other workers add this block too.
						}
						// The timeout ends injected stalls.
						ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
						added, err := o.Add(ctx, tenantID, b)
						cancel()
						if err != nil {
							continue
						}
						mu.Lock()
						if acked[tenantID] == nil {
							acked[tenantID] = map[ulid.ULID]uint64{}
						}
						if before, again := acked[tenantID][b.ULID]; again && before != added.Version {
							t.Errorf("block %s: version %d, then %d", b.ULID, before, added.Version)
						}
						acked[tenantID][b.ULID] = added.Version
						mu.Unlock()
					}
				})
			}
		}
		done.Wait()
		for tenantID, blocks := range acked {
			m, err := newTestOwner(inner, time.Now).Current(t.Context(), tenantID)
			require.NoError(t, err)
			requireHistory(t, inner, tenantID, m.Version)
			for id, version := range blocks {
				found, ok := m.Find(id)
				require.True(t, ok, "acknowledged block %s is not listed", id)
				require.Equal(t, version, found.AddedVersion)
			}
			require.NoError(t, m.validate(), "each block is listed once")
		}
		require.NotEmpty(t, acked)
	}
}
