package reader

import (
	"errors"

	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/tombstones"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tombstone"
)

// Part is a block or a rollup that a selector reads.
type Part struct {
	Block manifest.Block
	// Deletions are removed from the samples. They may be nil.
	Deletions *tombstone.Set
	// Skip holds the time ranges that other parts provide.
	Skip tombstones.Intervals
}

// PartReader is implemented by the queriers of a Reader. It lets each selector of a query read its own
// mix of blocks and rollups.
type PartReader interface {
	// WithParts returns a view that reads parts instead of the querier's blocks. The view shares the
	// querier's time range, memory and limits. It is valid until the querier is closed, and must not be
	// closed itself.
	WithParts(parts []Part) storage.ChunkQuerier
}

// WithParts implements PartReader.
func (v *querier) WithParts(parts []Part) storage.ChunkQuerier {
	blocks := make([]manifest.Block, len(parts))
	for i := range parts {
		blocks[i] = parts[i].Block
	}
	return &querier{
		tenant: v.tenant, blocks: blocks, parts: parts, mint: v.mint, maxt: v.maxt,
		session: v.session.WithBlocks(blocks),
	}
}

// WithBlocks implements Session.
func (s *session) WithBlocks(blocks []manifest.Block) Session {
	return &session{s.sessionState, blocks}
}

// objectKey returns the key of an object of the block or rollup.
func (p blockPages) objectKey(name string) string {
	if p.rollup {
		return block.RollupPrefix(p.tenant, p.id) + name
	}
	return block.Key(p.tenant, p.id, name)
}

// reportRollup calls Config.OnBadRollup if p belongs to a rollup that err shows to be missing or corrupt.
// It reports whether that is the case.
func (p blockPages) reportRollup(err error) bool {
	bad := p.rollup && (errors.Is(err, ErrGone) || isCorruption(err))
	if bad && p.l.cfg.OnBadRollup != nil {
		p.l.cfg.OnBadRollup(p.tenant, p.id, err)
	}
	return bad
}
