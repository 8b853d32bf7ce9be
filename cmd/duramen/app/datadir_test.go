package app

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestAnInstanceWhoseFileIsEmpty, by a power cut, is the one that its cluster knows.
func TestAnInstanceWhoseFileIsEmpty(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, "ring"), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "ring", "member.json"), []byte(`{"storage_id":"A","epoch":7}`), 0o644))
	require.NoError(t, os.WriteFile(filepath.Join(dir, instanceName), nil, 0o644))
	for range 2 {
		d, err := openDataDir(dir, slog.New(slog.DiscardHandler))
		require.NoError(t, err)
		require.Equal(t, instance{StorageID: "A"}, d.instance)
		require.NoError(t, d.close())
		require.NoError(t, os.RemoveAll(filepath.Join(dir, "ring")))
	}
}
