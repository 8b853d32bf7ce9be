package reconcile

import (
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
)

func (f *fixture) requireForeign(ns ...int) {
	f.t.Helper()
	var found []int
	for id := range f.r.ForeignDeletions(testTenant) {
		found = append(found, int(id[15]))
	}
	require.ElementsMatch(f.t, ns, found)
}

// TestForeignMarkOnOwnBlock checks that a Duramen block with a foreign deletion mark stays listed
// until another block has its samples. ForeignDeletions must report it for a day.
func TestForeignMarkOnOwnBlock(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: ingester}, spec{n: 1, sources: []int{1, 2}, writer: compactor}, spec{n: 3})
	f.requireListed(0, 1, 3)
	f.requireForeign()
	mark(t, f.bkt, 0)
	markGlobally(t, f.bkt, 1)
	mark(t, f.bkt, 3) // A foreign block.
	f.requireListed(0, 1, 3)
	f.requireForeign() // The other system's compaction output may not be visible yet.
	f.advance(settleTime)
	f.requireListed(0, 1, 3)
	f.requireForeign(0, 1)
	require.EqualValues(t, 2, testutil.ToFloat64(f.r.metrics.foreign))
	f.advance(unreplacedWait)
	f.requireListed(0, 1)

	require.NoError(t, f.bkt.Delete(t.Context(), block.Key(testTenant, id(0), block.DeletionMarkName)))
	f.requireListed(0, 1)
	f.requireForeign(1)
	f.advance(foreignActiveFor)
	f.requireForeign()
	f.requireListed(0, 1)
	require.EqualValues(t, 1, testutil.ToFloat64(f.r.metrics.foreign), "the gauge must still report the block")

	f.put(spec{n: 10, sources: []int{1, 2}}) // The other system's compaction output.
	f.requireListed(0, 10)
	require.Zero(t, testutil.ToFloat64(f.r.metrics.foreign))
}

// TestForeignDeletionOfOwnBlock checks that a meta.json that disappears counts as a foreign
// deletion, even if the other objects remain.
func TestForeignDeletionOfOwnBlock(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: ingester}, spec{n: 1, writer: ingester}, spec{n: 2, writer: ingester},
		spec{n: 3, writer: ingester})
	// A loss before the first scan counts only as corruption.
	require.NoError(t, block.Delete(t.Context(), f.bkt, testTenant, id(3)))
	f.requireListed(0, 1, 2, 3)
	f.requireForeign()
	require.EqualValues(t, 1, testutil.ToFloat64(f.r.metrics.corrupt))
	meta := block.Key(testTenant, id(0), block.MetaName)
	content := mustGet(t, f.bkt, meta)
	require.NoError(t, f.bkt.Delete(t.Context(), meta))
	// A missing index counts only as corruption.
	require.NoError(t, f.bkt.Delete(t.Context(), block.Key(testTenant, id(2), block.IndexName)))
	f.requireListed(0, 1, 2, 3)
	f.requireForeign(0)
	require.EqualValues(t, 3, testutil.ToFloat64(f.r.metrics.corrupt))
	f.advance(20 * time.Hour)
	require.NoError(t, block.Delete(t.Context(), f.bkt, testTenant, id(1)))
	f.requireListed(0, 1, 2, 3)
	f.requireForeign(0, 1)
	f.advance(5 * time.Hour)
	f.requireListed(0, 1, 2, 3)
	f.requireForeign(1)
	put(t, f.bkt, meta, content)
	f.requireListed(0, 1, 2, 3)
	f.advance(20 * time.Hour)
	f.requireListed(0, 1, 2, 3)
	f.requireForeign()
	require.EqualValues(t, 1, testutil.ToFloat64(f.r.metrics.foreign))
}
