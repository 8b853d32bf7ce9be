package migrate

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDataDirOnlyAddsFiles(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, DataDir(dir), "a single node has no ring")

	require.NoError(t, os.Mkdir(filepath.Join(dir, ringDir), 0o755))
	files := map[string]string{"member.json": "identity", "members.json": "old table", "gossip.json": "new table"}
	for name, content := range files {
		require.NoError(t, os.WriteFile(filepath.Join(dir, ringDir, name), []byte(content), 0o644))
	}
	files["identity.json"] = "identity"
	for range 2 {
		require.NoError(t, DataDir(dir))
		for name, want := range files {
			got, err := os.ReadFile(filepath.Join(dir, ringDir, name))
			require.NoError(t, err)
			require.Equal(t, want, string(got), name)
		}
	}
}
