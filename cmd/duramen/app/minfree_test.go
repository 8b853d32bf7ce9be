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

func TestDiskCacheKeepsMoreFreeSpaceThanIngester(t *testing.T) {
	dir := t.TempDir()
	minFree := func(args ...string) int64 {
		cfg := testConfig(dir, args...)
		return diskCacheMinFree(&cfg, dir)
	}
	require.Equal(t, int64(2000), minFree("-ingester.min-free-bytes=1000"))
	require.GreaterOrEqual(t, minFree("-ingester.min-free-bytes=0"), int64(4<<30), "0 selects the automatic threshold")
	require.Zero(t, minFree("-ingester.min-free-bytes=0", "-target=querier"), "no ingester needs the space")
}
