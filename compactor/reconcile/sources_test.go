package reconcile

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
)

// newArchivedFixture lists block 1000 with archived sources, and returns these sources.
func newArchivedFixture(t *testing.T, writer string) (f *fixture, sources []int) {
	f = newFixture(t)
	for n := range 200 {
		sources = append(sources, n)
	}
	f.add(spec{n: 1000, sources: sources, writer: writer})
	f.advance(24 * time.Hour)
	_, err := f.o.ArchiveSources(t.Context(), f.scan())
	require.NoError(t, err)
	require.True(t, f.scan().Blocks[0].SourcesUnloaded())
	return f, sources
}

func TestScanComparesUnlistedBlocksWithArchivedSources(t *testing.T) {
	f, _ := newArchivedFixture(t, "compactor/a")
	f.put(spec{n: 1001, sources: []int{1, 2}})
	f.put(spec{n: 1002, sources: []int{3, 4}, writer: "compactor/b"})
	f.advance(orphanAge)
	f.requireListed(1000)
	require.Empty(t, f.objects(1002), "the unused output is covered")

	require.NoError(t, f.bkt.Delete(t.Context(), block.Key(testTenant, id(1000), block.MetaName)))
	f.put(spec{n: 300, writer: ingester})
	f.requireListed(1000, 300)
	require.Contains(t, f.r.IncompleteBlocks(testTenant), id(1000))
}

func TestScanReplacesForeignBlockWithArchivedSources(t *testing.T) {
	f, sources := newArchivedFixture(t, "")
	f.put(spec{n: 1001, sources: append(sources, 200)})
	mark(t, f.bkt, 1000)
	f.advance(settleTime)
	f.requireListed(1001)
}

func TestRebuildKeepsSourcesArchived(t *testing.T) {
	f, _ := newArchivedFixture(t, "compactor/a")
	f.put(spec{n: 7, writer: ingester})
	before := f.scan()
	r, err := Rebuild(t.Context(), f.bkt, f.o, testTenant, RebuildOptions{AcceptLostTombstones: true, Force: true})
	require.NoError(t, err)
	require.Equal(t, before.Blocks, r.Manifest.Blocks)
}
