package repair

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/internal/errkind"
)

// TestRepairKeepsMinFreeBytes checks that a repair that lacks disk space fails with a retryable
// error before it writes anything.
func TestRepairKeepsMinFreeBytes(t *testing.T) {
	w, dir := newFixture(t, 5), t.TempDir()
	w.corrupt(t)
	before := keys(t, w.bkt)
	_, err := Run(t.Context(), Config{Merge: merge.Config{Scratch: dir, MinFreeBytes: 1 << 60}}, w.bkt, w.request())
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.ErrorContains(t, err, "must stay free")
	require.Equal(t, before, keys(t, w.bkt))
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, left)
}

// TestRepairRespectsMemoryLimit checks that a block whose symbols exceed the memory limit is left
// unchanged.
func TestRepairRespectsMemoryLimit(t *testing.T) {
	w := newFixture(t, 5)
	w.corrupt(t)
	w.replaceFiles(t, map[string][]byte{block.IndexName: w.file(t, block.IndexName)})
	before := keys(t, w.bkt)
	_, err := Run(t.Context(), Config{Merge: merge.Config{Scratch: w.dir, MaxSymbolBytes: 3 * symbolBytes}},
		w.bkt, w.request())
	var large *merge.TooLarge
	require.ErrorAs(t, err, &large)
	require.Equal(t, errkind.Unprocessable, errkind.Of(err))
	require.Equal(t, before, keys(t, w.bkt))
	_, err = Run(t.Context(), Config{Merge: merge.Config{Scratch: w.dir}}, w.bkt, w.request())
	require.NoError(t, err)
}
