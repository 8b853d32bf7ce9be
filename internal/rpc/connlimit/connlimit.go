// Package connlimit bounds the file descriptors and the memory that unauthenticated peers can hold
// on a listener. A Limiter counts each connection from Track until Conn.Release or Conn.Close. The
// caller must also set a deadline, because a Limiter does not close connections that are merely
// slow.
package connlimit

import (
	"cmp"
	"net"
	"slices"
	"sync"
	"sync/atomic"
)

// Limiter limits the number of tracked connections and the total number of bytes read from them. It
// is safe for concurrent use.
//
// At a limit, the Limiter closes the oldest or the largest connection instead of rejecting the new
// one. A legitimate peer needs only a few round trips, so it usually finishes even during a flood.
// If new connections were rejected, a few idle connections could lock out all peers.
type Limiter struct {
	maxConns int
	maxBytes int
	onEvict  func()

	mu    sync.Mutex
	conns []*Conn // oldest first
	bytes int     // sum of Conn.bytes over conns
}

// New returns a Limiter. It calls onEvict for each connection that it closes because of a limit.
func New(maxConns, maxBytes int, onEvict func()) *Limiter {
	return &Limiter{maxConns: maxConns, maxBytes: maxBytes, onEvict: onEvict}
}

// Conn is a connection that counts against the limits of a Limiter.
type Conn struct {
	net.Conn

	limiter  *Limiter
	released atomic.Bool // written with limiter.mu held
	bytes    int         // guarded by limiter.mu
}

// Track starts to count conn. If that exceeds the connection limit, Track closes the oldest
// connection. The caller must use the result in place of conn.
func (l *Limiter) Track(conn net.Conn) *Conn {
	c := &Conn{Conn: conn, limiter: l}

	var evicted *Conn
	l.mu.Lock()
	l.conns = append(l.conns, c)
	if len(l.conns) > l.maxConns {
		evicted = l.conns[0]
		l.remove(evicted)
	}
	l.mu.Unlock()

	l.evict(evicted)
	return c
}

// Read implements net.Conn. If the bytes exceed the total limit, Read closes the connection that
// has read the most, which may be c.
func (c *Conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if !c.released.Load() {
		c.limiter.evict(c.limiter.charge(c, n))
	}
	return n, err
}

// Release stops counting the connection, which stays open. Call it once the peer is authenticated.
func (c *Conn) Release() {
	c.limiter.mu.Lock()
	defer c.limiter.mu.Unlock()
	c.limiter.remove(c)
}

// Close releases and closes the connection.
func (c *Conn) Close() error {
	c.Release()
	return c.Conn.Close()
}

// charge adds n bytes to c. It returns the connection that the caller must evict, or nil. One
// eviction is enough, because the largest connection has read at least n bytes.
func (l *Limiter) charge(c *Conn, n int) *Conn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.released.Load() {
		return nil
	}
	c.bytes += n
	l.bytes += n
	if l.bytes <= l.maxBytes {
		return nil
	}

	largest := slices.MaxFunc(l.conns, func(a, b *Conn) int { return cmp.Compare(a.bytes, b.bytes) })
	l.remove(largest)
	return largest
}

// remove stops counting c. The caller must hold l.mu.
func (l *Limiter) remove(c *Conn) {
	if c.released.Swap(true) {
		return
	}
	l.bytes -= c.bytes
	l.conns = slices.DeleteFunc(l.conns, func(other *Conn) bool { return other == c })
}

// evict closes c, unless it is nil. The caller must not hold l.mu.
func (l *Limiter) evict(c *Conn) {
	if c != nil {
		l.onEvict()
		_ = c.Conn.Close() // The owner of the connection gets an error from its next read.
	}
}
