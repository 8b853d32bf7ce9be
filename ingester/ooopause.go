package ingester

import (
	"context"
	"errors"
	"log/slog"
	"slices"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
)

// errOOOPaused means that a push must wait for the end of headCompactor.oooPause. That pause covers the two phases
// of a head compaction in which no out-of-order sample may be appended. It begins while no append is running.
//
// guardChunkFiles describes one phase. In the other, an out-of-order compaction selects the series and time
// ranges to compact. Prometheus visits each series once, but later drops all chunks that are older than the newest
// selected chunk. A chunk that a series completes after its visit would be dropped without being in a block.
var errOOOPaused = errors.New(
	"cannot append out-of-order samples in this phase of a head compaction; retry later")

// newCompactorFunc returns the constructor of a TSDB's compactor. Prometheus does not report the end of a selection,
// so the compactor ends the pause before it writes a block. Pushes can then continue during the slow part.
func newCompactorFunc(owner *headCompactor) tsdb.NewCompactorFunc {
	return func(
		ctx context.Context, reg prometheus.Registerer, log *slog.Logger, ranges []int64, pool chunkenc.Pool,
		o *tsdb.Options,
	) (tsdb.Compactor, error) {
		c, err := tsdb.NewLeveledCompactorWithOptions(ctx, reg, log, ranges, pool, tsdb.LeveledCompactorOptions{
			MaxBlockChunkSegmentSize:    o.MaxBlockChunkSegmentSize,
			EnableOverlappingCompaction: o.EnableOverlappingCompaction,
			FloatChunkEncoding:          func() chunkenc.Encoding { return o.FloatChunkEncoding },
		})
		if err != nil {
			return nil, err
		}
		return notifyingCompactor{c, owner}, nil
	}
}

// notifyingCompactor tells a headCompactor about each block that the TSDB writes.
type notifyingCompactor struct {
	tsdb.Compactor

	owner *headCompactor
}

func (c notifyingCompactor) Write(
	dir string, b tsdb.BlockReader, mint, maxt int64, base *tsdb.BlockMeta,
) ([]ulid.ULID, error) {
	c.owner.oooPause.end()
	c.owner.progress.busy.Store(true)
	defer c.owner.progress.busy.Store(false)
	ids, err := c.Compactor.Write(dir, b, mint, maxt, base)
	if ooo, ok := b.(*tsdb.OOOCompactionHead); ok && len(ids) > 0 {
		c.owner.oooBlock.Store(&oooBlock{ids[0], ooo.LastMmapRef()})
	}
	return ids, err
}

// oooBlock is a block of the running out-of-order compaction. lastChunk is the newest head chunk that the
// compaction covers.
type oooBlock struct {
	id        ulid.ULID
	lastChunk chunks.ChunkDiskMapperRef
}

// compactedOOOChunk returns the newest out-of-order chunk of the head that a reader of the given blocks must skip,
// or 0. The TSDB loads all blocks of a compaction at once. From then on, it can remove their chunks from the head
// without waiting for a new reader.
func (c *headCompactor) compactedOOOChunk(blocks []*tsdb.Block) chunks.ChunkDiskMapperRef {
	written := c.oooBlock.Load()
	if written == nil || !slices.ContainsFunc(blocks, func(b *tsdb.Block) bool { return b.Meta().ULID == written.id }) {
		return 0
	}
	return written.lastChunk
}
