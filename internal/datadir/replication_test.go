package datadir

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// openWithoutFactor returns a directory of release 0.1.0 with the given subdirectories.
func openWithoutFactor(t *testing.T, subdirs ...string) *Dir {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, instanceName), []byte(`{"storage_id":"A"}`), 0o644))
	for _, name := range subdirs {
		require.NoError(t, os.MkdirAll(filepath.Join(dir, name), 0o755))
	}
	d, err := Open(dir, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, d.Close()) })
	return d
}

func TestFactorOfOlderDirectory(t *testing.T) {
	single := openWithoutFactor(t, "ingester/team")
	require.NoError(t, single.UseForSingleNode(false))
	require.NoError(t, single.CheckReplicationFactor(1, 0))
	require.ErrorContains(t, single.CheckReplicationFactor(3, 0), "written with 1")

	member := openWithoutFactor(t, "ingester/team", "ring")
	require.NoError(t, member.CheckReplicationFactor(3, 3))
	require.ErrorContains(t, member.CheckReplicationFactor(5, 3), "written with 3")
	require.ErrorContains(t, member.UseForSingleNode(false), "cannot start as a single node")
	require.NoError(t, member.UseForSingleNode(true))
	require.ErrorContains(t, member.CheckReplicationFactor(3, 3), "written with 1")

	require.NoError(t, openWithoutFactor(t, "ingester/lost+found").CheckReplicationFactor(3, 0))
}
