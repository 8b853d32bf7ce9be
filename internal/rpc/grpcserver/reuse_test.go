package grpcserver

import (
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/rpc/rpcframe"
	"github.com/duramendb/duramen/internal/rpc/streamreuse"
)

// startReusable starts a server whose method echoes its request, or panics if the request is "panic".
func startReusable(t *testing.T, address, cluster string) (_ *Server, stop func()) {
	t.Helper()
	s, err := New(Config{
		ListenAddress: address, ShutdownTimeout: time.Hour,
		Interceptors: []grpc.StreamServerInterceptor{grpcpool.RejectOtherClusters(func() string { return cluster })},
	}, slog.New(slog.DiscardHandler), prometheus.NewRegistry())
	require.NoError(t, err)
	echo := func(_ any, stream grpc.ServerStream) error {
		var request rpcframe.Frame
		if err := stream.RecvMsg(&request); err != nil {
			return err
		}
		if string(request) == "panic" {
			panic("requested")
		}
		return stream.SendMsg(&request)
	}
	s.Reusable().RegisterService(&grpc.ServiceDesc{
		ServiceName: "test", HandlerType: (*any)(nil),
		Streams: []grpc.StreamDesc{{StreamName: "Echo", ServerStreams: true, ClientStreams: true, Handler: echo}},
	}, nil)

	service := s.Service()
	require.NoError(t, service.Start(t.Context()))
	return s, func() { require.NoError(t, service.Stop()) }
}

func newPool(t *testing.T) *grpcpool.Pool {
	t.Helper()
	pool, err := grpcpool.New(grpcpool.Config{SilenceTimeout: time.Minute}, nil, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, pool.Close()) })
	return pool
}

func callOnCarrier(t *testing.T, pool *grpcpool.Pool, address, request string) error {
	t.Helper()
	conn, err := pool.Get(address)
	require.NoError(t, err)
	defer conn.Release()
	var reuse streamreuse.Option
	desc := &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}
	stream, err := conn.NewStream(t.Context(), desc, "/test/Echo", &reuse)
	require.NoError(t, err)

	frame := rpcframe.Frame(request)
	_ = stream.SendMsg(&frame) // RecvMsg returns the error.
	if err = stream.RecvMsg(new(rpcframe.Frame)); err == nil {
		reuse.Finish()
	}
	return err
}

func TestInterceptorsRunForEachCallOnAReusedStream(t *testing.T) {
	s, stop := startReusable(t, "127.0.0.1:0", "a")
	defer stop()
	pool, cluster := newPool(t), "a"
	pool.Cluster = func() string { return cluster }

	require.NoError(t, callOnCarrier(t, pool, s.Address(), ""))
	require.Equal(t, codes.Internal, status.Code(callOnCarrier(t, pool, s.Address(), "panic")))
	require.NoError(t, callOnCarrier(t, pool, s.Address(), ""))
	cluster = "b"
	require.Equal(t, codes.FailedPrecondition, status.Code(callOnCarrier(t, pool, s.Address(), "")))
}

func TestIdleStreamsNeitherDelayAStopNorFailCallsAfterARestart(t *testing.T) {
	pool, address := newPool(t), "127.0.0.1:0"
	for round := range 3 {
		s, stop := startReusable(t, address, "")
		address = s.Address()
		if round == 2 { // Another call reconnects first.
			_, err := pool.Exchange(t.Context(), address, "/test/Echo", nil)
			require.NoError(t, err)
		}
		for range 3 {
			require.NoError(t, callOnCarrier(t, pool, address, ""))
		}

		began := time.Now()
		stop()
		require.Less(t, time.Since(began), 10*time.Second)
		require.Eventually(t, func() bool { return pool.State(address) == "idle" }, time.Minute, time.Millisecond)
	}
}

func TestCallsSucceedWhileOtherStreamsAreDrained(t *testing.T) {
	s, stop := startReusable(t, "127.0.0.1:0", "")
	pool := newPool(t)
	draining, proceed, stopped := make(chan struct{}), make(chan struct{}), make(chan struct{})
	s.OnDrain(func() {
		close(draining)
		<-proceed
	})
	go func() {
		defer close(stopped)
		stop()
	}()
	defer func() {
		close(proceed)
		<-stopped
	}()

	<-draining
	for range 200 {
		require.NoError(t, callOnCarrier(t, pool, s.Address(), ""))
	}
}
