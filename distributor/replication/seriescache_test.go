package replication

import (
	"context"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"
	"unsafe"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/tenantcache"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/testseed"
)

func TestSizes(t *testing.T) {
	require.EqualValues(t, entryBytes, unsafe.Sizeof(entry{}))
	require.EqualValues(t, replicaBytes, unsafe.Sizeof(replica{}))
	require.EqualValues(t, tsdbEpochBytes, unsafe.Sizeof(tsdbEpoch{}))
}

// The cache is compared with a map. An evicted handle must never match another series.
func TestSeriesCacheModel(t *testing.T) {
	type added struct {
		partition uint16
		minute    uint32
	}
	for seed := range testseed.Each(t, 6) {
		rnd := rand.New(rand.NewPCG(seed, 3))
		account := tenantcache.NewBudget(int64(rnd.IntN(200 << 10))).NewAccount()
		tab := newSeriesCache("t", 3, account)
		tab.sweepAt = math.MaxInt
		present, gone := map[handle]added{}, map[handle]bool{}
		minute := uint32(1000)
		for range 60 {
			minute += uint32(rnd.IntN(3))
			evict, dropOneIn := rnd.IntN(4) == 0, 1+rnd.IntN(20)
			if evict {
				tab.Evict(minute)
			}
			for _, h := range slices.Sorted(maps.Keys(present)) {
				if !evict || minute-present[h].minute <= tenantcache.EvictMinutes {
					if rnd.IntN(dropOneIn) > 0 {
						continue
					}
					tab.drop(h.entryIndex())
				}
				delete(present, h)
				gone[h] = true
			}
			for range rnd.IntN(400) {
				a := added{uint16(rnd.Uint32()), minute}
				if h := tab.add(a.partition, minute); h != 0 {
					require.False(t, gone[h])
					present[h] = a
					continue
				}
				require.True(t, account.Full())
				require.EqualValues(t, tab.used, account.Used()/tab.slabBytes()*slabSize, "all slots are used")
			}
			require.Equal(t, len(present), tab.Len())
		}
		for h, a := range present {
			e, _ := tab.find(h)
			require.Equal(t, a.partition, e.partition)
		}
		for h := range gone {
			e, _ := tab.find(h)
			require.Nil(t, e)
		}
		tab.Close()
		require.Zero(t, account.Used())
		require.Zero(t, tab.add(1, minute))
	}
}

func TestGrowthDropsExpiredSeries(t *testing.T) {
	tab := newSeriesCache("t", 3, tenantcache.NewBudget(1<<30).NewAccount())
	for _, minute := range []uint32{10, 30, 50, 50, 50} {
		for range 1000 {
			tab.add(0, minute)
		}
	}
	require.Equal(t, 4000, tab.Len())
}

func TestBothCachesTakeAtMost160BytesPerSeries(t *testing.T) {
	w, bodies := newWritePath(t, 1<<30), scrapeBodies(t, 30*perBatch)
	for i := range bodies {
		w.scrape(bodies[i : i+1])
		require.LessOrEqual(t, w.replicator.budget.Used(), int64(160*(i+1)*perBatch))
	}
	require.Greater(t, w.replicator.budget.Used(), w.replicator.caches.Bytes(), "the distributor shares the budget")
}

func TestCacheWithRoomForHalfOfTheSeriesKeepsThem(t *testing.T) {
	half, bodies := newWritePath(t, 1<<30), scrapeBodies(t, 20*perBatch)
	half.scrape(bodies[:10])
	budget := half.replicator.budget.Used()
	w := newWritePath(t, budget)
	w.scrape(bodies)
	for range 2 {
		w.scrape(bodies)
		require.Equal(t, 3*20*perBatch, w.samples)
		require.InDelta(t, 0.5, w.hitRatio(), 0.05)
		require.LessOrEqual(t, w.replicator.budget.Used(), budget+budget/16)
	}
}

func TestPushWorksWithoutCache(t *testing.T) {
	c := newCluster(t, 3, 1, "a", "b", "c")
	cfg := testConfig()
	cfg.SeriesCacheBytes = 0
	var res ingesterapi.PushResult
	require.NoError(t, newTestReplicator(t, c, cfg).Push(t.Context(), "t", batch(0, 50, 2), &res))
	require.Equal(t, 50, res.Floats)
	require.Equal(t, make([]uint64, 50), res.Refs)
	require.Equal(t, 3, c.holders(series(7), 2))
}

func TestDeadReplicaDoesNotMakeSeriesStale(t *testing.T) {
	w, bodies := newWritePath(t, 1<<30), scrapeBodies(t, 2*perBatch)
	dead := w.cluster.peers["ing-c-0"]
	w.kill(dead)
	w.scrape(bodies)
	w.scrape(bodies)
	require.Equal(t, 2*2*perBatch, w.samples)
	require.Equal(t, w.samples, w.byRef)

	// The first request detects the recovery, although the ring has not changed.
	w.start(dead)
	w.scrape(bodies)
	require.Equal(t, (2+3)*perBatch, w.samples)
	w.scrape(bodies)
	w.scrape(bodies)
	require.Equal(t, 3*2*perBatch, w.samples)
	require.Equal(t, w.samples, w.byRef)
	_, entries := w.replicator.caches.Count()
	require.Equal(t, 2*perBatch, entries, "resent series keep their entries")
}

// One replica recovers and another fails between two requests, as in a rolling restart.
func TestSkippedReplicaCompletesTheQuorum(t *testing.T) {
	for _, hangs := range []bool{false, true} {
		faketime.Test(t, func(t *testing.T) {
			w, bodies := newWritePath(t, 1<<30), scrapeBodies(t, perBatch)
			b, c := w.cluster.peers["ing-b-0"], w.cluster.peers["ing-c-0"]
			w.kill(c)
			w.scrape(bodies)
			w.start(c)
			w.kill(b)
			if hangs {
				b.serve = func(ctx context.Context, _ *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
					context.AfterFunc(ctx, func() { done(nil, unavailable(ctx.Err())) })
				}
			}
			begin := time.Now()
			w.scrape(bodies)
			require.Equal(t, hangs, time.Since(begin) > 0)
			require.NoError(t, w.replicator.Close())
		})
	}
}

func TestFailedAndRejectedSeriesLeaveNoEntries(t *testing.T) {
	w := newWritePath(t, 1<<30)
	r := w.replicator
	for _, p := range w.cluster.peers {
		p.serve = func(_ context.Context, _ *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
			done(&ingesterapi.PushResult{
				TSDBEpoch: 1, Refs: []uint64{1, 0}, Floats: 1,
				Rejected: []ingesterapi.Rejection{
					{Series: 1, Reason: ingesterapi.ReasonTooOld, Floats: 1, Samples: []int32{1}},
				},
			}, nil)
		}
	}
	var res ingesterapi.PushResult
	require.NoError(t, r.Push(t.Context(), "t", batch(0, 2, 1), &res))
	require.NotZero(t, res.Refs[0])
	require.Zero(t, res.Refs[1])

	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	require.Error(t, r.Push(canceled, "t", batch(10, 100, 1), &res))
	_, entries := r.caches.Count()
	require.Equal(t, 1, entries)
}

// Several goroutines create, use and evict handles concurrently. Run this test with the race
// detector.
func TestSeriesCacheConcurrently(t *testing.T) {
	c := newCluster(t, 3, 2, "a", "b", "c")
	cfg := testConfig()
	cfg.SeriesCacheBytes = 50 << 10
	r := newTestReplicator(t, c, cfg)
	var wg sync.WaitGroup
	for g := range 4 {
		wg.Go(func() {
			rnd := rand.New(rand.NewPCG(uint64(g), 9))
			var last ingesterapi.PushResult
			var sent *ingesterapi.Batch
			for n := range 60 {
				var res ingesterapi.PushResult
				if sent != nil && rnd.IntN(3) > 0 {
					byRefs(sent, &last)
				} else {
					sent = batch(rnd.IntN(400), 50, 0)
				}
				for i := range sent.Floats {
					sent.Floats[i].T = int64(g*1000 + n)
				}
				if err := r.Push(context.Background(), "t", sent, &res); err != nil {
					t.Error(err)
				}
				if res.Floats+len(res.Stale) != 50 {
					t.Errorf("%d stored, %d stale", res.Floats, len(res.Stale))
				}
				if len(res.Stale) > 0 {
					sent = nil
				} else {
					last = res
				}
				if g == 1 && n%10 == 0 {
					r.caches.Get("t", uint32(time.Now().Unix()/60)).Evict(0)
				}
				if g == 0 && n%10 == 5 {
					for _, p := range c.peers {
						p.reopen(rnd.Uint64())
					}
				}
			}
		})
	}
	wg.Wait()
	require.NoError(t, r.Close())
	c.requireNoMisroutedSamples()
}

// A late response from an earlier TSDB epoch of a member must not make the references of that epoch
// valid again.
func TestLateResponseFromEarlierEpochIsIgnored(t *testing.T) {
	c := newCluster(t, 3, 1, "a", "b", "c")
	r := newTestReplicator(t, c, testConfig())
	b := c.peers["ing-b-0"]
	var late []func()
	b.serve = func(_ context.Context, in *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
		res, err := b.push(in)
		late = append(late, func() { done(res, err) })
	}
	var res ingesterapi.PushResult
	in := batch(0, 10, 1)
	require.NoError(t, r.Push(t.Context(), "t", in, &res))
	b.reopen(99)
	b.serve = nil
	byRefs(in, &res)
	require.Equal(t, 10, c.store(r, in, &res))
	late[0]()
	waitIdle(t, r)
	require.Zero(t, b.byReference)
	sent := b.sent.Load()
	require.NoError(t, r.Push(t.Context(), "t", in, &res))
	waitIdle(t, r)
	require.Equal(t, 10, b.byReference)
	require.Equal(t, sent+1, b.sent.Load(), "nothing was stale")
	c.requireNoMisroutedSamples()
}

// Per-member state must not grow when members restart or are replaced, and references of a previous
// member must not be used.
func TestMemberRestartsAndReplacements(t *testing.T) {
	c := newCluster(t, 3, 1, "a", "b", "c")
	r := newTestReplicator(t, c, testConfig())
	var res ingesterapi.PushResult
	in := batch(0, 10, 1)
	require.NoError(t, r.Push(t.Context(), "t", in, &res))
	waitIdle(t, r)
	byRefs(in, &res)
	for n := range 40 {
		m := &c.members[n%3]
		if n%4 == 0 {
			zone := m.Zone
			c.members = slices.Delete(c.members, n%3, n%3+1)
			c.add(zone, 10+n)
		} else {
			m.Epoch++
			c.peers[m.ID].reopen(uint64(1000 + n))
		}
		c.rebuildRing()
		for _, stale := range []int{10, 0} {
			require.Equal(t, stale, c.store(r, in, &res), "a new member needs the labels once")
			require.Equal(t, 10, res.Floats)
			waitIdle(t, r)
		}
	}
	c.requireNoMisroutedSamples()
	for _, m := range c.members {
		require.NotZero(t, c.peers[m.ID].byReference)
	}
	require.Len(t, r.snapshot().members, 3)
	require.Len(t, r.caches.Get("t", 0).tsdbEpochs, 3)
}

// countingPeers counts the calls of Peer for each member.
type countingPeers struct {
	*cluster

	calls map[string]int
}

func (p countingPeers) Peer(m ring.Member) Peer {
	p.calls[m.ID]++
	return p.cluster.Peer(m)
}

// A member keeps its peer across ring changes, because the peer's stream preserves the order of
// batches. Only a new address or identity creates a new peer.
func TestPeersAreReusedAcrossRingChanges(t *testing.T) {
	c := newCluster(t, 3, 1, "a", "b", "c")
	peers := countingPeers{c, map[string]int{}}
	r := New(testConfig(), c, peers, shards(0), time.Now, prometheus.NewRegistry())
	r.snapshot()
	for _, change := range []func(m *ring.Member){
		func(m *ring.Member) { m.Epoch++ },
		func(m *ring.Member) { m.Address = "elsewhere" },
		func(m *ring.Member) { m.StorageID = "another disk" },
	} {
		before := r.snapshot()
		change(&c.members[0])
		c.rebuildRing()
		require.NotSame(t, before, r.snapshot())
	}
	require.Equal(t, map[string]int{"ing-a-0": 3, "ing-b-0": 1, "ing-c-0": 1}, peers.calls)
}

// A cache hit must not allocate.
func TestHitsDoNotAllocate(t *testing.T) {
	c := newCluster(t, 3, 1, "a", "b", "c")
	r := newTestReplicator(t, c, testConfig())
	for _, p := range c.peers {
		p.serve = accept(p.incarnation)
	}
	b := batch(0, 2000, 1)
	var res ingesterapi.PushResult
	require.NoError(t, r.Push(t.Context(), "t", b, &res))
	byRefs(b, &res)
	perPush := testing.AllocsPerRun(100, func() {
		if err := r.Push(t.Context(), "t", b, &res); err != nil || len(res.Stale) > 0 {
			t.Error(err, len(res.Stale))
		}
	})
	// A push makes 5 allocations. It makes more under the race detector, which drops pooled objects
	// on purpose.
	require.Less(t, perPush, 100.0, "allocations must be per push of 2000 samples, not per sample")
}

// accept returns a serve function that reports success without reading the subrequest. The
// subrequest must have 2000 series with one sample each.
func accept(incarnation uint64) func(context.Context, *ingesterapi.Batch, func(*ingesterapi.PushResult, error)) {
	refs := make([]uint64, 2000)
	for i := range refs {
		refs[i] = uint64(i + 1)
	}
	var mu sync.Mutex
	res := &ingesterapi.PushResult{}
	return func(_ context.Context, _ *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
		mu.Lock()
		defer mu.Unlock()
		*res = ingesterapi.PushResult{TSDBEpoch: incarnation, Refs: refs, Floats: len(refs)}
		done(res, nil)
	}
}
