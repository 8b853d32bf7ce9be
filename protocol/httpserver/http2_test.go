package httpserver

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/duramendb/duramen/test/certtest"
)

// getHTTP2 sends a request on a new HTTP/2 connection, as an authorized client.
func getHTTP2(t *testing.T, s *Server, path string, body []byte) (int, error) {
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	url := "http://" + s.Address() + path
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, bytes.NewReader(body))
	if err != nil {
		return 0, err
	}
	req.Header.Set("Client", "a")
	res, err := transport.RoundTrip(req)
	if err != nil {
		return 0, err
	}
	return res.StatusCode, res.Body.Close()
}

func TestTLSNegotiatesHTTP2OnlyIfRequired(t *testing.T) {
	authority, file := certtest.New(t), filepath.Join(t.TempDir(), "web.yaml")
	cert, key := authority.Issue(t, "server")
	config := fmt.Appendf(nil, "tls_server_config: {cert_file: %q, key_file: %q}", cert, key)
	require.NoError(t, os.WriteFile(file, config, 0o600))
	s := New(Config{ListenAddress: "127.0.0.1:0", MaxConnections: func() int { return 10 }, WebConfigFile: file},
		slog.New(slog.DiscardHandler), nil)
	s.Handler = http.NotFoundHandler()
	running := s.Service()
	require.NoError(t, running.Start(context.WithoutCancel(t.Context())))
	defer func() { require.NoError(t, running.Stop()) }()

	for want, offered := range map[string][]string{"http/1.1": {"h2", "http/1.1"}, "h2": {"h2"}} {
		dialer := tls.Dialer{Config: authority.ClientConfig(t)}
		dialer.Config.NextProtos = offered
		conn, err := dialer.DialContext(t.Context(), "tcp", s.Address())
		require.NoError(t, err)
		require.Equal(t, want, conn.(*tls.Conn).ConnectionState().NegotiatedProtocol)
		if want == "h2" {
			frame, err := http2.NewFramer(conn, conn).ReadFrame()
			require.NoError(t, err)
			streams, _ := frame.(*http2.SettingsFrame).Value(http2.SettingMaxConcurrentStreams)
			require.EqualValues(t, maxStreams, streams, "the limits must also apply with TLS")
		}
		require.NoError(t, conn.Close())
	}
}

func TestHTTP2HeadersAreSmall(t *testing.T) {
	s := startServer(t, 10, func(http.ResponseWriter, *http.Request) {})
	status, err := getHTTP2(t, s, "/a?"+strings.Repeat("x", maxStreamHeaderBytes/2), nil)
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, status)

	status, _ = getHTTP2(t, s, "/a?"+strings.Repeat("x", 2*maxStreamHeaderBytes), nil)
	require.NotEqual(t, http.StatusOK, status)
}

// stalledStreams returns the bytes of a connection with one request for each path. It announces a
// flow-control window of 0, which blocks each response that has a body.
func stalledStreams(t *testing.T, paths ...string) string {
	var frames bytes.Buffer
	framer := http2.NewFramer(&frames, nil)
	require.NoError(t, framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize}))
	for i, path := range paths {
		var headers bytes.Buffer
		encoder := hpack.NewEncoder(&headers)
		for _, field := range [][2]string{{":method", "GET"}, {":scheme", "http"}, {":path", path}, {"client", "a"}} {
			require.NoError(t, encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]}))
		}
		require.NoError(t, framer.WriteHeaders(http2.HeadersFrameParam{
			StreamID: uint32(2*i + 1), BlockFragment: headers.Bytes(), EndStream: true, EndHeaders: true,
		}))
	}
	return http2.ClientPreface + frames.String()
}

func TestStalledStreamsOfUnauthenticatedClientsAreLimited(t *testing.T) {
	entered, finish := make(chan struct{}), make(chan struct{})
	s := startServer(t, 1000, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			close(entered)
			<-finish
			return
		}
		if r.URL.Path != "/empty" {
			_, _ = io.WriteString(w, "response")
		}
	})
	slow := make(chan error)
	go func() {
		_, err := getHTTP2(t, s, "/slow", nil)
		slow <- err
	}()
	<-entered

	const connections = maxUnfinishedBytes/openStreamsCharge + 10
	for range connections {
		dial(t, s, stalledStreams(t, "/not/found"))
	}
	require.Eventually(t, func() bool { return testutil.ToFloat64(s.conns.evicted) >= 10 }, 5*time.Second,
		time.Millisecond)

	// One authorized request must not exempt a connection for good. Each one displaces an older connection.
	for range 20 {
		dial(t, s, stalledStreams(t, "/empty", "/not/found"))
	}
	require.Eventually(t, func() bool {
		s.conns.mu.Lock()
		defer s.conns.mu.Unlock()
		charged := 0
		for e := s.conns.large.Front(); e != nil; e = e.Next() {
			if e.Value.(*connection).authorized {
				charged++
			}
		}
		return charged == 20
	}, 10*time.Second, time.Millisecond)

	status, err := getHTTP2(t, s, "/other", nil)
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, status)
	close(finish)
	require.NoError(t, <-slow, "a connection with an authorized request must not be evicted")
}

func TestManyAuthorizedHTTP2ConnectionsAreNotEvicted(t *testing.T) {
	const clients = 3 * maxUnfinishedBytes / openStreamsCharge
	entered, finish := make(chan struct{}), make(chan struct{})
	s := startServer(t, 1000, func(http.ResponseWriter, *http.Request) {
		entered <- struct{}{}
		<-finish
	})

	var wg sync.WaitGroup
	errs := make([]error, clients)
	for i := range errs {
		wg.Go(func() { _, errs[i] = getHTTP2(t, s, "/write", make([]byte, 60<<10)) })
		<-entered
	}
	close(finish) // All responses are now sent at the same time.
	wg.Wait()
	require.Equal(t, make([]error, clients), errs)
}
