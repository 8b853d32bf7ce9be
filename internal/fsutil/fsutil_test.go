package fsutil

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
)

func TestWriteFileReplaces(t *testing.T) {
	dir := t.TempDir()
	name := filepath.Join(dir, "state.json")
	for _, content := range []string{"first", "2"} {
		require.NoError(t, WriteFile(name, []byte(content)))
		got, err := os.ReadFile(name)
		require.NoError(t, err)
		require.Equal(t, content, string(got))
	}
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Len(t, entries, 1, "no temporary file must remain")
	require.Error(t, WriteFile(filepath.Join(dir, "none", "state.json"), nil))
}

func TestJSON(t *testing.T) {
	name := filepath.Join(t.TempDir(), "state.json")
	var got []int
	require.ErrorIs(t, ReadJSON(name, &got), fs.ErrNotExist)
	require.NoError(t, WriteJSON(name, []int{1, 2}))
	require.NoError(t, ReadJSON(name, &got))
	require.Equal(t, []int{1, 2}, got)
	require.NoError(t, WriteFile(name, nil))
	require.ErrorIs(t, ReadJSON(name, &got), ErrCorrupt)
	require.Error(t, WriteJSON(name, make(chan int)))
}

func TestRemove(t *testing.T) {
	name := filepath.Join(t.TempDir(), "marker")
	require.NoError(t, WriteFile(name, nil))
	require.NoError(t, Remove(name))
	require.NoFileExists(t, name)
	require.NoError(t, Remove(name), "Remove must be idempotent")
}

func TestRequireSpace(t *testing.T) {
	dir := t.TempDir()
	free, size, err := Space(dir)
	require.NoError(t, err)
	require.Positive(t, free)
	require.LessOrEqual(t, free, size)
	require.NoError(t, RequireSpace(dir, 1, 0))
	for need, reserve := range map[int64]int64{1 << 60: 0, 1: 1 << 60} {
		err := RequireSpace(dir, need, reserve)
		require.Equal(t, errkind.Unavailable, errkind.Of(err))
		require.ErrorContains(t, err, "must stay free")
	}
	require.Equal(t, errkind.Unavailable, errkind.Of(RequireSpace(filepath.Join(dir, "missing"), 1, 0)))
}
