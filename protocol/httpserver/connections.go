package httpserver

import (
	"container/list"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/time/rate"
)

const (
	// If a connection has sent more than largeHeaderBytes without completing a request, these bytes
	// count against maxUnfinishedBytes. Without this limit, each connection could hold maxHeaderBytes
	// before its client is known. Both values are low, because short header lines take more than ten
	// times their size after parsing. The lines cannot be counted here, because TLS hides them.
	largeHeaderBytes   = 1 << 10
	maxUnfinishedBytes = 4 * maxHeaderBytes
	// yieldHeaderBytes is the size of the read buffer of net/http, which holds the headers of an
	// ordinary request. See markLarge.
	yieldHeaderBytes = 4 << 10
	// evictionLogInterval is the minimum time between log lines about evicted or slow connections.
	evictionLogInterval = time.Minute
)

// connectionSet limits the number of open connections. At the limit, it closes the connection that
// has been idle for the longest time. A connection is idle while no handler runs for an authorized
// request. That includes the TLS handshake, the reading of headers, and requests that need no token.
//
// Rejecting new connections instead would let one client exclude all others with idle connections.
// A limit per IP address would not work behind a proxy. Package inflight limits the connections
// that one client can keep busy.
type connectionSet struct {
	limit    func() int
	log      *slog.Logger
	evicted  prometheus.Counter
	logLimit rate.Sometimes

	timeouts        prometheus.Counter
	timeoutLogLimit rate.Sometimes

	mu      sync.Mutex
	open    int
	idle    list.List // of *connection, longest idle first
	large   list.List // of the idle connections that have sent largeHeaderBytes, oldest first
	charged int64     // sum of connection.charged
}

// connection is a member of a connectionSet.
type connection struct {
	*net.TCPConn

	set *connectionSet
	// handlers counts the running handlers of authorized requests. It changes only with set.mu held.
	handlers atomic.Int32
	// idleBytes is the number of bytes received since the connection became idle.
	idleBytes atomic.Int64
	// hasStreams is true while an HTTP/2 connection has open streams. It is then charged a fixed amount
	// instead of idleBytes, because HTTP/2 reads a body before the handler has authorized its request.
	hasStreams atomic.Bool
	// deadlinesToRequest counts down the calls of SetReadDeadline until the server parses the next request.
	deadlinesToRequest atomic.Int64

	// These fields are guarded by set.mu. An element is nil if the connection is not in that list.
	idle, large   *list.Element
	charged       int64 // bytes that count against maxUnfinishedBytes
	closed        bool
	authorized    bool // true if the connection has had an authorized request
	chargePending bool // true if a timer will call chargeStreams
}

func newConnectionSet(limit func() int, log *slog.Logger, reg prometheus.Registerer) *connectionSet {
	evicted := promauto.With(reg).NewCounter(prometheus.CounterOpts{
		Name: "duramen_http_evicted_connections_total",
		Help: "Total number of connections without a running request that were closed to make room for others. An " +
			"increase means that server.max_connections is reached, or that many clients send large headers slowly.",
	})
	timeouts := promauto.With(reg).NewCounter(prometheus.CounterOpts{
		Name: "duramen_http_write_timeouts_total",
		Help: "Total number of writes to a connection that timed out because the client read a response too slowly.",
	})
	return &connectionSet{
		limit: limit, log: log, evicted: evicted, logLimit: rate.Sometimes{Interval: evictionLogInterval},
		timeouts: timeouts, timeoutLogLimit: rate.Sometimes{Interval: evictionLogInterval},
	}
}

// limitedListener adds the connections that it accepts to a connectionSet.
type limitedListener struct {
	net.Listener

	set *connectionSet
}

// Accept implements net.Listener.
func (l limitedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if tcp, ok := conn.(*net.TCPConn); ok {
		return l.set.add(tcp), nil
	}
	return conn, err
}

// add adds a new connection. If all other connections are busy, the returned connection is closed.
func (s *connectionSet) add(tcp *net.TCPConn) *connection {
	c := &connection{TCPConn: tcp, set: s}
	limit := s.limit()
	s.mu.Lock()
	s.open++
	c.idle = s.idle.PushBack(c)
	excess := min(s.open-limit, max(s.idle.Len()-1, 1)) // The limit can have fallen.
	s.mu.Unlock()

	for range excess {
		s.evictOldest(&s.idle)
	}
	return c
}

// evictOldest closes the first connection of one of the set's lists.
func (s *connectionSet) evictOldest(from *list.List) {
	s.mu.Lock()
	if from.Len() == 0 {
		s.mu.Unlock()
		return
	}
	c := from.Front().Value.(*connection) //nolint:forcetypeassert // The lists hold only connections.
	c.remove()
	s.mu.Unlock()

	_ = c.TCPConn.Close() // The server may have closed the connection at the same time.
	s.evicted.Inc()
	s.logLimit.Do(func() {
		s.log.Warn("idle connection evicted by a connection limit", "address", c.RemoteAddr().String(),
			"unfinished_header_bytes", c.idleBytes.Load(), "max_connections", s.limit())
	})
}

// Read implements net.Conn.
func (c *connection) Read(p []byte) (int, error) {
	n, err := c.TCPConn.Read(p)
	if c.handlers.Load() == 0 && !c.hasStreams.Load() && c.idleBytes.Add(int64(n)) > largeHeaderBytes {
		c.markLarge()
	}
	return n, err
}

// SetReadDeadline implements net.Conn. After a response, net/http sets one deadline to wait for the next request,
// and another to parse it. If it has read nothing in between, the request was pipelined. Read has then not
// counted its headers, which can fill the read buffer.
func (c *connection) SetReadDeadline(t time.Time) error {
	if c.deadlinesToRequest.Add(-1) == 0 && c.idleBytes.CompareAndSwap(0, yieldHeaderBytes) {
		c.markLarge()
	}
	return c.TCPConn.SetReadDeadline(t)
}

// Write implements net.Conn. After a write timeout, Close resets the connection. An HTTP/1.0 client
// or proxy would take an orderly close for the end of a complete response.
func (c *connection) Write(p []byte) (int, error) {
	n, err := c.TCPConn.Write(p)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		_ = c.SetLinger(0) // This fails only if the connection is closed.
		c.set.timeouts.Inc()
		c.set.timeoutLogLimit.Do(func() {
			c.set.log.Warn("response aborted because the client read too slowly", "address", c.RemoteAddr().String())
		})
	}
	return n, err
}

// markLarge charges the bytes that an idle connection has sent.
func (c *connection) markLarge() {
	s := c.set
	s.mu.Lock()
	if c.idle != nil && !c.hasStreams.Load() {
		if c.large == nil {
			c.large = s.large.PushBack(c)
		}
		received := c.idleBytes.Load()
		s.charged += received - c.charged
		c.charged = received
	}
	yield := c.charged > yieldHeaderBytes && s.charged > maxUnfinishedBytes/2
	s.mu.Unlock()

	s.evictLarge()
	if yield {
		// An evicted connection retains its headers until its goroutine runs again. Without yielding,
		// each other connection could first parse headers for a whole time slice.
		runtime.Gosched()
	}
}

// evictLarge evicts the oldest large connections until the total is within maxUnfinishedBytes.
func (s *connectionSet) evictLarge() {
	for s.exceedsUnfinishedBytes() {
		s.evictOldest(&s.large)
	}
}

func (s *connectionSet) exceedsUnfinishedBytes() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.charged > maxUnfinishedBytes
}

// Close implements net.Conn.
func (c *connection) Close() error {
	c.set.mu.Lock()
	c.remove()
	c.set.mu.Unlock()
	return c.TCPConn.Close()
}

// beginHandler protects the connection from eviction until the matching call of endHandler.
func (c *connection) beginHandler() {
	c.set.mu.Lock()
	defer c.set.mu.Unlock()
	c.handlers.Add(1)
	c.unlist()
}

// endHandler charges the headers of the request to the connection again. The server retains them until it has
// read the rest of the body and sent the response, and the client can delay both.
func (c *connection) endHandler() {
	received := c.idleBytes.Load()
	c.restartIdle(1)
	if received > largeHeaderBytes && !c.hasStreams.Load() {
		c.idleBytes.Add(received)
		c.markLarge()
	}
}

// restartIdle records that the given number of handlers have ended. It then makes the connection the
// last candidate for eviction, unless another handler protects it.
func (c *connection) restartIdle(ended int32) {
	c.set.mu.Lock()
	c.authorized = c.authorized || ended > 0
	idle := c.handlers.Add(-ended) == 0 && !c.closed
	if idle {
		c.unlist()
		c.idleBytes.Store(0)
		c.idle = c.set.idle.PushBack(c)
	}
	unprotected := idle && c.hasStreams.Load()
	if unprotected && c.authorized && !c.chargePending {
		c.chargePending = true
		time.AfterFunc(openStreamsGrace, c.chargeStreams)
	}
	chargeNow := unprotected && !c.authorized
	c.set.mu.Unlock()

	if chargeNow {
		c.chargeStreams()
	}
}

// chargeStreams charges an HTTP/2 connection if it has open streams and no authorized request.
func (c *connection) chargeStreams() {
	c.set.mu.Lock()
	c.chargePending = false
	if c.idle != nil && c.large == nil && c.hasStreams.Load() {
		c.large, c.charged = c.set.large.PushBack(c), openStreamsCharge
		c.set.charged += c.charged
	}
	c.set.mu.Unlock()
	c.set.evictLarge()
}

// remove removes the connection from its set. The caller must hold set.mu.
func (c *connection) remove() {
	if !c.closed {
		c.closed = true
		c.set.open--
		c.unlist()
	}
}

// unlist removes the connection from the candidates for eviction. The caller must hold set.mu.
func (c *connection) unlist() {
	if c.idle != nil {
		c.set.idle.Remove(c.idle)
	}
	if c.large != nil {
		c.set.large.Remove(c.large)
	}
	c.set.charged -= c.charged
	c.idle, c.large, c.charged = nil, nil, 0
}

// connectionKey is the context key of a request's *connection.
type connectionKey struct{}

// withConnection implements http.Server.ConnContext.
func withConnection(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, connectionKey{}, withoutTLS(conn))
}

// trackState implements http.Server.ConnState. The headers of an unauthorized request count as
// unfinished until its response is sent, because the server retains them until then.
func trackState(conn net.Conn, state http.ConnState) {
	if c, ok := withoutTLS(conn).(*connection); ok && state == http.StateIdle {
		c.restartIdle(0)
		c.deadlinesToRequest.Store(2)
	}
}

func withoutTLS(conn net.Conn) net.Conn {
	if encrypted, ok := conn.(*tls.Conn); ok {
		return encrypted.NetConn()
	}
	return conn
}
