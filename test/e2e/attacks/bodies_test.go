package attacks

import (
	"bytes"
	"net"
	"net/http"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	protobufType = "application/x-protobuf"
	formType     = "application/x-www-form-urlencoded"
)

// The declared bodies are far larger than the memory budget, but none of their bytes arrive.
func TestPushHeadersWithoutBodiesDoNotBlockWrites(t *testing.T) {
	t.Parallel()
	const connections = 4100
	s := startTarget(t, t.TempDir())
	for range connections {
		s.beginPost("/api/v1/push", protobufType, 10<<20)
	}
	s.awaitMetric("duramen_http_requests_in_flight", connections, connections+1)

	s.requireVictimServed()
	require.Less(t, s.metric("duramen_http_inflight_bytes"), float64(100<<20))
}

func TestUnfinishedBodiesStayWithinOneBudget(t *testing.T) {
	t.Parallel()
	const budget = 128 << 20
	s := startTarget(t, t.TempDir(), "-server.max-inflight-bytes=128MiB")
	s.requireVictimServed()
	before, err := s.Usage()
	require.NoError(t, err)

	data := bytes.Repeat([]byte("x"), 9_000_000)
	var uploads sync.WaitGroup
	for range 60 {
		for _, upload := range []struct {
			path, contentType string
			bytes             int
		}{
			{"/prometheus/api/v1/query", formType, len(data)},
			{"/api/v1/push", protobufType, len(data)},
			{"/prometheus/api/v1/read", protobufType, 1_000_000},
			{"/prometheus/config/v1/rules/a", "application/yaml", 1_000_000},
		} {
			conn := s.beginPost(upload.path, upload.contentType, upload.bytes+1)
			// The write fails if the server has rejected the request.
			uploads.Go(func() { _, _ = conn.Write(data[:upload.bytes]) })
		}
	}
	uploads.Wait()

	s.requireVictimServed()
	require.LessOrEqual(t, s.metric("duramen_http_inflight_bytes"), float64(budget/2))
	require.Positive(t, s.metric("duramen_http_rejected_requests_total", `reason="memory"`))
	after, err := s.Usage()
	require.NoError(t, err)
	t.Logf("peak RSS grew by %d MiB", (after.Peak-before.Peak)>>20)
	require.Less(t, after.Peak-before.Peak, int64(2*budget)) // Garbage can double the heap.
}

func TestSilentBodiesEnd(t *testing.T) {
	t.Parallel()
	s := startTarget(t, t.TempDir())
	want := map[net.Conn]int{
		s.beginPost("/api/v1/push", protobufType, 100):                       http.StatusServiceUnavailable,
		s.beginPost("/prometheus/api/v1/query", formType, 100):               http.StatusServiceUnavailable,
		s.beginPost("/prometheus/api/v1/read", protobufType, 100):            http.StatusServiceUnavailable,
		s.beginPost("/prometheus/config/v1/rules/a", "application/yaml", 10): http.StatusServiceUnavailable,
		s.beginPost("/log-level", formType, 100):                             http.StatusServiceUnavailable,
		// No handler reads these bodies, but net/http does before it responds.
		s.beginPost("/ready", formType, 100):   http.StatusMethodNotAllowed,
		s.beginPost("/unknown", formType, 100): http.StatusNotFound,
	}
	for conn, wantStatus := range want {
		status, body := readRawResponse(t, conn)
		require.Equal(t, wantStatus, status, body)
	}
	require.Zero(t, s.metric("duramen_http_inflight_bytes"))
	require.InDelta(t, 5, s.metric("duramen_http_rejected_requests_total", `reason="body_timeout"`), 0)
}

// A multipart form above 32 MiB would be written to a temporary file.
func TestLargeMultipartFormsAreRejected(t *testing.T) {
	t.Parallel()
	s := startTarget(t, t.TempDir())
	for _, path := range []string{
		"/log-level", "/ingester/flush", "/compactor/run", "/debug/pprof/profile", "/prometheus/api/v1/query",
		"/prometheus/api/v1/admin/tsdb/delete_series", "/prometheus/config/v1/rules/a",
	} {
		status, body := readRawResponse(t, s.beginPost(path, "multipart/form-data; boundary=b", 32<<20))
		require.Equal(t, http.StatusRequestEntityTooLarge, status, "%s: %s", path, body)
	}
}
