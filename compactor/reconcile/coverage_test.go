package reconcile

import (
	"testing"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

func TestCoverage(t *testing.T) {
	newBlock := func(n int, shard string, sources ...int) *manifest.Block {
		return &manifest.Block{ULID: id(n), Shard: shard, Sources: ids(sources...)}
	}
	c := newCoverage([]manifest.RemovedBlock{{ULID: id(7), Dropped: true}, {ULID: id(8)}})
	c.Add(newBlock(10, "", 0, 1, 20))
	c.Add(newBlock(11, "1_of_2", 2))
	for _, x := range []struct {
		block             *manifest.Block
		covered, replaced bool
	}{
		{newBlock(0, "", 0), true, true},
		{newBlock(30, "", 0, 1), true, true},
		{newBlock(30, "1_of_2", 0, 1), true, true},
		{newBlock(30, "", 0, 3), false, false},
		{newBlock(30, "1_of_2", 2), true, true},
		{newBlock(30, "2_of_2", 2), false, false},
		{newBlock(2, "", 2), false, true}, // One shard does not cover a source, but it can replace a marked block.
		{newBlock(30, "", 0, 7), true, false},
		{newBlock(30, "", 0, 8), false, false}, // Source 8 was removed, but not dropped.
		// The block is a source of a tracked block, so its own sources do not matter.
		{newBlock(20, "", 3), true, false},
	} {
		require.Equal(t, x.covered, c.covers(x.block), "covers %v", x.block)
		require.Equal(t, x.replaced, c.replaced(x.block), "replaced %v", x.block)
	}
}

// TestPlanPrefersBlocksWithMostSources repeats the plan to cover different map iteration orders.
func TestPlanPrefersBlocksWithMostSources(t *testing.T) {
	for range 50 {
		s := &planInput{
			manifest: &manifest.Manifest{Tenant: testTenant}, now: start,
			listing: &listing{dirs: map[ulid.ULID]*blockDir{}}, candidates: map[ulid.ULID]*candidate{},
		}
		for n, sources := range map[int][]int{0: {0}, 1: {1}, 2: {0, 1}, 3: {0, 1, 4}, 4: {4}, 5: {5}} {
			s.listing.dir(id(n))
			s.candidates[id(n)] = &candidate{
				verdict:     verdictComplete,
				hasFileList: true,
				block:       manifest.Block{ULID: id(n), Level: 1, Sources: ids(sources...)},
			}
		}
		p := makePlan(s)
		var got []ulid.ULID
		for _, b := range p.change.Add {
			got = append(got, b.ULID)
		}
		require.Equal(t, ids(3, 5), got)
		require.Equal(t, 4, p.excluded[excludedCovered])
	}
}
