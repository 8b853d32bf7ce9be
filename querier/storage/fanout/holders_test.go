package fanout

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"reflect"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/golang/snappy"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/testseed"
)

// shardSize implements Shards.
type shardSize int

func (s shardSize) ShardSize(string) int { return int(s) }

// Tenants reads the list before the simulated latency, so the response can be outdated on arrival.
func (n *node) Tenants(ctx context.Context, since ingesterapi.TenantListVersion) (
	list ingesterapi.TenantList, held ingesterapi.Coverage, _ error,
) {
	n.w.mu.Lock()
	n.listCalls++
	held, list.Version.Generation = n.held, n.m.Epoch
	held.Stored = []ingesterapi.CommitCounts{}
	if len(n.stored) > 0 {
		var empty *ingesterapi.Coverage
		if len(n.data) == 0 { // As in an ingester, only the tenant's entry has the tenant's floor.
			empty = &ingesterapi.Coverage{Floor: held.Floor, DeletedVersion: held.DeletedVersion}
			held.Floor, held.DeletedVersion = math.MinInt64, 0
		}
		if n.listLength == 0 || !reflect.DeepEqual(empty, n.listedEmpty) {
			n.listLength++
			n.listedEmpty = empty
		}
		if list.Version.Length = n.listLength; since != list.Version {
			list.Added = []string{tenantID}
			if empty != nil {
				list.Empty = map[string]ingesterapi.Coverage{tenantID: *empty}
			}
		}
	}
	n.w.mu.Unlock()
	return list, held, n.enter(ctx, false)
}

// newShardedCluster returns a cluster of three zones in which the tenant has a shard of three.
func newShardedCluster(t *testing.T, seed uint64, each int) *cluster {
	w := newCluster(t, seed, 3, 3, each)
	w.shardSize, w.fanout.Shards = 3, shardSize(3)
	w.writeSeries(6)
	return w
}

// writeSeries writes a current sample of n series.
func (w *cluster) writeSeries(n int) {
	time.Sleep(time.Millisecond)
	w.mu.Lock()
	defer w.mu.Unlock()
	for i := range n {
		w.write(key{i, time.Now().UnixMilli()}, 1, func(*node) bool { return false })
	}
}

// pick returns an ingester of the zone that is inside or outside a shard of three.
func (w *cluster) pick(zone string, inside bool) *node {
	return w.nodes[slices.IndexFunc(w.nodes, func(n *node) bool {
		return n.m.Zone == zone && w.seen.Shard(tenantID, 3)[n.m.ID] == inside
	})]
}

func (w *cluster) inject(f fault, nodes ...*node) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range nodes {
		n.fault, n.since = f, time.Now()
	}
}

func (w *cluster) requireRecentSamples() {
	w.t.Helper()
	now := time.Now().UnixMilli()
	got, err := w.query(now-600_000, now, false)
	require.NoError(w.t, err)
	require.NotEmpty(w.t, got)
	w.check(got, now-600_000, now, "")
}

func (w *cluster) serve(h http.Handler, method, target string, body []byte) *httptest.ResponseRecorder {
	out := httptest.NewRecorder()
	ctx := tenant.WithID(w.t.Context(), tenantID)
	h.ServeHTTP(out, httptest.NewRequestWithContext(ctx, method, target, bytes.NewReader(body)))
	return out
}

// handler returns the API of the querier. It is built only once, because that is slow.
func (w *cluster) handler() http.Handler {
	if w.api == nil {
		w.api = w.querier.Handler("/p")
	}
	return w.api
}

func (w *cluster) getAPI(path string) *httptest.ResponseRecorder {
	return w.serve(w.handler(), http.MethodGet, "/p/api/v1/"+path, nil)
}

// lastMinutes returns the parameters of a recent time range. node.Plan requires a bounded range.
func lastMinutes() string {
	now := time.Now().Unix() + 1
	return fmt.Sprintf("start=%d&end=%d", now-600, now)
}

func TestReadsSkipIngestersWithoutTheTenant(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newShardedCluster(t, 1, 4)
		defer w.end()
		w.requireRecentSamples()
		stats, err := w.fanout.UserStats(t.Context(), tenantID)
		require.NoError(t, err)
		require.EqualValues(t, 6, stats.Series)
		require.Contains(t, w.getAPI("label/i/values?"+lastMinutes()).Body.String(), `"5"`)
		for _, n := range w.nodes {
			if len(n.data) == 0 {
				require.Equal(t, n.listCalls, n.calls, n.m.ID)
			} else {
				require.Zero(t, n.listCalls, n.m.ID)
			}
		}
	})
}

func TestTenantListsAreNotRequestedWithoutNeed(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newShardedCluster(t, 1, 1)
		defer w.end()
		w.requireRecentSamples()
		require.Zero(t, testutil.ToFloat64(w.fanout.metrics.listCalls))
	})
}

func TestListCallThatBeganBeforeQueryIsNotUsed(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newShardedCluster(t, 1, 4)
		defer w.end()
		for _, n := range w.nodes {
			n.delay = func() time.Duration { return 100 * time.Millisecond }
		}
		var earlier sync.WaitGroup
		for range 2 { // Together, the requests use all zones.
			earlier.Go(func() { _, _ = w.fanout.UserStats(t.Context(), tenantID) })
		}
		w.shardSize = 0
		w.writeSeries(8)
		got, err := w.fanout.Exemplars(t.Context(), tenantID, 0, math.MaxInt64)
		require.NoError(t, err)
		require.Len(t, got, 8)
		earlier.Wait()
	})
}

func TestIngestersWithoutTheTenantReportFloorAndEpoch(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newShardedCluster(t, 1, 4)
		defer w.end()
		w.pick("zone-a", false).held.Floor = 77
		w.nextEpoch(w.pick("zone-a", false))
		_, held, err := w.fanout.ChunkQuerier(t.Context(), tenantID, ingesterapi.PinnedManifest{}, 0, 100)
		require.NoError(t, err)
		require.EqualValues(t, 77, held.Floor)
		require.Equal(t, 1, w.exchanges)
	})
}

func TestTwoZonesLackIngestersWithoutTheTenant(t *testing.T) {
	for _, f := range []fault{refuses, hangs} {
		faketime.Test(t, func(t *testing.T) {
			w := newShardedCluster(t, 1, 4)
			defer w.end()
			time.Sleep(time.Minute)
			now := time.Now().Unix()
			dashboard := "query_range?query=m&step=15&" + lastMinutes()
			require.NotContains(t, w.getAPI(dashboard).Body.String(), "warnings")

			// A distributor with another shard size has written to the ingesters that now fail.
			down := []*node{w.pick("zone-a", false), w.pick("zone-b", false)}
			for _, n := range down {
				n.data[key{99, now * 1000}] = 1
				n.stored[ingesterapi.StoredInterval(now*1000)]++
			}
			w.inject(f, down...)
			for _, path := range []string{
				"query?query=m", dashboard, dashboard,
				"series?match[]=m&" + lastMinutes(), "label/i/values?" + lastMinutes(),
			} {
				body := w.getAPI(path).Body.String()
				require.Contains(t, body, errUnverified.Error(), path)
				require.Contains(t, body, `"5"`, path)
			}
			require.Positive(t, testutil.ToFloat64(w.fanout.metrics.unverified))

			_, _, err := w.querier.QueryRule(t.Context(), tenantID, nil, "m", time.Now())
			require.Equal(t, errkind.Unavailable, errkind.Of(err), err)
			require.Equal(t, 503, w.serve(w.querier.Federate(), http.MethodGet, "/federate?match[]=m", nil).Code)
			read, err := (&prompb.ReadRequest{Queries: []*prompb.Query{{
				EndTimestampMs: now * 1000, Matchers: []*prompb.LabelMatcher{{Name: "__name__", Value: "m"}},
			}}}).Marshal()
			require.NoError(t, err)
			read = snappy.Encode(nil, read)
			require.Equal(t, 503, w.serve(w.handler(), http.MethodPost, "/p/api/v1/read", read).Code)

			w.inject(healthy, down...)
			time.Sleep(2 * listTimeout)
			body := w.getAPI(dashboard).Body.String()
			require.NotContains(t, body, "warnings")
			require.Contains(t, body, `"99"`)

			w.inject(f, down...)
			require.Equal(t, 503, w.getAPI(dashboard).Code, "the ingesters are now known to hold the tenant")
		})
	}
}

func TestQueryFailsIfOneOfTwoUnavailableIngestersIsInTheShard(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newShardedCluster(t, 1, 4)
		defer w.end()
		w.inject(refuses, w.pick("zone-a", false), w.pick("zone-b", true))
		require.Equal(t, 503, w.getAPI("query?query=m").Code)
		w.inject(refuses, w.pick("zone-b", false))
		require.Equal(t, 503, w.getAPI("query?query=m").Code)
	})
}

func TestRulesThatStartOneByOneShareListCalls(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newShardedCluster(t, 1, 30)
		defer w.end()
		const rules = 100
		var running sync.WaitGroup
		for range rules {
			time.Sleep(4 * time.Millisecond)
			running.Go(func() {
				if got, _, err := w.querier.QueryRule(t.Context(), tenantID, nil, "m", time.Now()); len(got) != 6 {
					t.Error(got, err)
				}
			})
		}
		running.Wait()
		// A rule that shares no calls needs 58.
		require.Less(t, testutil.ToFloat64(w.fanout.metrics.listCalls)/rules, 20.0)
	})
}

// The distributors and the querier use unrelated shard sizes, while ingesters fail and leave.
func TestQueriesAreExactWhileShardsChange(t *testing.T) {
	succeeded := 0
	for seed := range testseed.Each(t, 20) {
		faketime.Test(t, func(t *testing.T) {
			w := newShardedCluster(t, seed, 4)
			defer w.end()
			for step := range 20 {
				w.reportsSums = step%5 > 0
				w.shardSize, w.fanout.Shards = 3+3*w.r.IntN(1+step/5), shardSize(3*w.r.IntN(3))
				w.step()
				if step%3 == 2 {
					w.drainFormerMembers()
				}
				if w.r.IntN(3) > 0 {
					w.inject(healthy, w.nodes...)
				}
				if step%2 == 0 {
					w.fanout.plans.add(tenantID, w.Ring().Epoch(), w.completePlan())
				}
				now, desc := time.Now().UnixMilli(), fmt.Sprintf("seed %d, step %d", seed, step)
				mint := now - w.r.Int64N(20*time.Hour.Milliseconds())
				if got, err := w.query(mint, now, false); err == nil {
					succeeded++
					w.check(got, mint, now, desc)
				} else {
					require.False(t, w.mustSucceed(mint), "%s: %s", desc, err)
				}
				w.checkDashboard(desc)
			}
		})
	}
	if testing.Short() {
		return // One seed does not reach every case.
	}
	require.Greater(t, succeeded, 40)
}

func TestQueriesDoNotWaitForTheListsOfUnresponsiveIngesters(t *testing.T) {
	for _, zones := range [][]string{{"zone-a"}, {"zone-a", "zone-b"}} {
		faketime.Test(t, func(t *testing.T) {
			w := newShardedCluster(t, 1, 4)
			defer w.end()
			for _, zone := range zones {
				w.inject(hangs, w.pick(zone, false))
			}
			w.getAPI("query?query=m")
			for range 5 {
				time.Sleep(3 * time.Second)
				began := time.Now()
				require.Equal(t, http.StatusOK, w.getAPI("query?query=m").Code)
				require.Less(t, time.Since(began), time.Second, zones)
			}
		})
	}
}

// The result cache assumes that a result includes all samples that the plan has counted.
func TestSelectReadsAllPlannedIngestersAfterTheShardShrinks(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newShardedCluster(t, 1, 4)
		defer w.end()
		queued := tiered.ReplicaChoice{Caller: tiered.Caller{Began: time.Now()}, Stable: true}
		time.Sleep(time.Millisecond)
		for range 2 { // Together, the requests update the lists of all zones.
			_, err := w.fanout.UserStats(t.Context(), tenantID)
			require.NoError(t, err)
		}
		w.shardSize, w.fanout.Shards = 0, shardSize(0)
		w.writeSeries(20)
		now := time.Now().UnixMilli()
		s, _, err := w.fanout.open(t.Context(), queued, tenantID, ingesterapi.PinnedManifest{}, now-1000, now)
		require.NoError(t, err)
		defer s.Close()

		w.fanout.Shards = shardSize(3)
		set, series := s.Select(t.Context(), true, nil), 0
		for set.Next() {
			series++
		}
		require.NoError(t, set.Err())
		require.Equal(t, 20, series)
	})
}
