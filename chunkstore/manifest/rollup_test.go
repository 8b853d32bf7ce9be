package manifest

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
)

func testRollup(n int, week int64, blocks ...int) Rollup {
	return Rollup{
		ULID: testBlock(n).ULID, MinTime: week * weekMillis, MaxTime: (week + 1) * weekMillis, Interval: 3_600_000,
		Blocks: ids(blocks...), Series: 1, Samples: 2, Chunks: 3, SizeBytes: 4, SeriesIndexBytes: 6, DirectoryBytes: 5,
		AddedAt: 1_700_000_000_000,
	}
}

func TestAddAndDropRollup(t *testing.T) {
	o, clock := ownerWith(t, testBlock(0), testBlock(1))
	outdated := newTestOwner(o.bkt, clock.now)
	current(t, outdated)
	first, second, replacement := testRollup(10, -1, 0), testRollup(11, 0, 1), testRollup(12, -1, 0, 1)
	for _, r := range []Rollup{second, first, first} {
		require.NoError(t, o.AddRollup(t.Context(), "acme", r))
	}
	pinned := current(t, o)
	require.EqualValues(t, 4, pinned.Version)

	require.ErrorIs(t, o.AddRollup(t.Context(), "acme", testRollup(13, 0, 1, 2)), ErrConflict)
	require.NoError(t, o.AddRollup(t.Context(), "acme", replacement))
	require.Equal(t, []Rollup{replacement, second}, current(t, o).Rollups)
	require.Equal(t, []Rollup{first, second}, pinned.Rollups)

	for range 2 {
		require.NoError(t, outdated.DropRollup(t.Context(), "acme", replacement.ULID))
		require.Equal(t, []Rollup{second}, current(t, o).Rollups)
		require.EqualValues(t, 6, current(t, o).Version)
	}

	restored, err := o.Restore(t.Context(), "acme", *pinned, true)
	require.NoError(t, err)
	require.Empty(t, restored.Rollups)
}

func TestRemovingBlockDropsItsRollups(t *testing.T) {
	for _, change := range []Change{
		{Drop: ids(0)}, {Unlist: ids(0)}, {Add: []Block{testOutput(9, 0)}, Replace: ids(0)},
	} {
		o, _ := ownerWith(t, testBlock(0), testBlock(1))
		rollups := []Rollup{testRollup(10, 0, 0), testRollup(11, 1, 1, 0), testRollup(12, 2, 1)}
		for _, r := range rollups {
			require.NoError(t, o.AddRollup(t.Context(), "acme", r))
		}
		_, err := o.Swap(t.Context(), "acme", change)
		require.NoError(t, err)
		require.Equal(t, rollups[2:], current(t, o).Rollups)

		_, err = o.MarkTenantDeleted(t.Context(), "acme", 0)
		require.NoError(t, err)
		require.NoError(t, o.DropAllBlocks(t.Context(), "acme"))
		require.Nil(t, current(t, o).Rollups)
	}
}

func TestRollupFormat(t *testing.T) {
	m := testManifest()
	m.Rollups = []Rollup{testRollup(10, 0, 1, 2)}
	stored, err := os.ReadFile("testdata/format6")
	require.NoError(t, err)
	decoded, err := Decode(stored)
	require.NoError(t, err)
	require.Equal(t, m, decoded)

	for want, change := range map[string]func(*Rollup){
		"aligned week":       func(r *Rollup) { r.MaxTime++ },
		"interval":           func(r *Rollup) { r.Interval = 0 },
		"blocks are missing": func(r *Rollup) { r.Blocks = nil },
		"out of range":       func(r *Rollup) { r.DirectoryBytes = 0 },
		"not listed":         func(r *Rollup) { r.Blocks = ids(7) },
		"out of order":       func(r *Rollup) { *r = testRollup(11, 0, 2) },
	} {
		m.Rollups = []Rollup{testRollup(10, 0, 1), testRollup(11, 1, 2)}
		change(&m.Rollups[1])
		_, err := Decode(encode(t, m))
		require.ErrorContains(t, err, want)
		require.Equal(t, errkind.Corrupt, errkind.Of(err))
	}
}

func TestPackedFormat(t *testing.T) {
	m := testManifest()
	m.Blocks[0].Packed, m.Blocks[0].UnpackedBytes = true, 5000
	m.Rollups = []Rollup{testRollup(10, 0, 1, 2)}
	m.Rollups[0].Packed = true
	stored, err := os.ReadFile("testdata/format7")
	require.NoError(t, err)
	decoded, err := Decode(stored)
	require.NoError(t, err)
	require.Equal(t, m, decoded)

	stored[len("duramen-manifest ")] = '6'
	_, err = Decode(stored)
	require.ErrorContains(t, err, "format 6 does not match")
}
