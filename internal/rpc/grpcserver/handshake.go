package grpcserver

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/time/rate"
	"google.golang.org/grpc/credentials"

	"github.com/duramendb/duramen/internal/rpc/connlimit"
)

const (
	// handshakeTimeout limits the time from accepting a connection to the end of its TLS and HTTP/2
	// handshakes. It is above the connect timeout of the clients. With gRPC's default of 2 minutes, one
	// idle connection could also delay a shutdown for that long.
	handshakeTimeout = 5 * time.Second
	// maxHandshakes and maxHandshakeBytes limit all unfinished TLS handshakes together. The handshake
	// of a member takes milliseconds and sends a few KiB.
	maxHandshakes     = 512
	maxHandshakeBytes = 16 << 20
	// handshakeLogInterval is the minimum time between two log messages about failed handshakes.
	handshakeLogInterval = 10 * time.Second
)

// guardedCredentials are server credentials that limit unfinished handshakes and report failed ones.
type guardedCredentials struct {
	credentials.TransportCredentials

	pending  *connlimit.Limiter
	failures prometheus.Counter
	log      *slog.Logger
	logLimit *rate.Sometimes
}

// guardHandshakes wraps creds in guardedCredentials. It returns plaintext credentials unchanged,
// because they have no handshake.
func guardHandshakes(
	creds credentials.TransportCredentials, log *slog.Logger, reg prometheus.Registerer,
) credentials.TransportCredentials {
	failures := promauto.With(reg).NewCounter(prometheus.CounterOpts{
		Name: "duramen_grpc_handshake_failures_total",
		Help: "Total number of incoming gRPC connections whose TLS handshake failed. An increase indicates a member " +
			"with different keys or TLS settings, or a client that is not a member.",
	})
	if creds.Info().SecurityProtocol != "tls" {
		return creds
	}
	return &guardedCredentials{
		TransportCredentials: creds,
		// An evicted connection fails its handshake, and is counted then.
		pending:  connlimit.New(maxHandshakes, maxHandshakeBytes, func() {}),
		failures: failures,
		log:      log,
		logLimit: &rate.Sometimes{Interval: handshakeLogInterval},
	}
}

// ServerHandshake implements credentials.TransportCredentials.
func (g *guardedCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	tracked := g.pending.Track(raw)
	defer tracked.Release()

	conn, info, err := g.TransportCredentials.ServerHandshake(tracked)
	if err != nil && !errors.Is(err, io.EOF) { // A TCP health probe closes its connection without sending data.
		g.failures.Inc()
		g.logLimit.Do(func() {
			g.log.Warn("gRPC handshake failed", "peer", raw.RemoteAddr().String(), "err", err)
		})
	}
	return conn, info, err
}
