package fanout

import (
	"context"
	"flag"
	"fmt"
	"hash/fnv"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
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
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/ringtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	tenantID         = "a"
	zones            = 3
	ingestersPerZone = 2
)

var (
	discardLogger = slog.New(slog.DiscardHandler)
	// now is the fixed time of all clocks while samples are written. It is the start of a two-hour
	// block range.
	now = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	// ingestersOnly is a pinned manifest without blocks, so queries read all samples since begin
	// from the ingesters.
	begin         = now.Add(-12 * time.Hour).UnixMilli()
	ingestersOnly = ingesterapi.PinnedManifest{Cut: begin}
)

// fakeManifest keeps a tenant's manifest in memory.
type fakeManifest struct {
	mu sync.Mutex
	m  *manifest.Manifest
}

func (*fakeManifest) RecordLostRange(context.Context, string, manifest.LostRange) error { return nil }

func (c *fakeManifest) Current(context.Context, string) (*manifest.Manifest, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.m, nil
}

func (*fakeManifest) NewestVersion(string) uint64 { return 0 }

func (*fakeManifest) Summary(string) *manifest.Manifest { return nil }

func (c *fakeManifest) Refresh(ctx context.Context, tenantID string) (*manifest.Manifest, error) {
	return c.Current(ctx, tenantID)
}

func (c *fakeManifest) Add(_ context.Context, _ string, b manifest.Block) (manifest.AddResult, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	b.AddedVersion = c.m.Version + 1
	c.m = &manifest.Manifest{Tenant: tenantID, Version: b.AddedVersion, Blocks: append(slices.Clone(c.m.Blocks), b)}
	return manifest.AddResult{Version: b.AddedVersion}, nil
}

// newIngester starts an ingester whose disk appears to be one day old. The ingester therefore
// reports complete coverage of the time range that the tests query.
func newIngester(t *testing.T) *ingester.Ingester {
	t.Helper()
	var started atomic.Bool
	clock := func() time.Time {
		if started.Load() {
			return now
		}
		return now.Add(-24 * time.Hour)
	}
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
	}, bucket.NewInMemory(), &fakeManifest{m: &manifest.Manifest{Tenant: tenantID}},
		&tenant.Limits{Values: tenant.Values{
			MaxMetadataPerUser: 10_000, MaxExemplarsPerUser: 10_000, OutOfOrderTimeWindow: 6 * time.Hour,
		}},
		clock, discardLogger, prometheus.NewRegistry())
	require.NoError(t, err)
	s := i.Service()
	require.NoError(t, s.Start(context.Background()))
	t.Cleanup(func() { require.NoError(t, s.Stop()) })
	// Create the tenant one day in the past too. An ingester only reports coverage from a tenant's
	// first write onward.
	b := ingesterapi.Batch{
		Floats: []ingesterapi.Float{{T: clock().UnixMilli(), V: 1}},
		Series: []ingesterapi.Series{{Labels: labels.FromStrings("__name__", "first"), FloatsEnd: 1}},
	}
	require.NoError(t, i.Push(context.Background(), tenantID, &b, &ingesterapi.PushResult{}))
	started.Store(true)
	return i
}

// node is an ingester with a gRPC server on loopback.
type node struct {
	*ingester.Ingester

	zone, ordinal int
	address       string
	reads         *rpc.ReadServer
	server        *grpc.Server
	reuse         *streamreuse.Server
	served        sync.WaitGroup
}

func startNode(t *testing.T, zone, ordinal int) *node {
	t.Helper()
	n := &node{Ingester: newIngester(t), zone: zone, ordinal: ordinal, address: "127.0.0.1:0"}
	n.reads = rpc.NewReadServer(n.Ingester, nil, 256<<20, discardLogger, nil)
	n.serve(t)
	t.Cleanup(func() {
		n.stop()
		n.reads.Wait()
	})
	return n
}

// storageID returns the storage ID, which identifies the node's disk.
func (n *node) storageID() string { return fmt.Sprintf("disk %d of zone %d", n.ordinal, n.zone) }

// serve starts the node's gRPC server. After a stop, it listens on the same address again.
func (n *node) serve(t *testing.T) {
	t.Helper()
	l, err := net.Listen("tcp", n.address)
	require.NoError(t, err)
	n.address = l.Addr().String()
	server := grpc.NewServer(
		grpc.ForceServerCodecV2(rpcframe.Codec{}), grpc.WaitForHandlers(true),
		grpc.StreamInterceptor(streamreuse.SkipCarriers(tenant.StreamInterceptor)),
	)
	n.reuse = streamreuse.NewServer(server, tenant.StreamInterceptor)
	n.reads.Register(n.reuse)
	n.server = server
	n.served.Go(func() { _ = server.Serve(l) })
}

// stop stops the gRPC server, which aborts all calls and closes all connections.
func (n *node) stop() {
	n.server.Stop()
	n.served.Wait()
	n.reuse.Wait()
}

// cluster is a set of ingesters and a Fanout that reads from them. The oracle is an additional
// ingester that receives every sample and provides the expected results.
type cluster struct {
	*fanout.Fanout

	nodes  []*node
	oracle *ingester.Ingester
	ring   *ring.Ring
	client *rpc.ReadClient
}

func newCluster(t *testing.T) *cluster {
	t.Helper()
	c := &cluster{oracle: newIngester(t)}
	var entries []ring.Entry
	for z := range zones {
		for o := range ingestersPerZone {
			n := startNode(t, z, o)
			c.nodes = append(c.nodes, n)
			entries = append(entries, ring.MemberEntry(ring.Member{
				ID: fmt.Sprintf("%c%d", 'a'+z, o), Zone: fmt.Sprintf("zone-%c", 'a'+z), Ordinal: o, State: ring.Active,
				Roles: []ring.Role{ring.RoleIngester}, Epoch: 1, Address: n.address, StorageID: n.storageID(),
				Seen: time.Now().UnixMilli(),
			}))
		}
	}
	c.ring = ringtest.New(ring.Config{ReplicationFactor: zones}, entries, time.Now())
	var settings grpcpool.Config
	settings.RegisterFlags(flag.NewFlagSet("", flag.PanicOnError))
	pool, err := grpcpool.New(settings, nil, discardLogger, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, pool.Close()) })
	c.client = rpc.NewReadClient(pool, nil)
	c.Fanout = fanout.New(c, c, "zone-a", time.Now, discardLogger, nil)
	c.QuorumWait = 100 * time.Millisecond
	t.Cleanup(func() { require.NoError(t, c.Fanout.Close()) })
	return c
}

// Ring implements fanout.Rings.
func (c *cluster) Ring() *ring.Ring { return c.ring }

// Member implements fanout.Members.
func (c *cluster) Member(m ring.Member) fanout.Member {
	return c.client.Reader(m.Address, m.Identity())
}

// Failing implements fanout.Members.
func (c *cluster) Failing(ring.Member) bool { return false }

// Exchange implements fanout.Rings. It does nothing, because all members share one ring.
func (c *cluster) Exchange(context.Context, ring.Member) error { return nil }

// zone returns the nodes in zone z.
func (c *cluster) zone(z int) []*node { return c.nodes[z*ingestersPerZone : (z+1)*ingestersPerZone] }

// owns reports whether n is the ingester in its zone that stores the series.
func (n *node) owns(lset labels.Labels) bool {
	h := fnv.New32a()
	_, _ = h.Write([]byte(lset.String()))
	return int(h.Sum32()>>8)%ingestersPerZone == n.ordinal
}

// entry is a series with the samples to write.
type entry struct {
	lset       labels.Labels
	floats     []ingesterapi.Float
	histograms []ingesterapi.Histogram
	exemplars  []ingesterapi.Exemplar
	skip       int // Zone that does not receive the samples, or -1 for none.
}

// write stores entries as a quorum write would: in all zones, or in all but one. It also writes
// them to the oracle.
func (c *cluster) write(t *testing.T, entries []entry, metadata ...ingesterapi.Metadata) {
	t.Helper()
	push := func(i *ingester.Ingester, wanted func(*entry) bool) {
		var b ingesterapi.Batch
		for n := range entries {
			e := &entries[n]
			if !wanted(e) {
				continue
			}
			b.Floats, b.Histograms = append(b.Floats, e.floats...), append(b.Histograms, e.histograms...)
			b.Exemplars = append(b.Exemplars, e.exemplars...)
			b.Series = append(b.Series, ingesterapi.Series{
				Labels:        e.lset,
				FloatsEnd:     len(b.Floats),
				HistogramsEnd: len(b.Histograms),
				ExemplarsEnd:  len(b.Exemplars),
			})
		}
		b.Metadata = metadata
		var r ingesterapi.PushResult
		require.NoError(t, i.Push(context.Background(), tenantID, &b, &r))
		require.Empty(t, r.Rejected)
	}
	for _, n := range c.nodes {
		push(n.Ingester, func(e *entry) bool { return e.skip != n.zone && n.owns(e.lset) })
	}
	push(c.oracle, func(*entry) bool { return true })
}
