// Package httpserver provides the HTTP listener, the router and the middleware of a Duramen process.
// It defines no routes and no access policy. The caller passes both to NewRouter; see the route
// table in cmd/duramen/app.
package httpserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/exporter-toolkit/web"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant/budget/inflight"
)

const (
	// readHeaderTimeout closes connections that send their request headers too slowly.
	readHeaderTimeout = 10 * time.Second
	// idleTimeout exceeds the 5-minute idle timeout of the Prometheus remote-write client. If the
	// server closed an idle connection first, the client's next request could fail on it.
	idleTimeout = 6 * time.Minute
	// maxHeaderBytes is large enough for a long PromQL query in the URL.
	maxHeaderBytes = 1 << 20
)

// Config holds the settings of a Server.
type Config struct {
	// Listen replaces the network of the machine if it is set.
	Listen        func(ctx context.Context, network, address string) (net.Listener, error)
	ListenAddress string
	// WebConfigFile is an optional exporter-toolkit file that configures TLS and basic authentication.
	WebConfigFile string
	// MaxConnections returns the current limit on open connections. It is called for each new connection.
	MaxConnections func() int
	// ShutdownDelay and ShutdownTimeout are the durations of the two phases of Drain.
	ShutdownDelay   time.Duration
	ShutdownTimeout time.Duration
}

// Server is an HTTP server with a graceful shutdown. It does not limit the duration of a request,
// so each handler must do that itself.
type Server struct {
	// Handler serves all requests. It must be set before the service starts.
	Handler http.Handler

	cfg      Config
	log      *slog.Logger
	server   *http.Server
	conns    *connectionSet
	listener atomic.Pointer[net.Listener] // nil until the service starts
	draining atomic.Bool                  // if true, each response closes its connection
}

// New returns a server that starts to listen when its Service starts.
func New(cfg Config, log *slog.Logger, reg prometheus.Registerer) *Server {
	s := &Server{cfg: cfg, log: log, conns: newConnectionSet(cfg.MaxConnections, log, reg)}
	s.server = &http.Server{
		ReadHeaderTimeout: readHeaderTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		ErrorLog:          newErrorLog(log),
		BaseContext:       s.limitHTTP2,
		ConnContext:       withConnection,
		ConnState:         trackState,
		Handler:           http.HandlerFunc(s.serveRequest),
		Protocols:         new(http.Protocols),
	}
	s.server.Protocols.SetHTTP1(true)
	s.server.Protocols.SetHTTP2(true)
	s.server.Protocols.SetUnencryptedHTTP2(true)
	return s
}

func (s *Server) serveRequest(w http.ResponseWriter, r *http.Request) {
	if r.ContentLength != 0 {
		// Before net/http sends a response, it reads the part of the body that the handler has left
		// unread. Without a deadline, a client could delay that forever. The call fails only if the
		// connection is closed.
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(inflight.BodyIdleTimeout))
	}
	if s.draining.Load() {
		w.Header().Set("Connection", "close")
	}
	s.Handler.ServeHTTP(w, r)

	// net/http now sends the buffered end of the response, and then clears this deadline.
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(writeTimeout))
}

// Service returns the service that runs the server. It must be called only once.
func (s *Server) Service() *service.Service {
	return service.NewService("http server", service.Phases{Starting: s.listen, Running: s.running})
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
		return fmt.Errorf("server.http_listen_address: %w", err)
	}
	l = limitedListener{l, s.conns}
	s.listener.Store(&l)
	s.log.Info("listening", "address", l.Addr().String())
	return nil
}

func (s *Server) running(ctx context.Context) error {
	served := make(chan error, 1)
	go func() { served <- s.serve() }()
	select {
	case <-ctx.Done():
		return errors.Join(s.server.Close(), ignoreClosed(<-served))
	case err := <-served:
		// After Drain, the service keeps running until it is stopped. Otherwise the process would
		// treat the shutdown as a failure.
		if err = ignoreClosed(err); err == nil {
			<-ctx.Done()
		}
		return err
	}
}

func (s *Server) serve() error {
	if s.cfg.WebConfigFile != "" {
		// web.Serve checks basic authentication before any handler runs, and rereads the file for
		// each request.
		return web.Serve(*s.listener.Load(), s.server, &web.FlagConfig{WebConfigFile: &s.cfg.WebConfigFile}, s.log)
	}
	return s.server.Serve(*s.listener.Load())
}

// Drain shuts the server down gracefully, in two phases.
//
// During ShutdownDelay the server still serves requests, but closes each connection after its
// response. That gives load balancers time to notice that the process is not ready, and avoids
// closing an idle connection just as a client reuses it.
//
// Drain then closes the listener and waits up to ShutdownTimeout for running requests. After that
// it closes their connections.
func (s *Server) Drain() {
	s.draining.Store(true)
	if s.cfg.ShutdownDelay > 0 {
		time.Sleep(s.cfg.ShutdownDelay) //nolint:forbidigo // The delay is a setting, not a wait for a condition.
	}

	ctx, cancel := context.WithTimeout(context.Background(), s.cfg.ShutdownTimeout)
	defer cancel()
	if err := s.server.Shutdown(ctx); err != nil {
		s.log.Warn("shutdown timeout exceeded, closing open HTTP connections", "timeout", s.cfg.ShutdownTimeout)
		_ = s.server.Close() // Shutdown has already closed the listener, the only source of an error.
	}
}

// ignoreClosed returns nil if err only reports that the server or its listener was closed.
func ignoreClosed(err error) error {
	if errors.Is(err, http.ErrServerClosed) || errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}
