package streamreuse

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/internal/rpc/rpcframe"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const testMethod = "/test/Do"

// rig is a server and a client on loopback. The request of testMethod names what its handler does.
type rig struct {
	Client

	conn   *grpc.ClientConn
	grpc   *grpc.Server
	server *Server

	opened, open, intercepted atomic.Int64 // carriers in total, current carriers, and calls
	waiting                   chan context.Context
	proceed                   chan struct{}
}

func newRig(t *testing.T) *rig {
	t.Helper()
	r := &rig{waiting: make(chan context.Context), proceed: make(chan struct{})}
	count := func(srv any, s grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
		if info.FullMethod != testMethod {
			t.Errorf("intercepted method %s", info.FullMethod)
		}
		r.intercepted.Add(1)
		return next(srv, s)
	}
	countCarriers := func(srv any, s grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
		r.opened.Add(1)
		r.open.Add(1)
		defer r.open.Add(-1)
		return next(srv, s)
	}
	r.grpc = grpc.NewServer(grpc.ForceServerCodecV2(rpcframe.Codec{}), grpc.WaitForHandlers(true),
		grpc.ChainStreamInterceptor(countCarriers, SkipCarriers(count)))
	r.server = NewServer(r.grpc, count)
	r.server.RegisterService(&grpc.ServiceDesc{
		ServiceName: "test", HandlerType: (*any)(nil),
		Streams: []grpc.StreamDesc{{StreamName: "Do", ServerStreams: true, ClientStreams: true, Handler: r.handle}},
	}, nil)

	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var served sync.WaitGroup
	served.Go(func() { _ = r.grpc.Serve(l) })
	r.conn, err = grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.ForceCodecV2(rpcframe.Codec{})), grpc.WithStreamInterceptor(r.Intercept))
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, r.conn.Close())
		r.grpc.Stop()
		served.Wait()
		r.server.Wait()
	})

	// gRPC can complete a call before it reports the state Ready. The next call would then not reuse the carrier.
	r.conn.Connect()
	require.Eventually(t, func() bool { return r.conn.GetState() == connectivity.Ready },
		20*time.Second, time.Millisecond)
	return r
}

// handle responds with the call's metadata values of the key "tenant".
func (r *rig) handle(_ any, stream grpc.ServerStream) error {
	ctx := stream.Context()
	var request rpcframe.Frame
	if err := stream.RecvMsg(&request); err != nil {
		return err
	}
	response := rpcframe.Frame(strings.Join(metadata.ValueFromIncomingContext(ctx, "tenant"), ","))
	switch string(request) {
	case "fail":
		return status.Error(codes.NotFound, "failed")
	case "twice":
		if err := stream.SendMsg(&response); err != nil {
			return err
		}
	case "wait":
		r.waiting <- ctx
		select {
		case <-r.proceed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return stream.SendMsg(&response)
}

// call sends one request, and finishes the call after one response. It then cancels the call's context.
func (r *rig) call(ctx context.Context, tenant, request string) (string, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if tenant != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "tenant", tenant)
	}
	var reuse Option
	stream, err := r.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, testMethod, &reuse)
	if err != nil {
		return "", err
	}
	_ = stream.SendMsg(new(rpcframe.Frame(request))) // RecvMsg returns the error.
	_ = stream.CloseSend()
	var response rpcframe.Frame
	if err := stream.RecvMsg(&response); err != nil {
		return "", err
	}
	reuse.Finish()
	reuse.Finish()
	return string(response), nil
}

func (r *rig) requireCall(t *testing.T, tenant string) {
	t.Helper()
	got, err := r.call(t.Context(), tenant, "")
	require.NoError(t, err)
	require.Equal(t, tenant, got)
}

// startWaiting starts a call, and returns when its handler waits for r.proceed.
func (r *rig) startWaiting(ctx context.Context) (handler context.Context, result <-chan error) {
	done := make(chan error, 1)
	go func() {
		_, err := r.call(ctx, "a", "wait")
		done <- err
	}()
	return <-r.waiting, done
}

func (r *rig) awaitCarriers(t *testing.T, n int64) {
	t.Helper()
	require.Eventually(t, func() bool { return r.open.Load() == n }, 20*time.Second, time.Millisecond)
}

func TestEachCallOnACarrierHasItsOwnMetadataAndInterceptors(t *testing.T) {
	r := newRig(t)
	for _, tenant := range []string{"a", "b", "", "a"} {
		r.requireCall(t, tenant)
	}
	require.EqualValues(t, 1, r.opened.Load())
	require.EqualValues(t, 4, r.intercepted.Load())
}

func TestCallNeverReceivesAMessageOfAnEarlierCall(t *testing.T) {
	r := newRig(t)
	_, err := r.call(t.Context(), "secret", "twice")
	require.NoError(t, err)
	_, err = r.call(t.Context(), "b", "")
	require.ErrorContains(t, err, "message of an earlier call")
	r.requireCall(t, "b")
}

func TestFinishedCallCannotUseItsCarrier(t *testing.T) {
	r := newRig(t)
	var reuse Option
	desc := &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}
	stream, err := r.conn.NewStream(t.Context(), desc, testMethod, &reuse)
	require.NoError(t, err)
	require.NoError(t, stream.SendMsg(new(rpcframe.Frame("twice"))))
	require.NoError(t, stream.RecvMsg(new(rpcframe.Frame)))
	reuse.Finish()
	require.ErrorIs(t, stream.RecvMsg(new(rpcframe.Frame)), errFinished)
	require.ErrorIs(t, stream.SendMsg(new(rpcframe.Frame)), errFinished)
}

func TestFailedCallKeepsItsStatusAndEndsItsCarrier(t *testing.T) {
	r := newRig(t)
	r.requireCall(t, "a")
	_, err := r.call(t.Context(), "a", "fail")
	require.Equal(t, codes.NotFound, status.Code(err))
	r.awaitCarriers(t, 0)
	r.requireCall(t, "a")
}

func TestCancellationReachesOnlyItsOwnHandler(t *testing.T) {
	r := newRig(t)
	r.requireCall(t, "a")
	for range 2 { // The first call reuses a carrier, and the second call opens one.
		ctx, cancel := context.WithCancel(t.Context())
		handler, result := r.startWaiting(ctx)
		_, otherResult := r.startWaiting(t.Context())
		cancel()
		require.Equal(t, codes.Canceled, status.Code(<-result))
		<-handler.Done()

		r.proceed <- struct{}{}
		require.NoError(t, <-otherResult)
		r.Reset()
	}
}

func TestConcurrentCallsWithCancellationsGetTheirOwnResponses(t *testing.T) {
	r := newRig(t)
	var clients sync.WaitGroup
	for client := range 8 {
		clients.Go(func() {
			for i := range 200 {
				tenant := fmt.Sprint(client, "-", i)
				ctx, cancel := context.WithCancel(t.Context())
				if i%2 == 1 {
					time.AfterFunc(time.Duration(i)*5*time.Microsecond, cancel)
				}
				got, err := r.call(ctx, tenant, "")
				if err == nil && got != tenant || err != nil && ctx.Err() == nil {
					t.Errorf("tenant %s received %q and error %v", tenant, got, err)
				}
				cancel()
			}
		})
	}
	clients.Wait()
}

func TestIdleCarriersAreBounded(t *testing.T) {
	r := newRig(t)
	r.requireCall(t, "a")
	var results []<-chan error
	for range maxIdle + 3 {
		_, result := r.startWaiting(t.Context())
		results = append(results, result)
	}
	close(r.proceed)
	for _, result := range results {
		require.NoError(t, <-result)
	}
	r.awaitCarriers(t, maxIdle)

	r.CloseIdle(time.Now().Add(-time.Hour))
	require.Len(t, r.idle, maxIdle)
	r.CloseIdle(time.Now().Add(idleTimeout))
	r.awaitCarriers(t, 0)
}

func TestResetAlsoEndsCarriersThatAreInUse(t *testing.T) {
	r := newRig(t)
	_, result := r.startWaiting(t.Context())
	r.requireCall(t, "a")
	r.Reset()
	close(r.proceed)
	require.NoError(t, <-result)
	r.awaitCarriers(t, 0)
}

func TestDrainEndsIdleCarriersAndWaitsForCalls(t *testing.T) {
	r := newRig(t)
	_, result := r.startWaiting(t.Context())
	r.requireCall(t, "a")
	r.server.Drain()
	r.awaitCarriers(t, 1)

	close(r.proceed)
	require.NoError(t, <-result)
	r.awaitCarriers(t, 0)
}

func TestInvalidHeadersAreRejected(t *testing.T) {
	r := newRig(t)
	valid := *header{number: 1, method: testMethod, metadata: metadata.Pairs("k", "v")}.encode()
	for name, c := range map[string]struct {
		frame rpcframe.Frame
		want  codes.Code
	}{
		"empty":          {nil, codes.Internal},
		"truncated":      {valid[:len(valid)-1], codes.Internal},
		"wrong number":   {*header{number: 2, method: testMethod}.encode(), codes.Internal},
		"too large":      {*header{number: 1, method: strings.Repeat("x", maxHeaderBytes)}.encode(), codes.Internal},
		"nested carrier": {*header{number: 1, method: Method}.encode(), codes.Unimplemented},
	} {
		stream, err := r.conn.NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, Method)
		require.NoError(t, err)
		require.NoError(t, stream.SendMsg(&c.frame))
		require.Equal(t, c.want, status.Code(stream.RecvMsg(new(rpcframe.Frame))), name)
	}
	require.Zero(t, r.intercepted.Load())
}

func FuzzHeader(f *testing.F) {
	f.Add([]byte(*header{number: 1, method: testMethod, metadata: metadata.Pairs("k", "v", "k", "")}.encode()))
	f.Fuzz(func(t *testing.T, data []byte) {
		h, err := decodeHeader(data, 1)
		if err != nil || len(*h.encode()) > maxHeaderBytes {
			return
		}
		again, err := decodeHeader(*h.encode(), 1)
		require.NoError(t, err)
		require.Equal(t, h, again)
	})
}
