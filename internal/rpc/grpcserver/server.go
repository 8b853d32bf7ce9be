// Package grpcserver provides the gRPC listener of a Duramen process, with metrics, panic recovery
// and a graceful shutdown. It defines no services; they register with the server that Server.GRPC
// returns. See internal/rpc/grpcpool for the client side.
package grpcserver

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/rpc/streamreuse"
	"github.com/duramendb/duramen/internal/servermetrics"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/settings/tlsfiles"
)

// maxStreams is the maximum number of concurrent calls on one client connection.
const maxStreams = 10_000

// Config holds the settings of a Server.
type Config struct {
	// Listen replaces the network of the machine if it is set.
	Listen        func(ctx context.Context, network, address string) (net.Listener, error)
	ListenAddress string
	TLS           tlsfiles.ServerConfig
	// ClusterKeys authenticate and encrypt connections unless TLS is enabled.
	ClusterKeys [][]byte
	// ShutdownTimeout is how long open calls may continue after the service begins to stop.
	ShutdownTimeout time.Duration
	// LongLivedMethods are the full names of streams that last as long as their connection. Their
	// duration is not recorded.
	LongLivedMethods []string
	// Interceptors run in order on every call, after metrics and panic recovery.
	Interceptors []grpc.StreamServerInterceptor
}

// Server is a gRPC server with a graceful shutdown.
type Server struct {
	cfg      Config
	log      *slog.Logger
	server   *grpc.Server
	reuse    *streamreuse.Server
	listener atomic.Pointer[net.Listener] // nil until the service starts
	drains   []func()
	waits    []func()
}

// New returns a server that starts to listen when its Service starts.
func New(cfg Config, log *slog.Logger, reg prometheus.Registerer) (*Server, error) {
	creds, err := grpcpool.ServerCredentials(cfg.TLS, cfg.ClusterKeys, log)
	if err != nil {
		return nil, err
	}
	observe := observeStream(servermetrics.New(reg, "grpc", "method"), cfg.LongLivedMethods, log)
	interceptors := append([]grpc.StreamServerInterceptor{observe}, cfg.Interceptors...)
	server := grpc.NewServer(append(grpcpool.ServerOptions(guardHandshakes(creds, log, reg)),
		grpc.ConnectionTimeout(handshakeTimeout), grpc.MaxConcurrentStreams(maxStreams),
		grpc.StreamInterceptor(streamreuse.SkipCarriers(interceptors...)))...)

	s := &Server{cfg: cfg, log: log, server: server, reuse: streamreuse.NewServer(server, interceptors...)}
	s.OnStopped(s.reuse.Wait)
	return s, nil
}

// Reusable is like GRPC, but the services also accept calls on reused streams. Their handlers must
// follow the rules of streamreuse.Server.
func (s *Server) Reusable() grpc.ServiceRegistrar { return s.reuse }

// GRPC returns the underlying gRPC server. gRPC services must be registered with it before s is
// started.
func (s *Server) GRPC() *grpc.Server { return s.server }

// OnDrain registers a function that ends long-lived streams when the shutdown begins.
func (s *Server) OnDrain(drain func()) { s.drains = append(s.drains, drain) }

// OnStopped registers a function to be called after the server has stopped. The function should
// block until any background work started by gRPC handlers has finished.
func (s *Server) OnStopped(wait func()) { s.waits = append(s.waits, wait) }

// Service returns the service that runs the server. It must be called only once.
func (s *Server) Service() *service.Service {
	return service.NewService("grpc server", service.Phases{
		Starting: s.listen,
		Running:  s.running,
		Stopping: func(error) error {
			for _, wait := range s.waits {
				wait()
			}
			return nil
		},
	})
}

// Address returns the address that the server listens on, or "" before it has started.
func (s *Server) Address() string {
	if l := s.listener.Load(); l != nil {
		return (*l).Addr().String()
	}
	return ""
}

func (s *Server) listen(ctx context.Context) error {
	listen := s.cfg.Listen
	if listen == nil {
		listen = new(net.ListenConfig).Listen
	}
	l, err := listen(ctx, "tcp", s.cfg.ListenAddress)
	if err != nil {
		return fmt.Errorf("server.grpc_listen_address: %w", err)
	}
	s.listener.Store(&l)
	s.log.Info("listening", "address", l.Addr().String())
	return nil
}

// running serves until ctx is done. It then waits up to ShutdownTimeout for open calls before it
// closes their connections.
func (s *Server) running(ctx context.Context) error {
	served := make(chan error, 1)
	go func() { served <- s.server.Serve(*s.listener.Load()) }()
	select {
	case <-ctx.Done():
	case err := <-served:
		return err
	}

	drained := make(chan struct{})
	go func() {
		for _, drain := range s.drains {
			drain()
		}
		s.reuse.Drain() // It comes last, because clients keep sending calls until GracefulStop.
		s.server.GracefulStop()
		close(drained)
	}()

	timer := time.NewTimer(s.cfg.ShutdownTimeout)
	defer timer.Stop()
	select {
	case <-drained:
	case <-timer.C:
		s.log.Warn("shutdown timeout exceeded, closing open gRPC connections", "timeout", s.cfg.ShutdownTimeout)
		s.server.Stop()
		<-drained
	}
	return <-served
}

// observeStream returns an interceptor that records the metrics of each call and converts a panic
// to an Internal error. It does not record the duration of the methods in longLived.
func observeStream(m *servermetrics.Metrics, longLived []string, log *slog.Logger) grpc.StreamServerInterceptor {
	return func(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) (err error) {
		m.InFlight.Inc()
		began := time.Now()
		defer func() {
			if p := recover(); p != nil {
				m.Panics.Inc()
				log.ErrorContext(stream.Context(), "handler panicked", "method", info.FullMethod, "panic", p,
					"stack", string(debug.Stack()))
				err = status.Error(codes.Internal, "internal error: handler panicked; see the server log")
			}

			m.InFlight.Dec()
			if !slices.Contains(longLived, info.FullMethod) {
				m.Duration.WithLabelValues(info.FullMethod).Observe(time.Since(began).Seconds())
			}
			m.Requests.WithLabelValues(info.FullMethod, status.Code(err).String()).Inc()
		}()
		return next(srv, stream)
	}
}
