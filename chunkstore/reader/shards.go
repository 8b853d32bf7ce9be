package reader

import (
	"slices"

	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

// forShard returns a view without the blocks and rollups that cannot have series of the shard in hints. It
// returns v if there are none. The skipped blocks cause no request to the bucket or to a store-gateway.
func (v *querier) forShard(hints *storage.SelectHints) *querier {
	// Blocks are split by the low bits of the hash. The hints fix as many bits as ShardCount has factors of 2.
	powerOfTwo := hints.ShardCount & -hints.ShardCount
	skipped := func(b manifest.Block) bool {
		shard := b.QueryShard()
		common := min(uint64(shard.Count), powerOfTwo)
		return uint64(shard.Index)%common != hints.ShardIndex%common
	}
	if powerOfTwo <= 1 || !slices.ContainsFunc(v.blocks, skipped) {
		return v
	}

	view := &querier{tenant: v.tenant, deletions: v.deletions, mint: v.mint, maxt: v.maxt}
	for i, b := range v.blocks {
		if skipped(b) {
			continue
		}
		view.blocks = append(view.blocks, b)
		if v.parts != nil {
			view.parts = append(view.parts, v.parts[i])
		}
	}
	view.session = v.session.WithBlocks(view.blocks)
	return view
}
