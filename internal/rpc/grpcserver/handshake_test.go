package grpcserver

import (
	"context"
	"io"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/rpc/grpcpool"
)

func TestIdleConnectionsAreClosedAndDoNotLockOutMembers(t *testing.T) {
	log, keys := slog.New(slog.DiscardHandler), [][]byte{[]byte("0123456789abcdef")}
	s, err := New(Config{ListenAddress: "127.0.0.1:0", ClusterKeys: keys, ShutdownTimeout: time.Minute}, log, nil)
	require.NoError(t, err)
	grpcpool.RegisterExchange(s.GRPC(), "test", "Echo", func(_ context.Context, request []byte) ([]byte, error) {
		return request, nil
	})
	service := s.Service()
	require.NoError(t, service.Start(t.Context()))
	defer func() { require.NoError(t, service.Stop()) }()

	const excess = 10
	began := time.Now()
	lifetimes := make(chan time.Duration, maxHandshakes+excess)
	for range cap(lifetimes) {
		conn, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", s.Address())
		require.NoError(t, err)
		require.NoError(t, conn.SetDeadline(began.Add(time.Minute)))
		go func() {
			_, _ = io.Copy(io.Discard, conn)
			_ = conn.Close()
			lifetimes <- time.Since(began)
		}()
	}
	for range excess {
		require.Less(t, <-lifetimes, handshakeTimeout, "connections above the limit must be closed immediately")
	}

	pool, err := grpcpool.New(grpcpool.Config{SilenceTimeout: time.Minute}, keys, log, nil)
	require.NoError(t, err)
	defer pool.Close()
	response, err := pool.Exchange(t.Context(), s.Address(), "/test/Echo", []byte("hello"))
	require.NoError(t, err)
	require.Equal(t, "hello", string(response))

	for range maxHandshakes {
		require.Less(t, <-lifetimes, time.Minute, "the server must close an idle connection")
	}
}
