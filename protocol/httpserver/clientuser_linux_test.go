package httpserver

import (
	"context"
	"net"
	"net/http"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestClientUser(t *testing.T) {
	for _, address := range []string{"127.0.0.1:0", "127.0.0.2:0", "[::1]:0"} {
		t.Run(address, func(t *testing.T) {
			listener, err := net.Listen("tcp", address)
			if err != nil {
				t.Skip("the machine lacks this address:", err)
			}
			defer listener.Close()
			conn, err := net.Dial("tcp", listener.Addr().String())
			require.NoError(t, err)
			r := (&http.Request{RemoteAddr: conn.LocalAddr().String()}).WithContext(
				context.WithValue(t.Context(), http.LocalAddrContextKey, listener.Addr()))

			uid, err := ClientUser(r)
			require.NoError(t, err)
			require.Equal(t, os.Geteuid(), uid)

			require.NoError(t, conn.Close())
			_, err = ClientUser(r)
			require.Error(t, err, "a closed socket must not count as root's")
		})
	}
}
