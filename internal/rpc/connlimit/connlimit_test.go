package connlimit

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"
)

// endlessConn is a connection that fills every read buffer.
type endlessConn struct {
	net.Conn

	closed bool
}

func (*endlessConn) Read(p []byte) (int, error) { return len(p), nil }

func (c *endlessConn) Close() error {
	c.closed = true
	return nil
}

func closed(conns ...*Conn) (states []bool) {
	for _, c := range conns {
		states = append(states, c.Conn.(*endlessConn).closed)
	}
	return states
}

func read(t *testing.T, c *Conn, n int) {
	t.Helper()
	_, err := c.Read(make([]byte, n))
	require.NoError(t, err)
}

func TestConnectionLimitClosesOldestConnection(t *testing.T) {
	evictions := 0
	l := New(2, 100, func() { evictions++ })
	authenticated := l.Track(&endlessConn{})
	authenticated.Release()
	a, b := l.Track(&endlessConn{}), l.Track(&endlessConn{})
	require.Zero(t, evictions)

	c := l.Track(&endlessConn{})
	require.Equal(t, []bool{false, true, false, false}, closed(authenticated, a, b, c))

	require.NoError(t, c.Close())
	d := l.Track(&endlessConn{})
	require.Equal(t, []bool{false, false}, closed(b, d), "a closed connection does not count")
	require.Equal(t, 1, evictions)
}

func TestByteLimitClosesLargestConnection(t *testing.T) {
	l := New(10, 100, func() {})
	authenticated, small, large := l.Track(&endlessConn{}), l.Track(&endlessConn{}), l.Track(&endlessConn{})
	read(t, authenticated, 90)
	authenticated.Release()
	read(t, authenticated, 1000)
	read(t, small, 10)
	read(t, large, 90)
	require.Equal(t, []bool{false, false, false}, closed(authenticated, small, large))

	read(t, small, 1)
	require.Equal(t, []bool{false, false, true}, closed(authenticated, small, large))

	require.NoError(t, large.Close())
	require.NoError(t, small.Close())
	require.Zero(t, l.bytes)
	require.Empty(t, l.conns)
}
