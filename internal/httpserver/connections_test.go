package httpserver

import (
	"bufio"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
)

func startServer(t *testing.T, maxConnections int, h http.HandlerFunc) *Server {
	s := New(Config{ListenAddress: "127.0.0.1:0", MaxConnections: maxConnections}, slog.New(slog.DiscardHandler), nil)
	s.Handler = h
	running := s.Service()
	require.NoError(t, running.Start(context.WithoutCancel(t.Context())))
	t.Cleanup(func() { require.NoError(t, running.Stop()) })
	return s
}

// dial opens a connection to s and sends text.
func dial(t *testing.T, s *Server, text string) net.Conn {
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", s.Address())
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	require.NoError(t, conn.SetDeadline(time.Now().Add(readHeaderTimeout/2)))
	_, err = io.WriteString(conn, text)
	require.NoError(t, err)
	return conn
}

func requireOK(t *testing.T, conn net.Conn) {
	t.Helper()
	line, err := bufio.NewReader(conn).ReadString('\n')
	require.NoError(t, err)
	require.Equal(t, "HTTP/1.1 200 OK\r\n", line)
}

func TestConnectionLimitEvictsOldestIdleConnection(t *testing.T) {
	entered, finish := make(chan struct{}), make(chan struct{})
	s := startServer(t, 3, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			close(entered)
			<-finish
		}
	})
	busy := dial(t, s, "GET /slow HTTP/1.1\r\nHost: a\r\n\r\n")
	<-entered
	oldest, newer := dial(t, s, ""), dial(t, s, "GET / HTTP/1.1\r\n")

	requireOK(t, dial(t, s, "GET / HTTP/1.1\r\nHost: a\r\n\r\n"))
	_, err := oldest.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF)

	_, err = io.WriteString(newer, "Host: a\r\n\r\n")
	require.NoError(t, err)
	requireOK(t, newer)
	close(finish)
	requireOK(t, busy)
}

func TestUnfinishedLargeHeadersAreLimited(t *testing.T) {
	s := startServer(t, 1000, func(http.ResponseWriter, *http.Request) {})
	unfinished := "GET / HTTP/1.1\r\nHost: a\r\nX: " + strings.Repeat("x", 2*largeHeaderBytes)
	for range maxLargeHeaders + 10 {
		dial(t, s, unfinished)
	}
	require.Eventually(t, func() bool { return testutil.ToFloat64(s.conns.evicted) == 10 }, 5*time.Second,
		time.Millisecond)
	requireOK(t, dial(t, s, unfinished+"\r\n\r\n"))
}

// pipeWriter is a response writer whose client never reads.
type pipeWriter struct {
	http.ResponseWriter
	net.Conn
}

func (w pipeWriter) Write(p []byte) (int, error) { return w.Conn.Write(p) }

func TestWriteToStalledClientTimesOut(t *testing.T) {
	for _, own := range []time.Duration{0, 5 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			conn, _ := net.Pipe()
			w, begin, want := &statusWriter{ResponseWriter: pipeWriter{httptest.NewRecorder(), conn}}, time.Now(), own
			if own == 0 {
				want = writeTimeout
			} else {
				require.NoError(t, http.NewResponseController(w).SetWriteDeadline(begin.Add(own)))
			}
			_, err := w.Write([]byte("response"))
			require.ErrorIs(t, err, os.ErrDeadlineExceeded)
			require.Equal(t, want, time.Since(begin))
		})
	}
}
