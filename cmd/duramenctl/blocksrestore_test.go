package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

func TestBlocksRestore(t *testing.T) {
	dir, ids := bucketOfTenants(t, 2, "a")
	backup, id := t.TempDir(), ids["a"][0]
	require.NoError(t, os.CopyFS(backup, os.DirFS(dir)))
	blockDir := filepath.Join(dir, "a", id.String())
	require.NoError(t, os.RemoveAll(blockDir))
	args := []string{"restore", "-from=" + backup, "-bucket=" + dir, "a", id.String(), ids["a"][1].String()}

	flipBit(t, backup, "a", id, "chunks/000001", 30)
	code, _, errs := runBlocks(t, args...)
	require.Equal(t, cli.ExitCheckFailed, code, errs)
	require.NoDirExists(t, blockDir, "a corrupt backup must not be copied")

	flipBit(t, backup, "a", id, "chunks/000001", 30)
	code, out, errs := runBlocks(t, args...)
	require.Zero(t, code, errs)
	require.Regexp(t, ": restored\n.*: already intact\n", out)
	code, out, _ = runBlocks(t, "check", "-bucket="+dir)
	require.Zero(t, code, out)
}
