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
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/budget/inflight"
	"github.com/duramendb/duramen/test/faketime"
)

// startServer serves h on a route for paths of one segment, and as the handler of unknown paths. The
// header Client stands for a credential.
func startServer(t *testing.T, maxConnections int, h http.HandlerFunc) *Server {
	return startLimitedServer(t, func() int { return maxConnections }, h)
}

func startLimitedServer(t *testing.T, maxConnections func() int, h http.HandlerFunc) *Server {
	log := slog.New(slog.DiscardHandler)
	s := New(Config{ListenAddress: "127.0.0.1:0", MaxConnections: maxConnections}, log, nil)
	clientKey := func(r *http.Request) string { return r.Header.Get("Client") }
	var err error
	s.Handler, err = NewRouter(
		[]Route{{Path: "/{name}", Methods: []string{"GET"}, Access: open, DuringStartup: true, Handler: h}},
		RouterOptions{
			Inflight: inflight.New(inflight.Config{MaxBytes: 1 << 30, MaxRequests: 1000}, clientKey, log, nil),
			NotFound: h,
		}, log, nil)
	require.NoError(t, err)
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
	busy := dial(t, s, "GET /slow HTTP/1.1\r\nHost: a\r\nClient: a\r\n\r\n")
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

func TestFallingConnectionLimitEvictsExcess(t *testing.T) {
	var calls atomic.Int32
	s := startLimitedServer(t, func() int {
		if calls.Add(1) <= 4 {
			return 4
		}
		return 2
	}, func(http.ResponseWriter, *http.Request) {})
	for range 4 {
		dial(t, s, "")
	}
	requireOK(t, dial(t, s, "GET / HTTP/1.1\r\nHost: a\r\n\r\n"))
	require.InDelta(t, 3, testutil.ToFloat64(s.conns.evicted), 0)
}

func TestUnfinishedLargeHeadersAreLimited(t *testing.T) {
	for _, size := range []int{30_000, 900_000} {
		s := startServer(t, 1000, func(http.ResponseWriter, *http.Request) {})
		unfinished := "GET / HTTP/1.1\r\nHost: a\r\nX: " + strings.Repeat("x", size)
		for range maxUnfinishedBytes/len(unfinished) + 10 {
			// The write fails if the server has already evicted the connection.
			_, _ = io.WriteString(dial(t, s, ""), unfinished)
		}
		require.Eventually(t, func() bool { return testutil.ToFloat64(s.conns.evicted) >= 10 }, 5*time.Second,
			time.Millisecond)
		requireOK(t, dial(t, s, "GET /?query="+strings.Repeat("x", size)+" HTTP/1.1\r\nHost: a\r\n\r\n"))
	}
}

// Before net/http sends a long response, it waits for the announced body. The handler is blocked
// during that time.
func TestUnauthenticatedRequestsDoNotExcludeOtherClients(t *testing.T) {
	for _, path := range []string{"/open", "/not/found"} {
		t.Run(path, func(t *testing.T) {
			const connections = 3
			entered := make(chan struct{}, connections)
			s := startServer(t, connections, func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == path {
					entered <- struct{}{}
					_, _ = w.Write(make([]byte, 10_000))
				}
			})
			for range connections {
				dial(t, s, "GET "+path+" HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\n")
				select {
				case <-entered:
				case <-time.After(inflight.BodyIdleTimeout / 2):
					require.Fail(t, "the server holds memory for the body of an unauthenticated request")
				}
			}
			requireOK(t, dial(t, s, "GET /query HTTP/1.1\r\nHost: a\r\nClient: a\r\n\r\n"))
		})
	}
}

// The server retains the headers until it has sent the response, and a missing body delays that.
func TestLargeHeadersOfUnauthenticatedRequestsAreLimited(t *testing.T) {
	s := startServer(t, 1000, func(http.ResponseWriter, *http.Request) {})
	const size = 64 << 10
	request := "GET /not/found HTTP/1.1\r\nHost: a\r\nX: " + strings.Repeat("x", size) + "\r\n"
	for range maxUnfinishedBytes/size + 10 {
		requireOK(t, dial(t, s, request+"\r\n"))
	}
	require.Zero(t, testutil.ToFloat64(s.conns.evicted), "finished requests must not count")

	for range maxUnfinishedBytes/size + 10 {
		dial(t, s, request+"Content-Length: 10\r\n\r\n")
	}
	require.Eventually(t, func() bool { return testutil.ToFloat64(s.conns.evicted) >= 10 }, 5*time.Second,
		time.Millisecond)
}

// pipeWriter is a response writer that writes to a pipe.
type pipeWriter struct {
	http.ResponseWriter
	net.Conn
}

func (w pipeWriter) Write(p []byte) (int, error) { return w.Conn.Write(p) }

func TestWriteToSlowClientTimesOut(t *testing.T) {
	for _, tc := range []struct{ own, readEvery, want time.Duration }{
		{0, time.Hour, progressTimeout},
		{4 * time.Minute, time.Hour, progressTimeout},
		{40 * time.Minute, time.Hour, 5 * time.Minute},
		{time.Second, time.Hour, time.Second},
		{0, 23 * time.Second, writeTimeout},
		{5 * time.Minute, 23 * time.Second, 5 * time.Minute},
	} {
		faketime.Test(t, func(t *testing.T) {
			conn, client := net.Pipe()
			go func() {
				for buf := make([]byte, progressBytes); ; {
					select {
					case <-time.After(tc.readEvery):
						_, _ = client.Read(buf)
					case <-t.Context().Done():
						return
					}
				}
			}()

			w, begin := &progressWriter{ResponseWriter: pipeWriter{httptest.NewRecorder(), conn}}, time.Now()
			if tc.own > 0 {
				require.NoError(t, http.NewResponseController(w).SetWriteDeadline(begin.Add(tc.own)))
			}
			_, err := w.Write(make([]byte, 20*progressBytes))
			require.ErrorIs(t, err, os.ErrDeadlineExceeded)
			require.Equal(t, tc.want, time.Since(begin))
		})
	}
}

// net/http sends the buffered end of a response after the handler has returned.
func TestEndOfResponseToStalledClientTimesOut(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := New(Config{}, slog.New(slog.DiscardHandler), nil)
		s.Handler = http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
		conn, _ := net.Pipe()
		defer time.AfterFunc(2*writeTimeout, func() { _ = conn.Close() }).Stop()
		s.serveRequest(pipeWriter{httptest.NewRecorder(), conn}, httptest.NewRequest(http.MethodGet, "/", nil))
		_, err := conn.Write([]byte("buffered"))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	})
}

func TestWriteTimeoutResetsConnection(t *testing.T) {
	s := startServer(t, 16, func(w http.ResponseWriter, _ *http.Request) {
		conn := http.NewResponseController(w)
		io.WriteString(w, "first frame")
		conn.Flush()
		conn.SetWriteDeadline(time.Now().Add(-time.Second))
		io.WriteString(w, "second frame")
		conn.Flush()
	})
	_, err := io.ReadAll(dial(t, s, "GET /stream HTTP/1.0\r\n\r\n"))
	require.ErrorIs(t, err, syscall.ECONNRESET)
}

// The server also retains the headers after it has rejected a request of a known client.
func TestLargeHeadersOfRejectedRequestsAreLimited(t *testing.T) {
	s := startServer(t, 1000, func(http.ResponseWriter, *http.Request) {})
	const size = 64 << 10
	dial(t, s, "GET /a HTTP/1.1\r\nHost: a\r\nClient: a\r\nContent-Length: 100000\r\nX: "+
		strings.Repeat("x", size)+"\r\n\r\n")
	require.Eventually(t, func() bool {
		s.conns.mu.Lock()
		defer s.conns.mu.Unlock()
		first := s.conns.large.Front()
		return first != nil && first.Value.(*connection).authorized && s.conns.charged > size
	}, 5*time.Second, time.Millisecond)
}

func TestHeadersOfPipelinedRequestsAreCounted(t *testing.T) {
	s := startServer(t, 1000, func(http.ResponseWriter, *http.Request) {})
	const request = "GET /a HTTP/1.1\r\nHost: a\r\n"
	requireOK(t, dial(t, s, request+"\r\n"+request))
	require.Eventually(t, func() bool {
		s.conns.mu.Lock()
		defer s.conns.mu.Unlock()
		return s.conns.charged >= yieldHeaderBytes
	}, 5*time.Second, time.Millisecond)
}
