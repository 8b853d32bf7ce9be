package simnet

import (
	"bytes"
	"io"
	"net"
	"os"
	"time"
)

// conn is one end of a stream. Writes never block. Only one goroutine may read at a time.
type conn struct {
	owner *Interface
	port  string // of the server
	peer  *conn
	wake  chan struct{}

	received bytes.Buffer
	closed   bool
	deadline time.Time
}

// newConn returns a conn without a peer. The caller must hold the mutex of the network.
func (i *Interface) newConn(port string) *conn {
	c := &conn{owner: i, port: port, wake: make(chan struct{}, 1)}
	i.conns[c] = struct{}{}
	return c
}

func (c *conn) Read(p []byte) (n int, err error) {
	for network := c.owner.network; ; {
		network.mu.Lock()
		moved, deadline := network.moved, c.deadline
		switch {
		case c.closed:
			err = net.ErrClosed
		case !deadline.IsZero() && !time.Now().Before(deadline):
			err = os.ErrDeadlineExceeded
		case !network.connects(c.owner.ip, c.peer.owner.ip, c.port):
		case c.received.Len() > 0:
			n, err = c.received.Read(p)
		case c.peer.closed:
			err = io.EOF
		}
		network.mu.Unlock()
		if n > 0 || err != nil || len(p) == 0 {
			return n, err
		}

		var expired <-chan time.Time
		if !deadline.IsZero() {
			expired = time.After(time.Until(deadline))
		}
		select {
		case <-c.wake:
		case <-moved:
		case <-expired:
		}
	}
}

func (c *conn) Write(p []byte) (int, error) {
	c.owner.network.mu.Lock()
	defer c.owner.network.mu.Unlock()
	if c.closed {
		return 0, net.ErrClosed
	}
	c.peer.signal()
	return c.peer.received.Write(p)
}

func (c *conn) Close() error {
	c.owner.network.mu.Lock()
	defer c.owner.network.mu.Unlock()
	c.close()
	return nil
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.owner.network.mu.Lock()
	defer c.owner.network.mu.Unlock()
	c.deadline = t
	c.signal()
	return nil
}

func (c *conn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *conn) SetWriteDeadline(time.Time) error { return nil }
func (c *conn) LocalAddr() net.Addr              { return c.owner.address(c.port) }
func (c *conn) RemoteAddr() net.Addr             { return c.peer.owner.address(c.port) }

func (c *conn) close() {
	c.closed = true
	delete(c.owner.conns, c)
	c.signal()
	c.peer.signal()
}

func (c *conn) signal() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}
