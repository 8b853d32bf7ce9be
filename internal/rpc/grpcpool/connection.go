package grpcpool

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"

	"github.com/duramendb/duramen/internal/rpc/rpcframe"
	"github.com/duramendb/duramen/internal/rpc/streamreuse"
)

const (
	// connectTimeout limits a connection attempt and is far above a normal handshake time. A call
	// waits this long if the peer's machine is gone.
	connectTimeout = 3 * time.Second
	// reconnectAfter is the maximum reconnect backoff. It bounds how long a recovered peer is still
	// considered failing.
	reconnectAfter = time.Second
	// keepaliveTime and keepaliveTimeout detect a dead peer while a stream is open but no response
	// is pending.
	keepaliveTime    = 10 * time.Second
	keepaliveTimeout = 5 * time.Second
	// maxFrame is the largest message that a client accepts. It is far above the size of any real
	// frame.
	maxFrame = 64 << 20
	// StreamWindow is the flow control window of a stream. It is fixed, because gRPC sends frequent
	// pings to size a dynamic window. It allows 250 MB/s at a round-trip time of 1 ms.
	StreamWindow = 256 << 10
	connWindow   = 4 << 20
	// ioBuffer is the size of the read and write buffers, and so the most that one system call
	// transfers.
	ioBuffer = 64 << 10
	// These constants divide grpc_client.silence_timeout, the time after which a peer that sends no
	// data counts as unreachable. Each connection is checked checksPerTimeout times within that
	// timeout. A peer is sent a probe request after 1/probesPerTimeout of the timeout without data.
	checksPerTimeout = 8
	probesPerTimeout = 3
	// methodProbe is a gRPC method that no server implements. The Unimplemented response shows that
	// the peer is alive.
	methodProbe = "/duramen.Peer/Probe"
)

// connection is the pool's single gRPC connection to one address, together with its health state.
type connection struct {
	pool    *Pool
	address string
	client  *grpc.ClientConn
	cancel  context.CancelFunc
	reuse   streamreuse.Client

	users int // guarded by pool.mu

	pending atomic.Int64 // number of responses expected from the peer
	// Time of the last received byte or the start of waiting, in nanoseconds since pool.began.
	lastReceived   atomic.Int64
	failing        atomic.Bool
	probeRequested atomic.Bool // probe the peer even if no response is pending
	probing        atomic.Bool

	mu        sync.Mutex
	transport net.Conn // the most recent TCP connection
	peerZone  string   // result of Pool.peerZone for transport
	dials     int      // number of TCP connections established
	abandoned int      // value of dials when a TCP connection was last closed for a silence timeout
}

func (c *connection) dialOptions(creds credentials.TransportCredentials) []grpc.DialOption {
	retry := backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: reconnectAfter}
	return []grpc.DialOption{
		grpc.WithTransportCredentials(creds),
		grpc.WithChainStreamInterceptor(c.pool.sendCluster, c.countMessages, c.reuse.Intercept),
		grpc.WithContextDialer(c.dial),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: retry, MinConnectTimeout: connectTimeout}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: keepaliveTime, Timeout: keepaliveTimeout}),
		grpc.WithDefaultCallOptions(grpc.ForceCodecV2(rpcframe.Codec{}), grpc.MaxCallRecvMsgSize(maxFrame)),
		grpc.WithStaticStreamWindowSize(StreamWindow),
		grpc.WithStaticConnWindowSize(connWindow),
		grpc.WithReadBufferSize(ioBuffer),
		grpc.WithWriteBufferSize(ioBuffer),
		grpc.WithDisableServiceConfig(),
		grpc.WithDisableRetry(), // Retries would make gRPC retain sent messages.
		grpc.WithIdleTimeout(0), // Pool.Reset relies on this.
	}
}

// dial opens the TCP connection for gRPC and wraps it to track received bytes.
func (c *connection) dial(ctx context.Context, address string) (net.Conn, error) {
	dial := c.pool.Dial
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	conn, err := dial(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	c.reuse.Reset()
	m, zone := c.pool.metrics, c.pool.peerZone(address)
	m.connects.Inc()
	counted := &countingConn{conn, c, m.sent.WithLabelValues(zone), m.received.WithLabelValues(zone)}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.transport, c.peerZone = counted, zone
	c.dials++
	return c.transport, nil
}

// countingConn is a net.Conn that counts transferred bytes and records when bytes were last
// received.
type countingConn struct {
	net.Conn

	owner          *connection
	sent, received prometheus.Counter
}

func (h *countingConn) Read(p []byte) (int, error) {
	n, err := h.Conn.Read(p)
	if n > 0 {
		h.owner.markReceived()
		h.received.Add(float64(n))
	}
	return n, err
}

func (h *countingConn) Write(p []byte) (int, error) {
	n, err := h.Conn.Write(p)
	h.sent.Add(float64(n))
	return n, err
}

// markReceived records that data was just received from the peer. This restarts the timeout after
// which a peer that sends no data counts as unreachable.
func (c *connection) markReceived() { c.lastReceived.Store(int64(time.Since(c.pool.began))) }

// silentFor returns the time since data was last received from the peer, as recorded by
// markReceived.
func (c *connection) silentFor(now time.Time) time.Duration {
	return now.Sub(c.pool.began) - time.Duration(c.lastReceived.Load())
}

// watch monitors the gRPC connection until it is closed. It records in c.failing whether the peer
// is currently unreachable.
func (c *connection) watch(ctx context.Context) {
	silence := c.pool.cfg.SilenceTimeout
	last := time.Now()
	for ctx.Err() == nil {
		state := c.client.GetState()
		now := time.Now()
		if now.Sub(last) > silence/2 {
			c.markReceived() // This process was paused, so data from the peer may still be unread.
		}
		last = now
		c.applyState(state)
		c.reuse.CloseIdle(now)
		if state == connectivity.Ready {
			c.checkSilence(ctx, now)
		}
		tick, cancel := context.WithTimeout(ctx, silence/checksPerTimeout)
		c.client.WaitForStateChange(tick, state)
		cancel()
	}
	c.setFailing(false, "")
}

// applyState updates c.failing from the gRPC connectivity state. A failed connection remains
// failing until a new TCP connection is ready.
func (c *connection) applyState(state connectivity.State) {
	switch state {
	case connectivity.Ready:
		c.mu.Lock()
		reconnected := c.abandoned < c.dials
		c.mu.Unlock()
		if reconnected {
			c.setFailing(false, "")
		}
	case connectivity.TransientFailure:
		c.setFailing(true, "connection attempt failed")
	case connectivity.Idle:
		if c.failing.Load() {
			c.client.Connect()
		}
	}
}

func (c *connection) setFailing(failing bool, reason string) {
	if c.failing.Swap(failing) == failing {
		return
	}
	if failing {
		c.pool.metrics.failing.Inc()
		c.pool.log.Warn("peer unreachable", "address", c.address, "reason", reason)
	} else {
		c.pool.metrics.failing.Dec()
		c.pool.log.Info("peer reachable again", "address", c.address)
	}
}

// checkSilence detects a peer that has stopped responding. If a response is pending and no data has
// arrived for a while, checkSilence sends a probe request. If no data arrives for
// Config.SilenceTimeout, it closes the TCP connection. Reconnecting is faster than waiting for TCP
// retransmissions on the old connection.
func (c *connection) checkSilence(ctx context.Context, now time.Time) {
	if c.probeRequested.Swap(false) {
		c.probe(ctx)
	}
	if c.pending.Load() == 0 && !c.probing.Load() {
		return
	}
	silence := c.pool.cfg.SilenceTimeout
	switch silent := c.silentFor(now); {
	case silent >= silence:
		c.abandon()
	case silent >= silence/probesPerTimeout:
		c.probe(ctx)
	}
}

// abandon closes the current TCP connection and marks the peer as failing.
func (c *connection) abandon() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.abandoned == c.dials {
		return // The connection is already closed, but gRPC has not noticed yet.
	}
	c.abandoned = c.dials
	c.pool.metrics.silences.Inc()
	c.setFailing(true, "no data received within grpc_client.silence_timeout")
	_ = c.transport.Close() // This fails all streams on the connection.
}

// probe tests whether the peer is alive. It sends a tiny request in the background, to which a live
// peer responds. At most one probe runs at a time.
func (c *connection) probe(ctx context.Context) {
	if c.probing.Swap(true) {
		return
	}
	if c.pending.Load() == 0 {
		c.markReceived() // The silence timeout starts now.
	}
	c.pool.watching.Go(func() {
		defer c.probing.Store(false)
		// The probe must outlast the silence timeout.
		ctx, cancel := context.WithTimeout(ctx, 2*c.pool.cfg.SilenceTimeout)
		defer cancel()
		var request, response rpcframe.Frame
		_ = c.client.Invoke(ctx, methodProbe, &request, &response) // The expected result is an Unimplemented error.
	})
}

// close closes the gRPC connection, which also stops the goroutine that watches its state.
func (c *connection) close() {
	c.cancel()
	_ = c.client.Close() // An error only means that the client is already closed.
}

// maxRequest is the size in bytes of the largest gRPC message that a server accepts. It is well
// above the size of a write request to an ingester, or of a read request that lists 10,000 blocks.
const maxRequest = 16 << 20

// ServerOptions returns the gRPC server options that match the pool's clients. They set the frame
// codec, the message size limit, keepalive, fixed flow control windows and the credentials.
func ServerOptions(creds credentials.TransportCredentials) []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.Creds(creds),
		grpc.ForceServerCodecV2(rpcframe.Codec{}),
		grpc.MaxRecvMsgSize(maxRequest),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: keepaliveTime, Timeout: keepaliveTimeout}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
			MinTime: keepaliveTime / 2, PermitWithoutStream: true,
		}),
		grpc.StaticStreamWindowSize(StreamWindow),
		grpc.StaticConnWindowSize(connWindow),
		grpc.ReadBufferSize(ioBuffer),
		grpc.WriteBufferSize(ioBuffer),
		grpc.WaitForHandlers(true),
	}
}
