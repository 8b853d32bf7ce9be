package app

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"time"

	"google.golang.org/grpc"
	grpccodes "google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/ingester/rpc"
	"github.com/duramendb/duramen/internal/grpcpool"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/tenant"
)

// grpcMaxStreams bounds the calls that one client has open.
const grpcMaxStreams = 10_000

// grpcServer is the listener for other processes of ours. It listens when all other parts run, and stops first.
type grpcServer struct {
	listener

	cfg    serverConfig
	log    *slog.Logger
	server *grpc.Server
	// drain ends streams that do not end by themselves; waits return when nothing runs any more that a call began.
	drain func()
	waits []func()
}

// buildGRPC serves what the roles of this process do for others: calls are counted, timed and traced, and refused without a
// tenant.
func buildGRPC(a *App) (*service.Service, error) {
	log := a.logger("grpc")
	creds, err := grpcpool.ServerCredentials(a.cfg.Server.GRPCTLS, log)
	if err != nil {
		return nil, fmt.Errorf("server.grpc_tls: %w", err)
	}
	s := &grpcServer{cfg: a.cfg.Server, log: log, drain: func() {}}
	s.server = grpc.NewServer(append(grpcpool.ServerOptions(creds), grpc.MaxConcurrentStreams(grpcMaxStreams),
		grpc.ChainStreamInterceptor(newServerMetrics(a.reg, "grpc", "method").observeStream(log), requireStreamTenant,
			tracedStream(a.tracing)))...)
	a.grpc = s
	if a.storeGatewayServer != nil {
		a.storeGatewayServer.Register(s.server)
		s.waits = append(s.waits, a.storeGatewayServer.Wait)
	}
	if a.ring != nil {
		grpcpool.RegisterExchange(s.server, askService, askName, a.answerPeer)
	}
	if a.ring != nil && a.ingester != nil {
		push := rpc.NewServer(a.ingester, a.ring, a.tracing, a.logger("push"), a.reg)
		read := rpc.NewReadServer(a.ingester, a.ring, a.logger("read"), a.reg)
		push.Register(s.server)
		read.Register(s.server)
		rpc.RegisterMembers(s.server, a.ring)
		s.drain, s.waits = push.Drain, append(s.waits, push.Wait, read.Wait)
	}
	return service.NewService("grpc server", service.Phases{
		Starting: func(ctx context.Context) error {
			return s.listen(ctx, "server.grpc_listen_address", s.cfg.GRPCListenAddress, log)
		},
		Running: s.running,
		Stopping: func(error) error {
			for _, wait := range s.waits {
				wait()
			}
			return nil
		},
	}), nil
}

// running serves until ctx ends; then calls that are open have the shutdown timeout to end.
func (s *grpcServer) running(ctx context.Context) error {
	ended := make(chan error, 1)
	go func() { ended <- s.server.Serve(*s.found.Load()) }()
	select {
	case <-ctx.Done():
	case err := <-ended:
		return err
	}
	drained := make(chan struct{})
	go func() {
		s.drain()
		s.server.GracefulStop()
		close(drained)
	}()
	timer := time.NewTimer(s.cfg.ShutdownTimeout)
	defer timer.Stop()
	select {
	case <-drained:
	case <-timer.C:
		s.log.Warn("calls did not end in time, closing their connections", "timeout", s.cfg.ShutdownTimeout)
		s.server.Stop()
		<-drained
	}
	return <-ended
}

// observeStream counts and times calls, and turns a panic into an error.
func (m *serverMetrics) observeStream(log *slog.Logger) grpc.StreamServerInterceptor {
	return func(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) (err error) {
		m.inflight.Inc()
		began := time.Now()
		defer func() {
			if p := recover(); p != nil {
				m.panics.Inc()
				log.ErrorContext(stream.Context(), "handler panicked", "method", info.FullMethod, "panic", p,
					"stack", string(debug.Stack()))
				err = status.Error(grpccodes.Internal, "internal error: a handler panicked; the log has the details")
			}
			m.inflight.Dec()
			if info.FullMethod != rpc.PushMethod && info.FullMethod != rpc.PushInOrderMethod { // they last as long as the connection
				m.seconds.WithLabelValues(info.FullMethod).Observe(time.Since(began).Seconds())
			}
			m.requests.WithLabelValues(info.FullMethod, status.Code(err).String()).Inc()
		}()
		return next(srv, stream)
	}
}

// requireStreamTenant refuses calls without a tenant, except pushes, of which one stream carries many tenants, and what members
// ask one another.
func requireStreamTenant(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	switch info.FullMethod {
	case rpc.PushMethod, rpc.PushInOrderMethod, rpc.MembersMethod, askMethod:
		return next(srv, stream)
	}
	return tenant.StreamInterceptor(srv, stream, info, next)
}

// tracedStream goes on with the caller's trace.
func tracedStream(p *tracing.Provider) grpc.StreamServerInterceptor {
	return func(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
		ctx, span := p.ContinueCall(stream.Context(), info.FullMethod)
		if !span.Recording() {
			return next(srv, stream)
		}
		span.String("rpc.system", "grpc")
		if id, err := tenant.FromContext(ctx); err == nil {
			span.String("tenant", id)
		}
		err := next(srv, tenant.WithStreamContext(ctx, stream))
		if err != nil && !errors.Is(ctx.Err(), context.Canceled) {
			span.FailBecause(status.Convert(err).Message())
		}
		span.End()
		return err
	}
}
