package faultproxy

import (
	"context"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// Cable is a TCP proxy that simulates network failures. While it is paused, it behaves like the
// network to a host that lost power: connections stay open and new connections are accepted, but no
// bytes are forwarded. It is safe for concurrent use.
type Cable struct {
	listener net.Listener
	working  sync.WaitGroup

	mu     sync.Mutex
	moved  sync.Cond // signaled when paused or closed changes
	target string
	silent bool
	closed bool
	conns  map[net.Conn]struct{}
	passed int64
}

// StartCable starts a TCP proxy on loopback that forwards to target, a host:port address. The proxy
// stops when the test ends.
func StartCable(t testing.TB, target string) *Cable {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	c := &Cable{listener: l, target: target, conns: map[net.Conn]struct{}{}}
	c.moved.L = &c.mu
	c.working.Go(c.accept)

	t.Cleanup(func() {
		_ = l.Close()
		c.mu.Lock()
		c.closed = true
		c.cut()
		c.moved.Broadcast()
		c.mu.Unlock()
		c.working.Wait()
	})
	return c
}

// Address returns the host:port address on which the proxy listens.
func (c *Cable) Address() string { return c.listener.Addr().String() }

// BytesForwarded returns the number of bytes forwarded so far, summed over both directions.
func (c *Cable) Passed() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.passed
}

// Pause stops forwarding bytes until Resume is called. Neither side of a connection is notified.
func (c *Cable) Silence() { c.setSilent(true) }

// Resume forwards the bytes that were held back since Pause, and continues normal forwarding.
func (c *Cable) Resume() { c.setSilent(false) }

func (c *Cable) setSilent(silent bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.silent = silent
	c.moved.Broadcast()
}

// Cut resets all open connections. New connections are still accepted.
func (c *Cable) Cut() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cut()
}

// resetConns closes all open connections with a TCP RST. The caller must hold c.mu.
func (c *Cable) cut() {
	for conn := range c.conns {
		if tcp, ok := conn.(*net.TCPConn); ok {
			_ = tcp.SetLinger(0)
		}
		_ = conn.Close()
	}
	clear(c.conns)
}

func (c *Cable) accept() {
	for {
		near, err := c.listener.Accept()
		if err != nil {
			return
		}
		c.working.Go(func() { c.join(near) })
	}
}

// serve connects a client to the target and forwards bytes until either side closes its connection.
func (c *Cable) join(near net.Conn) {
	defer func() { _ = near.Close() }()
	if !c.wait(near) {
		return
	}

	c.mu.Lock()
	target := c.target
	c.mu.Unlock()
	far, err := new(net.Dialer).DialContext(context.Background(), "tcp", target) // A loopback dial needs no timeout.
	if err != nil {
		return
	}
	defer func() { _ = far.Close() }()
	if !c.wait(far) {
		return
	}

	var ways sync.WaitGroup
	ways.Go(func() { c.pass(near, far) })
	ways.Go(func() { c.pass(far, near) })
	ways.Wait()

	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.conns, near)
	delete(c.conns, far)
}

// wait registers conn, unless it is nil, and blocks while the proxy is paused. It returns false if
// the proxy has been stopped.
func (c *Cable) wait(conn net.Conn) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if conn != nil && !c.closed {
		c.conns[conn] = struct{}{}
	}
	for c.silent && !c.closed {
		c.moved.Wait()
	}
	return !c.closed
}

// forward copies bytes in one direction until a read or write fails, and then closes both
// connections.
func (c *Cable) pass(to, from net.Conn) {
	defer func() { _ = to.Close() }()
	defer func() { _ = from.Close() }()
	buf := make([]byte, 32<<10)
	for {
		n, err := from.Read(buf)
		if err != nil || !c.wait(nil) {
			return
		}
		if _, err := to.Write(buf[:n]); err != nil {
			return
		}
		c.mu.Lock()
		c.passed += int64(n)
		c.mu.Unlock()
	}
}
