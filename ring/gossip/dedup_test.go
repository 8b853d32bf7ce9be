package gossip

import (
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring"
)

// TestOnlyNewerManifestsAreBroadcast checks that a late announcement cannot replace a newer version
// in the queue.
func TestOnlyNewerManifestsAreBroadcast(t *testing.T) {
	n, err := New(defaults(), ring.Config{}, Instance{ID: "a", StorageID: "a"}, t.TempDir(), time.Now,
		slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	require.True(t, n.broadcastManifest("a", 11))
	require.False(t, n.broadcastManifest("a", 10))
	require.False(t, n.broadcastManifest("a", 11))
	require.True(t, n.broadcastManifest("b", 10))
	require.True(t, n.broadcastManifest("a", 12))
}
