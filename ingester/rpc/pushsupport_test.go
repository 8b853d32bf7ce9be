package rpc

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"

	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/settings/tlsfiles"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/samples"
)

// pushGate wraps a Pusher so that a test can block pushes or make them fail.
type pushGate struct {
	Pusher

	waiting func() int // returns the number of queued sections

	mu     sync.Mutex
	shut   chan struct{} // pushes block until it is closed; nil if the gate is open
	fail   func(tenantID string, b *ingesterapi.Batch) error
	pushes int
	inside int
	series []int // number of series in each push
}

// Push implements Pusher.
func (g *pushGate) Push(ctx context.Context, tenantID string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
	g.mu.Lock()
	g.pushes++
	g.inside++
	g.series = append(g.series, len(b.Series))
	shut, fail := g.shut, g.fail
	g.mu.Unlock()
	defer func() {
		g.mu.Lock()
		g.inside--
		g.mu.Unlock()
	}()
	if shut != nil {
		<-shut
	}
	if fail != nil {
		if err := fail(tenantID, b); err != nil {
			r.Reset()
			return err
		}
	}
	return g.Pusher.Push(ctx, tenantID, b, r)
}

// close blocks pushes until the returned function is called.
func (g *pushGate) close() (open func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	shut := make(chan struct{})
	g.shut = shut
	return sync.OnceFunc(func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.shut = nil
		close(shut)
	})
}

// waitingIn returns a function that counts the sections queued in a batcher.
func waitingIn(q *batcher) func() int {
	return func() (n int) {
		q.mu.Lock()
		defer q.mu.Unlock()
		for _, waiting := range q.waiting {
			n += len(waiting)
		}
		return n
	}
}

func (g *pushGate) failing(fail func(tenantID string, b *ingesterapi.Batch) error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.fail = fail
}

func (g *pushGate) counts() (pushes, inside int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.pushes, g.inside
}

// pushFixture is a running push server with a pushGate in front of its Pusher.
type pushFixture struct {
	gate    *pushGate
	server  *Server
	grpc    *grpc.Server
	address string
	serving sync.WaitGroup
}

func servePushes(t testing.TB, pusher Pusher, buffer int64, address string) *pushFixture {
	t.Helper()
	return serveAs(t, nil, pusher, buffer, address, nil)
}

func serveAs(
	t testing.TB, self Self, pusher Pusher, buffer int64, address string, traces *tracing.Provider,
) *pushFixture {
	t.Helper()
	return serveWithKeys(t, self, pusher, buffer, address, traces, nil)
}

func serveWithKeys(
	t testing.TB, self Self, pusher Pusher, buffer int64, address string, traces *tracing.Provider, keys [][]byte,
) *pushFixture {
	t.Helper()
	creds, err := grpcpool.ServerCredentials(tlsfiles.ServerConfig{}, keys, nil)
	require.NoError(t, err)
	p := &pushFixture{gate: &pushGate{Pusher: pusher}}
	p.server = NewServer(p.gate, self, 64<<20, traces, slog.New(slog.DiscardHandler), nil)
	if buffer > 0 {
		p.server.buffer, p.server.bufferLimit = semaphore.NewWeighted(buffer), buffer
	}
	p.gate.waiting = waitingIn(p.server.batcher)
	p.grpc = grpc.NewServer(grpcpool.ServerOptions(creds)...)
	p.server.Register(p.grpc)
	l, err := net.Listen("tcp", address)
	require.NoError(t, err)
	p.address = l.Addr().String()
	p.serving.Go(func() { _ = p.grpc.Serve(l) })
	t.Cleanup(p.stop)
	return p
}

// stop stops the server abruptly and breaks its connections.
func (p *pushFixture) stop() {
	p.grpc.Stop()
	p.serving.Wait()
	p.server.Wait()
}

func pushClient(t testing.TB) *Client {
	t.Helper()
	return pushClientWithTimeout(t, 20*time.Second) // On a busy machine, a peer can be unresponsive for a long time.
}

func pushClientWithTimeout(t testing.TB, silence time.Duration) *Client {
	t.Helper()
	conns, err := grpcpool.New(grpcpool.Config{SilenceTimeout: silence}, nil, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	c := NewClient(conns)
	t.Cleanup(func() {
		require.NoError(t, c.Close())
		require.NoError(t, conns.Close())
	})
	return c
}

// unsent returns the numbers of the peer's sections that are waiting to be sent and that have no
// response yet.
func unsent(p *Peer) (waiting, pending int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.stream == nil {
		return 0, 0
	}
	for _, s := range p.stream.pending {
		if s.frame != nil {
			waiting++
		}
	}
	return waiting, len(p.stream.pending)
}

// sender is the interface that Peer and Local share.
type sender interface {
	Send(ctx context.Context, tenantID string, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error))
}

// sendResult records the arguments and the number of calls of a Send callback.
type sendResult struct {
	mu        sync.Mutex
	result    ingesterapi.PushResult
	err       error
	calls     int
	completed chan struct{}
}

func (v *sendResult) done(r *ingesterapi.PushResult, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.calls++
	v.err = err
	if r != nil {
		v.result = *r
		v.result.Refs = append([]uint64(nil), r.Refs...)
		v.result.Stale = append([]int(nil), r.Stale...)
		v.result.Rejected = append([]ingesterapi.Rejection(nil), r.Rejected...)
	}
	if v.calls == 1 {
		close(v.completed)
	}
}

func (v *sendResult) wait(t testing.TB) (*ingesterapi.PushResult, error) {
	t.Helper()
	select {
	case <-v.completed:
	case <-time.After(20 * time.Second):
		t.Fatal("timed out waiting for the push result")
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	require.Equal(t, 1, v.calls)
	return &v.result, v.err
}

func (v *sendResult) isDone() bool {
	select {
	case <-v.completed:
		return true
	default:
		return false
	}
}

// sendBatch sends a batch and returns the sendResult that receives its outcome.
func sendBatch(ctx context.Context, s sender, tenantID string, b *ingesterapi.Batch) *sendResult {
	v := &sendResult{completed: make(chan struct{})}
	s.Send(ctx, tenantID, b, v.done)
	return v
}

// labeledBatch returns a batch of n series of a metric, sent with labels and with one float each.
func labeledBatch(metric string, n int, at int64) *ingesterapi.Batch {
	b := &batch{}
	for i := range n {
		b.floats(labels.FromStrings(labels.MetricName, metric, "i", fmt.Sprint(i)), float64(at+int64(i)), at)
	}
	return &b.Batch
}

// refBatch returns a batch with one float for each series reference in r.
func refBatch(r *ingesterapi.PushResult, at int64) *ingesterapi.Batch {
	b := &batch{}
	b.TSDBEpoch = r.TSDBEpoch
	for i, ref := range r.Refs {
		b.Floats = append(b.Floats, ingesterapi.Float{T: at, V: float64(at + int64(i))})
		b.end(ingesterapi.Series{Ref: ref})
	}
	return &b.Batch
}

// contents returns all samples of a tenant as text, keyed by series.
func contents(t testing.TB, i *ingester.Ingester, tenantID string) map[string][]string {
	t.Helper()
	q, _, err := i.ChunkQuerier(t.Context(), tenantID, everything, math.MinInt64, math.MaxInt64)
	require.NoError(t, err)
	defer func() { require.NoError(t, q.Close()) }()
	out := map[string][]string{}
	set := samples.Of(q, math.MinInt64, math.MaxInt64).Select(t.Context(), true, nil, anyName())
	for set.Next() {
		s := set.At()
		var list []string
		it := s.Iterator(nil)
		for kind := it.Next(); kind != chunkenc.ValNone; kind = it.Next() {
			switch kind {
			case chunkenc.ValHistogram:
				ts, h := it.AtHistogram(nil)
				list = append(list, fmt.Sprint(ts, h, h.CustomValues, h.CounterResetHint))
			case chunkenc.ValFloatHistogram:
				ts, h := it.AtFloatHistogram(nil)
				list = append(list, fmt.Sprint(ts, h, h.CustomValues, h.CounterResetHint))
			default:
				ts, v := it.At()
				list = append(list, fmt.Sprint(ts, math.Float64bits(v)))
			}
		}
		require.NoError(t, it.Err())
		out[s.Labels().String()] = list
	}
	require.NoError(t, set.Err())
	return out
}

func ingesterOf(t testing.TB, gate *pushGate) *ingester.Ingester {
	t.Helper()
	i, ok := gate.Pusher.(*ingester.Ingester)
	require.True(t, ok)
	return i
}
