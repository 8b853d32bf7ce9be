package streamreuse

import (
	"context"
	"slices"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/internal/rpc/rpcframe"
)

// Server serves the calls that arrive on carriers. It is a grpc.ServiceRegistrar for the services that allow
// such calls.
//
// A handler of these services must read all messages of a call. If it returns nil, it must have stopped all
// its uses of the stream.
type Server struct {
	server       grpc.ServiceRegistrar
	interceptors []grpc.StreamServerInterceptor
	// handlers are keyed by the full method name, and include the interceptors. The map is constant once the
	// gRPC server serves.
	handlers map[string]func(grpc.ServerStream) error

	draining chan struct{}
	drain    func()
	workers  sync.WaitGroup
}

// NewServer registers Method with server. The interceptors run in order for each call on a carrier. They
// should be those of server, which must skip them for Method itself; see SkipCarriers.
func NewServer(server grpc.ServiceRegistrar, interceptors ...grpc.StreamServerInterceptor) *Server {
	s := &Server{
		server: server, interceptors: interceptors, handlers: map[string]func(grpc.ServerStream) error{},
		draining: make(chan struct{}),
	}
	s.drain = sync.OnceFunc(func() { close(s.draining) })
	server.RegisterService(&grpc.ServiceDesc{
		ServiceName: serviceName, HandlerType: (*any)(nil),
		Streams: []grpc.StreamDesc{{
			StreamName: methodName, ServerStreams: true, ClientStreams: true,
			Handler: func(_ any, stream grpc.ServerStream) error { return s.serveCarrier(stream) },
		}},
	}, nil)
	return s
}

// SkipCarriers returns an interceptor that runs the given interceptors in order, for all methods except Method.
func SkipCarriers(interceptors ...grpc.StreamServerInterceptor) grpc.StreamServerInterceptor {
	return func(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
		if info.FullMethod == Method {
			return next(srv, stream)
		}
		return intercepted(next, info, interceptors)(srv, stream)
	}
}

// intercepted returns a handler that runs the interceptors in order, and then handler.
func intercepted(
	handler grpc.StreamHandler, info *grpc.StreamServerInfo, interceptors []grpc.StreamServerInterceptor,
) grpc.StreamHandler {
	for _, intercept := range slices.Backward(interceptors) {
		next := handler
		handler = func(srv any, stream grpc.ServerStream) error { return intercept(srv, stream, info, next) }
	}
	return handler
}

// RegisterService registers the streaming methods of a service, both for carriers and for streams of their
// own. It must be called before the gRPC server serves.
func (s *Server) RegisterService(desc *grpc.ServiceDesc, impl any) {
	s.server.RegisterService(desc, impl)
	for _, method := range desc.Streams {
		info := &grpc.StreamServerInfo{
			FullMethod:     "/" + desc.ServiceName + "/" + method.StreamName,
			IsClientStream: method.ClientStreams, IsServerStream: method.ServerStreams,
		}
		handler := intercepted(method.Handler, info, s.interceptors)
		s.handlers[info.FullMethod] = func(stream grpc.ServerStream) error { return handler(impl, stream) }
	}
}

// Drain ends each carrier as soon as it has no call, so that a graceful stop does not wait for idle clients.
func (s *Server) Drain() { s.drain() }

// Wait blocks until all goroutines of s have ended. Call it after the gRPC server has stopped.
func (s *Server) Wait() { s.workers.Wait() }

// serveCarrier is the handler of Method. Another goroutine receives the calls, because only the return of
// the handler can interrupt RecvMsg.
func (s *Server) serveCarrier(stream grpc.ServerStream) error {
	// idle holds a token between two calls. The goroutine that takes the token may start a call or end the
	// carrier.
	idle := make(chan struct{}, 1)
	idle <- struct{}{}
	ended := make(chan error, 1)
	s.workers.Go(func() { ended <- s.serveCalls(stream, idle) })

	select {
	case err := <-ended:
		return err
	case <-s.draining:
	}
	select {
	case err := <-ended:
		return err
	case <-idle:
		return status.Error(codes.Unavailable, "the server is stopping")
	}
}

// serveCalls serves the calls of a carrier, until one of them fails or the carrier ends.
func (s *Server) serveCalls(stream grpc.ServerStream, idle chan struct{}) error {
	for number := uint64(1); ; number++ {
		var frame rpcframe.Frame
		if err := stream.RecvMsg(&frame); err != nil {
			return err
		}
		select {
		case <-idle:
		default:
			return nil // serveCarrier has returned.
		}

		h, err := decodeHeader(frame, number)
		if err != nil {
			return err
		}
		if err := s.serveCall(stream, h); err != nil {
			return err
		}
		idle <- struct{}{}
	}
}

func (s *Server) serveCall(stream grpc.ServerStream, h header) error {
	handler, ok := s.handlers[h.method]
	if !ok {
		return status.Errorf(codes.Unimplemented, "method %s is not available on a reused stream", h.method)
	}
	ctx, cancel := context.WithCancel(metadata.NewIncomingContext(stream.Context(), h.metadata))
	defer cancel()
	return handler(&serverCall{ServerStream: stream, ctx: ctx, number: h.number})
}

// serverCall is the grpc.ServerStream of one call on a carrier.
type serverCall struct {
	grpc.ServerStream

	ctx      context.Context //nolint:containedctx // A grpc.ServerStream must return its context.
	number   uint64
	answered bool
}

func (c *serverCall) Context() context.Context { return c.ctx }

// SendMsg sends the number of the call together with the first message, so that it needs no packet of its own.
func (c *serverCall) SendMsg(m any) error {
	if !c.answered {
		c.answered = true
		if err := c.ServerStream.SendMsg(new(encodeNumber(c.number))); err != nil {
			return err
		}
	}
	return c.ServerStream.SendMsg(m)
}
