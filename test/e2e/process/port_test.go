package process

import (
	"fmt"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// Only the kernel records reservations, so a second search behaves like a search in another process.
func TestReservedPortIsNotReturnedAgain(t *testing.T) {
	first, err := FreePort()
	require.NoError(t, err)
	second, err := reservePortFrom(first - firstPort)
	require.NoError(t, err)
	require.NotEqual(t, first, second)

	l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", first))
	require.NoError(t, err)
	require.NoError(t, l.Close())
}

func TestPortWithListenerIsNotFree(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	require.ErrorIs(t, reservePort(l.Addr().(*net.TCPAddr).Port), unix.EADDRINUSE)
}
