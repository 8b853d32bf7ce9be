package app

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestCompactorKeepsMoreFreeSpaceThanIngester checks that compaction stops before the ingester
// rejects writes.
func TestCompactorKeepsMoreFreeSpaceThanIngester(t *testing.T) {
	require.Equal(t, int64(128<<20), compactorMinFree(t.TempDir(), 64<<20))
	require.GreaterOrEqual(t, compactorMinFree(t.TempDir(), 0), int64(4<<30), "0 selects the default threshold")
	require.GreaterOrEqual(t, compactorMinFree("/nowhere", 0), int64(4<<30))
}
