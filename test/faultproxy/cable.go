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
	wg       sync.WaitGroup

	mu        sync.Mutex
	changed   sync.Cond // signaled when paused or closed changes
	target    string
	paused    bool
	closed    bool
	conns     map[net.Conn]struct{}
	forwarded int64
}

// StartCable starts a TCP proxy on loopback that forwards to target, a host:port address. The proxy
// stops when the test ends.
func StartCable(t testing.TB, target string) *Cable {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	c := &Cable{listener: l, target: target, conns: map[net.Conn]struct{}{}}
	c.changed.L = &c.mu
	c.wg.Go(c.accept)

	t.Cleanup(func() {
		_ = l.Close()
		c.mu.Lock()
		c.closed = true
		c.resetConns()
		c.changed.Broadcast()
		c.mu.Unlock()
		c.wg.Wait()
	})
	return c
}

// Address returns the host:port address on which the proxy listens.
func (c *Cable) Address() string { return c.listener.Addr().String() }

// BytesForwarded returns the number of bytes forwarded so far, summed over both directions.
func (c *Cable) BytesForwarded() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.forwarded
}

// Pause stops forwarding bytes until Resume is called. Neither side of a connection is notified.
func (c *Cable) Pause() { c.setPaused(true) }

// Resume forwards the bytes that were held back since Pause, and continues normal forwarding.
func (c *Cable) Resume() { c.setPaused(false) }

func (c *Cable) setPaused(paused bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.paused = paused
	c.changed.Broadcast()
}

// Cut resets all open connections. New connections are still accepted.
func (c *Cable) Cut() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.resetConns()
}

// resetConns closes all open connections with a TCP RST. The caller must hold c.mu.
func (c *Cable) resetConns() {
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
		client, err := c.listener.Accept()
		if err != nil {
			return
		}
		c.wg.Go(func() { c.serve(client) })
	}
}

// serve connects a client to the target and forwards bytes until either side closes its connection.
func (c *Cable) serve(client net.Conn) {
	defer func() { _ = client.Close() }()
	if !c.wait(client) {
		return
	}

	c.mu.Lock()
	target := c.target
	c.mu.Unlock()
	server, err := new(net.Dialer).DialContext(context.Background(), "tcp", target) // A loopback dial needs no timeout.
	if err != nil {
		return
	}
	defer func() { _ = server.Close() }()
	if !c.wait(server) {
		return
	}

	var directions sync.WaitGroup
	directions.Go(func() { c.forward(client, server) })
	directions.Go(func() { c.forward(server, client) })
	directions.Wait()

	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.conns, client)
	delete(c.conns, server)
}

// wait registers conn, unless it is nil, and blocks while the proxy is paused. It returns false if
// the proxy has been stopped.
func (c *Cable) wait(conn net.Conn) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if conn != nil && !c.closed {
		c.conns[conn] = struct{}{}
	}
	for c.paused && !c.closed {
		c.changed.Wait()
	}
	return !c.closed
}

// forward copies bytes in one direction until a read or write fails, and then closes both
// connections.
func (c *Cable) forward(to, from net.Conn) {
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
		c.forwarded += int64(n)
		c.mu.Unlock()
	}
}
