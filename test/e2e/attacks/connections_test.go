package attacks

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestIdleConnectionsDoNotExcludeOtherClients(t *testing.T) {
	t.Parallel()
	s := startTarget(t, t.TempDir(), "-server.max-connections=100")
	for range 500 {
		s.dial()
	}

	s.requireVictimServed()
	require.Less(t, s.metric("process_open_fds"), 200.0)
	require.GreaterOrEqual(t, s.metric("duramen_http_evicted_connections_total"), 400.0)
}

func TestBusyConnectionsDoNotExcludeOtherClients(t *testing.T) {
	t.Parallel()
	s := startTarget(t, t.TempDir(), "-server.max-connections=100")
	for range 90 {
		s.beginPost("/api/v1/push", protobufType, 100)
	}
	s.awaitMetric("duramen_http_rejected_requests_total", 40, 40)

	s.requireVictimServed()
}
