package manifest

import (
	"testing"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
)

// withBlocks returns the version that results from adding the blocks to m, and the result for each
// block.
func (m *Manifest) withBlocks(blocks []Block, addedAt int64, swapID string) (*Manifest, []AddResult) {
	d := m.draft(addedAt, swapID)
	var edits []edit
	results := make([]AddResult, len(blocks))
	for i, b := range blocks {
		edits = append(edits, addEdit(b, &sourceScope{}, &results[i]))
	}
	d.applyAll(edits)
	return d.finish(), results
}

func TestWithBlocks(t *testing.T) {
	empty := &Manifest{Tenant: "acme"}
	m1, results := empty.withBlocks([]Block{testBlock(3), testBlock(1), testBlock(3)}, 1000, "id-1")
	require.Equal(t, []AddResult{{Version: 1}, {Version: 1}, {Version: 1}}, results)
	require.Equal(t, "acme", m1.Tenant)
	require.EqualValues(t, 1, m1.Version)
	require.Equal(t, "id-1", m1.SwapID)
	require.Len(t, m1.Blocks, 2, "a duplicate block must be listed once")
	require.Equal(t, testBlock(1).ULID, m1.Blocks[0].ULID, "sorted by time")
	require.EqualValues(t, 1000, m1.Blocks[0].AddedAt)
	require.NoError(t, m1.validate())
	require.Empty(t, empty.Blocks, "the base version must not be modified")

	m2, results := m1.withBlocks([]Block{testBlock(2), testBlock(1)}, 2000, "id-2")
	require.Equal(t, []AddResult{{Version: 2}, {Version: 1}}, results)
	require.Len(t, m2.Blocks, 3)
	require.Len(t, m1.Blocks, 2)

	same, results := m2.withBlocks([]Block{testBlock(2)}, 3000, "id-3")
	require.Same(t, m2, same, "adding a known block must not create a version")
	require.Equal(t, []AddResult{{Version: 2}}, results)
}

func TestCoveredBlocksAreNotAddedAgain(t *testing.T) {
	merged := testBlock(7)
	merged.Level, merged.Sources = 2, []ulid.ULID{testBlock(1).ULID, testBlock(2).ULID}
	merged.AddedVersion = 5
	m := &Manifest{
		Tenant: "acme", Version: 9, SwapID: "x", Blocks: []Block{merged},
		Removed: []RemovedBlock{{ULID: testBlock(3).ULID, RemovedAt: 1}},
	}
	same, results := m.withBlocks([]Block{testBlock(1), testBlock(2), testBlock(3)}, 1, "y")
	require.Same(t, m, same)
	require.Equal(t, []AddResult{{5, true}, {5, true}, {9, true}}, results)

	next, results := m.withBlocks([]Block{testBlock(3), testBlock(4), testBlock(3)}, 1, "y")
	require.EqualValues(t, 10, next.Version)
	require.Equal(t, m.Removed, next.Removed, "removed blocks must stay recorded")
	require.Len(t, next.Blocks, 2)
	for i, result := range results {
		require.Equal(t, i != 1, result.Covered)
		require.LessOrEqual(t, result.Version, next.Version)
	}
}

func TestFind(t *testing.T) {
	m := &Manifest{}
	blocks := []Block{testBlock(0), testBlock(1), testBlock(2), testBlock(3)}
	long := testBlock(9)
	long.MinTime, long.MaxTime = 0, 8*hour
	m, _ = m.withBlocks(append(blocks, long), 0, "x")
	for _, b := range blocks {
		found, ok := m.Find(b.ULID)
		require.True(t, ok)
		require.Equal(t, b.MinTime, found.MinTime)
	}
	_, ok := m.Find(testBlock(8).ULID)
	require.False(t, ok)
}

func TestValidateRejectsInvalidBlocks(t *testing.T) {
	for name, invalidate := range map[string]func(*Block){
		"no ULID":           func(b *Block) { b.ULID = ulid.ULID{} },
		"times":             func(b *Block) { b.MinTime = b.MaxTime + 1 },
		"level":             func(b *Block) { b.Level = 0 },
		"size":              func(b *Block) { b.SizeBytes = -1 },
		"no directory":      func(b *Block) { b.SeriesIndexBytes = 1 },
		"no series index":   func(b *Block) { b.DirectoryBytes = 1 },
		"large directory":   func(b *Block) { b.SeriesIndexBytes, b.DirectoryBytes = 1, 2 },
		"negative sizes":    func(b *Block) { b.SeriesIndexBytes, b.DirectoryBytes = -1, -1 },
		"label has no name": func(b *Block) { b.Labels = map[string]string{"": "x"} },
	} {
		b := testBlock(1)
		invalidate(&b)
		require.Equal(t, errkind.Invalid, errkind.Of(b.validate()), name)
	}
}
