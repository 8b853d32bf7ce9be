package shipper

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestFloorOfNewDirectoryIsCreationTime checks that an ingester with a replaced disk does not claim
// to hold the blocks that it shipped earlier. That also applies if the first open was interrupted
// after it created the tenant's directory.
func TestFloorOfNewDirectoryIsCreationTime(t *testing.T) {
	now := time.Now()
	floor := func(dir string) int64 {
		l, err := OpenLocalBlocks(dir, func() time.Time { return now }, nil, time.Hour)
		require.NoError(t, err)
		return l.Deleted().Floor
	}
	for name, file := range map[string]string{
		"creation time written": "since", "open interrupted": ".since.tmp-17", "older version without a floor": "wal",
	} {
		dir := t.TempDir()
		require.NoError(t, os.WriteFile(filepath.Join(dir, file), nil, 0o600))
		at := now.UnixMilli()
		require.Equal(t, at, floor(dir), name)
		now = now.Add(time.Hour)
		require.Equal(t, at, floor(dir), "a second open must not change the floor")
	}
}
