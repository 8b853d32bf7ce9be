package reconcile

import (
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

// TestKeepUntilDelaysDeletion checks that a removed block keeps its objects and gets no deletion
// mark until KeepUntil, and is then deleted normally.
func TestKeepUntilDelaysDeletion(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 1}, spec{n: 2})
	put(t, f.bkt, block.MarkKey(testTenant, id(1), block.NoCompactMarkName), `{}`)
	keep := map[ulid.ULID]int64{id(1): f.now().Add(45 * 24 * time.Hour).UnixMilli()}
	_, err := f.o.Swap(t.Context(), testTenant, manifest.Change{Drop: ids(1), KeepUntil: keep})
	require.NoError(t, err)
	before := listKeys(t, f.bkt, block.Prefix(testTenant, id(1)))
	for range 44 {
		f.advance(24 * time.Hour)
		m := f.scan()
		require.Len(t, m.Removed, 1)
	}
	require.Equal(t, 1, f.excludedCount(excludedKept))
	require.Equal(t, before, listKeys(t, f.bkt, block.Prefix(testTenant, id(1))))
	require.Empty(t, listKeys(t, f.bkt, block.MarkKey(testTenant, id(1), block.DeletionMarkName)))

	for range 6 {
		f.advance(24 * time.Hour)
		f.scan()
	}
	require.Empty(t, listKeys(t, f.bkt, block.Prefix(testTenant, id(1))))
	require.Empty(t, listKeys(t, f.bkt, testTenant+"/markers/"), "the marks of a forgotten block must be deleted")
	require.Empty(t, f.scan().Removed)
	require.Zero(t, f.excludedCount(excludedKept))
}

// TestKeptBlockWithoutObjects checks that a scan succeeds if a kept block has no objects.
func TestKeptBlockWithoutObjects(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 1}, spec{n: 2})
	keep := map[ulid.ULID]int64{id(1): f.now().Add(45 * 24 * time.Hour).UnixMilli()}
	_, err := f.o.Swap(t.Context(), testTenant, manifest.Change{Drop: ids(1), KeepUntil: keep})
	require.NoError(t, err)
	require.NoError(t, block.Delete(t.Context(), f.bkt, testTenant, id(1)))
	for range 4 {
		f.advance(24 * time.Hour)
		require.Len(t, f.scan().Removed, 1)
	}
	f.advance(42 * 24 * time.Hour)
	require.Empty(t, f.scan().Removed)
}

func TestIncompleteBlocksReportsMissingObjects(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 1}, spec{n: 2})
	f.scan()
	require.Empty(t, f.r.IncompleteBlocks(testTenant))
	require.NotNil(t, f.r.IncompleteBlocks(testTenant))
	require.NoError(t, f.bkt.Delete(t.Context(), block.Key(testTenant, id(2), block.MetaName)))
	f.advance(time.Hour)
	f.scan()
	corrupt := f.r.IncompleteBlocks(testTenant)
	require.Len(t, corrupt, 1)
	require.Contains(t, corrupt, id(2))
	require.Nil(t, f.r.IncompleteBlocks("nobody"), "the tenant was never scanned")
}

// TestInputsAreKeptWhileOutputIsCorrupt checks that compaction inputs are deleted only while their
// output is intact.
func TestInputsAreKeptWhileOutputIsCorrupt(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: ingester}, spec{n: 1, writer: ingester}, spec{n: 2})
	merged := f.put(spec{n: 10, sources: []int{0, 1}, writer: compactor})
	change := manifest.Change{Add: []manifest.Block{merged}, Replace: ids(0, 1)}
	_, err := f.o.Swap(t.Context(), testTenant, change)
	require.NoError(t, err)
	_, err = f.o.Swap(t.Context(), testTenant, manifest.Change{Drop: ids(2)})
	require.NoError(t, err)
	f.scan()
	index := block.Key(testTenant, id(10), block.IndexName)
	content := mustGet(t, f.bkt, index)
	require.NoError(t, f.bkt.Delete(t.Context(), index))
	for range 3 {
		f.advance(24 * time.Hour)
		f.scan()
	}
	require.NotEmpty(t, f.objects(0))
	require.NotEmpty(t, f.objects(1))
	require.Empty(t, f.objects(2), "an unrelated block must be deleted")
	require.Equal(t, 2, f.excludedCount(excludedKept))

	put(t, f.bkt, index, content)
	f.advance(24 * time.Hour)
	f.scan()
	require.Empty(t, f.objects(0))
	require.Empty(t, f.objects(1))
	require.Zero(t, f.excludedCount(excludedKept))
}

// TestBlockIsAdoptedWithNoCompactMark checks that a compactor never sees an adopted block without
// its no-compact reason.
func TestBlockIsAdoptedWithNoCompactMark(t *testing.T) {
	f := newFixture(t)
	f.put(spec{n: 0})
	put(t, f.bkt, block.MarkKey(testTenant, id(0), block.NoCompactMarkName), `{"reason":"large"}`)
	f.advance(settleTime)
	f.requireListed(0)
	m := f.scan()
	require.Equal(t, "marked by a peer: large", m.Blocks[0].NoCompact)
	require.Equal(t, m.Version, m.Blocks[0].AddedVersion, "the block must be added with the reason already set")
}

// TestNoCompactMarkAddedWhileBlockSettles checks that the cached result of an earlier scan does not
// hide a new mark.
func TestNoCompactMarkAddedWhileBlockSettles(t *testing.T) {
	f := newFixture(t)
	f.put(spec{n: 0, noList: true})
	f.requireListed()
	require.Equal(t, 1, f.excludedCount(excludedSettling))
	put(t, f.bkt, block.Key(testTenant, id(0), block.NoCompactMarkName), `{"reason":"manual"}`)
	f.advance(settleTime)
	m := f.scan()
	require.Equal(t, "marked by a peer: manual", m.Blocks[0].NoCompact)
	require.Equal(t, m.Version, m.Blocks[0].AddedVersion, "the block must be added with the reason already set")
}
