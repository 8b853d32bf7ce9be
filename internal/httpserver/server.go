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

	"github.com/prometheus/exporter-toolkit/web"

	"github.com/duramendb/duramen/internal/service"
)

const (
	// readHeaderTimeout ends connections that send headers drop by drop.
	readHeaderTimeout = 10 * time.Second
	// idleTimeout is longer than the five minutes of Prometheus' remote write client: when the server closes first, the
	// client's next request meets a closed connection.
	idleTimeout = 6 * time.Minute
	// maxHeaderBytes leaves room for a query in the URL.
	maxHeaderBytes = 1 << 20
)

// Config holds the settings of a Server.
type Config struct {
	ListenAddress string
	// WebConfigFile is an optional exporter-toolkit file that configures TLS and basic authentication.
	WebConfigFile string
	// ShutdownDelay and ShutdownTimeout are the durations of the two phases of Drain.
	ShutdownDelay   time.Duration
	ShutdownTimeout time.Duration
}

// Server is an HTTP server with a graceful shutdown. It sets no write timeout, so each handler must
// limit its own duration.
type Server struct {
	// Handler serves all requests. It must be set before the service starts.
	Handler http.Handler

	cfg      Config
	log      *slog.Logger
	server   *http.Server
	listener atomic.Pointer[net.Listener] // nil until the service starts
	leaving  atomic.Bool                  // if true, each response closes its connection
}

// New returns a server that starts to listen when its Service starts.
func New(cfg Config, log *slog.Logger) *Server {
	s := &Server{cfg: cfg, log: log}
	s.server = &http.Server{
		ReadHeaderTimeout: readHeaderTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelWarn),
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if s.leaving.Load() {
				w.Header().Set("Connection", "close")
			}
			s.Handler.ServeHTTP(w, r)
		}),
	}
	return s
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
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", s.cfg.ListenAddress)
	if err != nil {
		return fmt.Errorf("server.http_listen_address: %w", err)
	}
	s.listener.Store(&l)
	s.log.Info("listening", "address", l.Addr().String())
	return nil
}

func (s *Server) running(ctx context.Context) error {
	ended := make(chan error, 1)
	go func() { ended <- s.serve() }()
	select {
	case <-ctx.Done():
		return errors.Join(s.server.Close(), closed(<-ended))
	case err := <-ended:
		// After Drain there is nothing to serve until the service is stopped, last of all.
		if err = closed(err); err == nil {
			<-ctx.Done()
		}
		return err
	}
}

func (s *Server) serve() error {
	if s.cfg.WebConfigFile != "" {
		// It wraps the handler: passwords are asked for before anything of ours is, and the file is read anew each time.
		return web.Serve(*s.listener.Load(), s.server, &web.FlagConfig{WebConfigFile: &s.cfg.WebConfigFile}, s.log)
	}
	return s.server.Serve(*s.listener.Load())
}

// Drain goes on serving for the shutdown delay, in which load balancers learn that this process is not ready and clients are
// asked to close their connections: a request that meets a connection which is being closed fails. Then it stops accepting
// and waits for requests that are running, at most the shutdown timeout; then it closes their connections.
func (s *Server) Drain() {
	s.leaving.Store(true)
	if s.cfg.ShutdownDelay > 0 {
		time.Sleep(s.cfg.ShutdownDelay)
	}
	ctx, cancel := context.WithTimeout(context.Background(), s.cfg.ShutdownTimeout)
	defer cancel()
	if err := s.server.Shutdown(ctx); err != nil {
		s.log.Warn("requests did not end in time, closing their connections", "timeout", s.cfg.ShutdownTimeout)
		_ = s.server.Close() // what it could say has been said
	}
}

func closed(err error) error {
	if errors.Is(err, http.ErrServerClosed) || errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}
