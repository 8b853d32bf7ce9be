package app

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/ingester/rpc"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/rpc/rpcframe"
	"github.com/duramendb/duramen/internal/rpc/streamreuse"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/fanout"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/cputime"
	"github.com/duramendb/duramen/test/ringtest"
	"github.com/duramendb/duramen/test/samples"
)

// replicaStart is the start of a 2-hour block range.
var replicaStart = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

// replicaIngester starts an ingester with an empty data directory.
func replicaIngester(t testing.TB, clock func() time.Time) *ingester.Ingester {
	t.Helper()
	objects, log := bucket.NewInMemory(), slog.New(slog.DiscardHandler)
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
	}, objects, manifest.NewOwner(objects, clock, log, nil), &tenant.Limits{Values: tenant.Values{
		MaxMetadataPerUser: 100, MaxExemplarsPerUser: 100, OutOfOrderTimeWindow: 6 * time.Hour,
	}}, clock, log, prometheus.NewRegistry())
	require.NoError(t, err)
	s := i.Service()
	require.NoError(t, s.Start(context.Background()))
	t.Cleanup(func() { require.NoError(t, s.Stop()) })
	return i
}

// replicas holds ingesters in three zones behind gRPC, and a reference ingester that receives
// every sample.
type replicas struct {
	reference *ingester.Ingester
	zones     []*ingester.Ingester
	servers   []*grpc.Server
	client    *rpc.ReadClient
	ring      *ring.Ring
	fanout    *fanout.Fanout
	calls     atomic.Int64
}

func (r *replicas) Ring() *ring.Ring { return r.ring }

func (r *replicas) Exchange(context.Context, ring.Member) error { return nil }

func (r *replicas) Member(m ring.Member) fanout.Member {
	r.calls.Add(1) // The fan-out requests a client for each call.
	return r.client.Reader(m.Address, m.Identity())
}

func (r *replicas) Failing(ring.Member) bool { return false }

func newReplicas(t testing.TB, clock func() time.Time) *replicas {
	t.Helper()
	return newReplicasPerZone(t, clock, 1)
}

func newReplicasPerZone(t testing.TB, clock func() time.Time, each int) *replicas {
	t.Helper()
	r := &replicas{reference: replicaIngester(t, clock)}
	log := slog.New(slog.DiscardHandler)
	var entries []ring.Entry
	for n := range 3 * each {
		i := replicaIngester(t, clock)
		reads := rpc.NewReadServer(i, nil, 256<<20, log, nil)
		g := grpc.NewServer(grpc.ForceServerCodecV2(rpcframe.Codec{}), grpc.WaitForHandlers(true),
			grpc.StreamInterceptor(streamreuse.SkipCarriers(tenant.StreamInterceptor)))
		reuse := streamreuse.NewServer(g, tenant.StreamInterceptor)
		reads.Register(reuse)
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		var served sync.WaitGroup
		served.Go(func() { _ = g.Serve(l) })
		t.Cleanup(func() {
			g.Stop()
			served.Wait()
			reuse.Wait()
			reads.Wait()
		})
		entries = append(entries, ring.MemberEntry(ring.Member{
			ID:        fmt.Sprint("ingester-", n),
			Zone:      fmt.Sprint("zone-", n%3),
			Ordinal:   n / 3,
			State:     ring.Active,
			Epoch:     1,
			StorageID: fmt.Sprint("storage-", n),
			Roles:     []ring.Role{ring.RoleIngester},
			Address:   l.Addr().String(),
			Seen:      time.Now().UnixMilli(),
		}))
		r.zones, r.servers = append(r.zones, i), append(r.servers, g)
	}
	r.ring = ringtest.New(ring.Config{}, entries, time.Now())
	var conns grpcpool.Config
	conns.RegisterFlags(flag.NewFlagSet("", flag.PanicOnError))
	pool, err := grpcpool.New(conns, nil, log, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, pool.Close()) })
	r.client = rpc.NewReadClient(pool, nil)
	r.fanout = fanout.New(r, r, "zone-0", time.Now, log, nil)
	r.fanout.QuorumWait = 200 * time.Millisecond
	t.Cleanup(func() { require.NoError(t, r.fanout.Close()) })
	return r
}

// push writes one sample per series to every ingester. A replica does not receive the series for
// which skip returns true.
func (r *replicas) push(t testing.TB, ts int64, series int, skip func(replica, series int) bool) {
	t.Helper()
	send := func(i *ingester.Ingester, replica int) {
		b := &ingesterapi.Batch{}
		for s := range series {
			if replica >= 0 && skip(replica, s) {
				continue
			}
			if s%5 == 4 {
				b.Histograms = append(b.Histograms,
					ingesterapi.Histogram{T: ts, H: tsdbutil.GenerateTestHistogram(ts / 15_000 % 50)})
			} else {
				b.Floats = append(b.Floats, ingesterapi.Float{T: ts, V: float64(ts/15_000*int64(s+1)) / 7})
			}
			b.Series = append(b.Series, ingesterapi.Series{
				Labels:    labels.FromStrings("__name__", "m", "i", fmt.Sprintf("%05d", s)),
				FloatsEnd: len(b.Floats), HistogramsEnd: len(b.Histograms),
			})
		}
		var result ingesterapi.PushResult
		require.NoError(t, i.Push(context.Background(), "t", b, &result))
		require.Empty(t, result.Rejected)
	}
	send(r.reference, -1)
	for n, i := range r.zones {
		send(i, n)
	}
}

// formatSamples returns all samples of a series set as text. Like the PromQL engine, it reads all
// series before it reads any samples.
func formatSamples(set storage.SeriesSet) (string, error) {
	var all []storage.Series
	for set.Next() {
		all = append(all, set.At())
	}
	if err := set.Err(); err != nil {
		return "", err
	}
	var b strings.Builder
	var it chunkenc.Iterator
	for _, s := range all {
		fmt.Fprintln(&b, s.Labels())
		it = s.Iterator(it)
		for typ := it.Next(); typ != chunkenc.ValNone; typ = it.Next() {
			if typ == chunkenc.ValFloat {
				fmt.Fprintln(&b, it.AtT(), floatAt(it))
				continue
			}
			_, h := it.AtHistogram(nil)
			h.CounterResetHint = histogram.UnknownCounterReset
			fmt.Fprintln(&b, it.AtT(), h)
		}
		if err := it.Err(); err != nil {
			return "", err
		}
	}
	return b.String(), nil
}

func floatAt(it chunkenc.Iterator) float64 {
	_, v := it.At()
	return v
}

// TestThreeReplicasMatchOneIngester compares the fan-out with the reference ingester while each
// sample may be missing from one replica.
func TestThreeReplicasMatchOneIngester(t *testing.T) {
	r := newReplicas(t, func() time.Time { return replicaStart })
	rnd := rand.New(rand.NewPCG(5, 5))
	from := replicaStart.Add(time.Minute).UnixMilli()
	var times []int64
	for n := range int64(150) {
		times = append(times, from+n*15_000)
	}
	for n := 0; n+1 < len(times); n += 7 { // Some samples arrive out of order.
		times[n], times[n+1] = times[n+1], times[n]
	}
	for _, ts := range times {
		lossy, missing := rnd.IntN(3) == 0, rnd.IntN(3)
		r.push(t, ts, 20, func(replica, series int) bool { return lossy && (missing+series)%3 == replica })
	}
	view := ingesterapi.PinnedManifest{Cut: from - 1000}
	matcher := labels.MustNewMatcher(labels.MatchRegexp, "i", "000[01].")
	query := func(from tiered.Recent, mint, maxt int64) string {
		q, _, err := from.ChunkQuerier(t.Context(), "t", view, mint, maxt)
		require.NoError(t, err)
		got, err := formatSamples(samples.Of(q, mint, maxt).Select(t.Context(), true, nil, matcher))
		require.NoError(t, err)
		require.NoError(t, q.Close())
		return got
	}
	compare := func(scenario string) {
		for _, span := range [][2]int64{
			{math.MinInt64, math.MaxInt64},
			{times[20] + 1, times[120] - 1},
			{times[50], times[50]},
			{times[140], math.MaxInt64},
		} {
			want := query(r.reference, span[0], span[1])
			require.NotEmpty(t, want)
			require.Equal(t, want, query(r.fanout, span[0], span[1]), scenario)
		}
	}
	compare("all zones available")
	r.servers[0].Stop()
	compare("local zone down")
	r.servers[2].Stop()
	_, _, err := r.fanout.ChunkQuerier(t.Context(), "t", view, 0, math.MaxInt64)
	require.ErrorContains(t, err, "ingester-0")
	require.ErrorContains(t, err, "ingester-2")
}

// BenchmarkReplicas queries an hour of 1000 series from a local ingester, from one ingester behind
// gRPC, and from three replicas. The reported CPU time includes the ingesters.
func BenchmarkReplicas(b *testing.B) {
	var elapsed atomic.Int64
	r := newReplicas(b, func() time.Time { return replicaStart.Add(time.Duration(elapsed.Load())) })
	from := replicaStart.Add(time.Minute).UnixMilli()
	for n := range int64(240) {
		elapsed.Store(n * int64(15*time.Second)) // Ingesters reject samples that are far ahead of their clock.
		r.push(b, from+n*15_000, 1000, func(int, int) bool { return false })
	}
	view := ingesterapi.PinnedManifest{Cut: from - 1000}
	matcher := labels.MustNewMatcher(labels.MatchEqual, labels.MetricName, "m")
	one := ringtest.New(ring.Config{ReplicationFactor: 1}, []ring.Entry{ring.MemberEntry(r.ring.All()[0])}, time.Now())
	single := fanout.New(&replicas{ring: one, client: r.client}, &replicas{client: r.client}, "", time.Now,
		slog.New(slog.DiscardHandler), nil)
	defer func() { require.NoError(b, single.Close()) }()
	for name, recent := range map[string]tiered.Recent{
		"in process": r.reference, "one ingester": single, "three replicas": r.fanout,
	} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			began := cputime.Used().Seconds()
			for b.Loop() {
				q, _, err := recent.ChunkQuerier(b.Context(), "t", view, from, math.MaxInt64)
				require.NoError(b, err)
				set := samples.Of(q, from, math.MaxInt64).Select(b.Context(), true, nil, matcher)
				var all []storage.Series
				for set.Next() {
					all = append(all, set.At())
				}
				require.NoError(b, set.Err())
				var it chunkenc.Iterator
				n := 0
				for _, s := range all {
					for it = s.Iterator(it); it.Next() != chunkenc.ValNone; n++ {
					}
				}
				require.Equal(b, 240_000, n)
				require.NoError(b, q.Close())
			}
			b.ReportMetric((cputime.Used().Seconds()-began)*1e3/float64(b.N), "CPU-ms/query")
		})
	}
}
