package quorum

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/golang/snappy"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/replication"
	"github.com/duramendb/duramen/distributor/ruleresults"
	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/ingester/rpc"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/locallimits"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/inflight"
	"github.com/duramendb/duramen/test/ringtest"
	"github.com/duramendb/duramen/test/samples"
	"github.com/duramendb/duramen/test/tenanttest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const tenantID = "team"

func setDefaults(t testing.TB, cfg interface{ RegisterFlags(*flag.FlagSet) }) {
	fs := flag.NewFlagSet("defaults", flag.ContinueOnError)
	cfg.RegisterFlags(fs)
	require.NoError(t, fs.Parse(nil))
}

// node is an ingester with a gRPC server. Clients reach the server through a TCP proxy.
type node struct {
	t      testing.TB
	member ring.Member
	dir    string
	proxy  *tcpProxy

	ingester *ingester.Ingester
	service  *service.Service
	server   *rpc.Server
	grpc     *grpc.Server
	serving  sync.WaitGroup
}

// start opens the ingester's data directory, which may contain data from an earlier run, and starts
// serving through the proxy.
func (n *node) start() {
	log := slog.New(slog.DiscardHandler)
	bkt := bucket.NewInMemory()
	var cfg ingester.Config
	setDefaults(n.t, &cfg)
	cfg.MinFreeBytes = 1
	opts := ingester.Options{Dir: n.dir, InventoryDir: n.dir + "-inventory"}
	values := tenant.DefaultValues()
	var err error
	n.ingester, err = ingester.New(cfg, opts, bkt, manifest.NewOwner(bkt, time.Now, log, nil),
		tenant.StaticLimits(values),
		time.Now, log, prometheus.NewRegistry())
	require.NoError(n.t, err)
	n.service = n.ingester.Service()
	require.NoError(n.t, n.service.Start(context.Background()))
	n.server = rpc.NewServer(n.ingester, nil, 64<<20, nil, log, nil)
	n.grpc = grpc.NewServer(grpcpool.ServerOptions(insecure.NewCredentials())...)
	n.server.Register(n.grpc)
	l, err := (&net.ListenConfig{}).Listen(n.t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(n.t, err)
	n.serving.Go(func() { _ = n.grpc.Serve(l) })
	n.proxy.setBackend(l.Addr().String())
}

// stop stops the gRPC server and closes the ingester. If abrupt is true, in-flight requests are
// aborted instead of drained.
func (n *node) stop(abrupt bool) {
	if n.service == nil {
		return
	}
	n.proxy.disconnect()
	if abrupt {
		n.grpc.Stop()
	} else {
		n.server.Drain()
		n.grpc.GracefulStop()
	}
	n.serving.Wait()
	n.server.Wait()
	require.NoError(n.t, n.service.Stop())
	n.service = nil
}

// storedSamples returns the timestamps of all samples in the ingester, keyed by the labels of their
// series.
func (n *node) storedSamples() map[string]map[int64]bool {
	q, _, err := n.ingester.ChunkQuerier(context.Background(), tenantID, ingesterapi.PinnedManifest{Cut: math.MinInt64},
		math.MinInt64, math.MaxInt64)
	require.NoError(n.t, err)
	defer q.Close()
	out := map[string]map[int64]bool{}
	set := samples.Of(q, math.MinInt64, math.MaxInt64).Select(context.Background(), false, nil,
		labels.MustNewMatcher(labels.MatchRegexp, "__name__", ".+"))
	for set.Next() {
		at := map[int64]bool{}
		it := set.At().Iterator(nil)
		for it.Next() != chunkenc.ValNone {
			at[it.AtT()] = true
		}
		require.NoError(n.t, it.Err())
		out[set.At().Labels().String()] = at
	}
	require.NoError(n.t, set.Err())
	return out
}

// cluster is a set of ingesters in three zones and a distributor that writes to them.
type cluster struct {
	t     testing.TB
	nodes []*node
	rings atomic.Pointer[ring.Ring]

	reg         *prometheus.Registry
	pool        *grpcpool.Pool
	client      *rpc.Client
	replicator  *replication.Replicator
	distributor http.Handler
	results     *ruleresults.Writer
}

func newCluster(t testing.TB, change func(*replication.Config)) *cluster {
	c := &cluster{t: t, reg: prometheus.NewRegistry()}
	log := slog.New(slog.DiscardHandler)
	for _, zone := range []string{"a", "b", "c"} {
		c.add(zone, 0)
	}
	c.updateRing()
	var err error
	c.pool, err = grpcpool.New(grpcpool.Config{SilenceTimeout: time.Second}, nil, log, nil)
	require.NoError(t, err)
	cfg := replication.DefaultConfig()
	if change != nil {
		change(&cfg)
	}
	c.client = rpc.NewClient(c.pool)
	limits := tenant.StaticLimits(tenant.DefaultValues())
	c.replicator = replication.New(cfg, c, c, locallimits.ForShards(limits, c), time.Now, c.reg)
	var dcfg distributor.Config
	setDefaults(t, &dcfg)
	memory := inflight.New(inflight.Config{MaxBytes: 1 << 30, MaxRequests: 2}, tenant.ClientKey,
		slog.New(slog.DiscardHandler), nil)
	d, err := distributor.New(dcfg, distributor.Options{}, c.replicator, limits, memory, log, c.reg)
	require.NoError(t, err)
	c.distributor, c.results = tenanttest.Middleware("", d.Handler()), ruleresults.New(d)
	t.Cleanup(c.close)
	return c
}

func (c *cluster) close() {
	for _, n := range c.nodes {
		n.proxy.hang(false)
	}
	require.NoError(c.t, c.replicator.Close())
	require.NoError(c.t, c.client.Close())
	require.NoError(c.t, c.pool.Close())
	for _, n := range c.nodes {
		n.stop(false)
		n.proxy.close()
	}
}

// Ring and Peer implement the interfaces that the Replicator depends on.
func (c *cluster) Ring() *ring.Ring                    { return c.rings.Load() }
func (c *cluster) Peer(m ring.Member) replication.Peer { return c.client.Peer(m.Address, "") }

func (c *cluster) add(zone string, ordinal int) *node {
	id := fmt.Sprintf("ingester-%s-%d", zone, ordinal)
	n := &node{t: c.t, dir: filepath.Join(c.t.TempDir(), id), proxy: newTCPProxy(c.t)}
	n.member = ring.Member{
		ID: id, Roles: []ring.Role{ring.RoleIngester}, Zone: zone, Ordinal: ordinal, StorageID: id,
		Address: n.proxy.address(), State: ring.Active, Epoch: 1,
	}
	n.start()
	c.nodes = append(c.nodes, n)
	return n
}

// updateRing rebuilds the ring from the current nodes and their states.
func (c *cluster) updateRing() {
	var entries []ring.Entry
	for _, n := range c.nodes {
		entries = append(entries, ring.MemberEntry(n.member))
	}
	c.rings.Store(ringtest.New(ring.Config{ReplicationFactor: 3, HeartbeatTimeout: time.Hour}, entries, time.Now()))
}

func (c *cluster) write(w *prompb.WriteRequest) *httptest.ResponseRecorder {
	body, err := w.Marshal()
	require.NoError(c.t, err)
	req := httptest.NewRequest(http.MethodPost, "/api/v1/push", bytes.NewReader(snappy.Encode(nil, body)))
	req.Header.Set("X-Scope-OrgID", tenantID)
	resp := httptest.NewRecorder()
	c.distributor.ServeHTTP(resp, req)
	return resp
}

// metricSum returns the sum of all series of a gauge or counter.
func (c *cluster) metricSum(name string) (sum float64) {
	families, err := c.reg.Gather()
	require.NoError(c.t, err)
	for _, f := range families {
		if f.GetName() == name {
			for _, m := range f.GetMetric() {
				sum += m.GetGauge().GetValue() + m.GetCounter().GetValue()
			}
		}
	}
	return sum
}

// tcpProxy is a TCP proxy that simulates network faults. It can drop all connections, or it can
// hang and stop forwarding data.
type tcpProxy struct {
	listener net.Listener
	working  sync.WaitGroup

	mu    sync.Mutex
	to    string // Backend address, or "" while disconnected.
	conns map[net.Conn]bool
	hung  chan struct{} // Non-nil while the proxy hangs. Closed when it resumes.
}

func newTCPProxy(t testing.TB) *tcpProxy {
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	c := &tcpProxy{listener: l, conns: map[net.Conn]bool{}}
	c.working.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			c.working.Go(func() { c.forward(conn) })
		}
	})
	return c
}

func (c *tcpProxy) address() string { return c.listener.Addr().String() }

func (c *tcpProxy) setBackend(to string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.to = to
}

// disconnect closes all connections. New connections are closed immediately until setBackend is
// called.
func (c *tcpProxy) disconnect() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.to = ""
	for conn := range c.conns {
		conn.Close()
	}
}

func (c *tcpProxy) hang(on bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case on && c.hung == nil:
		c.hung = make(chan struct{})
	case !on && c.hung != nil:
		close(c.hung)
		c.hung = nil
	}
}

func (c *tcpProxy) close() {
	c.hang(false)
	c.disconnect()
	c.listener.Close()
	c.working.Wait()
}

// track registers conn so that disconnect closes it. It returns the backend address, or "" if the
// proxy is disconnected.
func (c *tcpProxy) track(conn net.Conn) (to string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.to != "" {
		c.conns[conn] = true
	}
	return c.to
}

func (c *tcpProxy) forward(in net.Conn) {
	defer in.Close()
	to := c.track(in)
	if to == "" {
		return
	}
	out, err := (&net.Dialer{}).DialContext(context.Background(), "tcp", to)
	if err != nil {
		return
	}
	defer out.Close()
	c.track(out)
	var both sync.WaitGroup
	pass := func(to, from net.Conn) {
		_, _ = io.Copy(proxyWriter{c, to}, from)
		to.Close()
		from.Close()
	}
	both.Go(func() { pass(out, in) })
	both.Go(func() { pass(in, out) })
	both.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.conns, in)
	delete(c.conns, out)
}

// proxyWriter writes to a connection, and blocks while the proxy hangs.
type proxyWriter struct {
	proxy *tcpProxy
	to    net.Conn
}

func (w proxyWriter) Write(b []byte) (int, error) {
	w.proxy.mu.Lock()
	hung := w.proxy.hung
	w.proxy.mu.Unlock()
	if hung != nil {
		<-hung
	}
	return w.to.Write(b)
}
