package ingester

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
)

// errOOOPaused means that a push must wait for the end of an oooPause.
var errOOOPaused = errors.New(
	"cannot append out-of-order samples in this phase of a head compaction; retry later")

// oooPause tracks the two phases of a head compaction in which no out-of-order sample may be appended. The zero
// value is ready to use, and is safe for concurrent use.
//
// guardChunkFiles describes one phase. In the other, an out-of-order compaction selects the series and time
// ranges to compact. Prometheus visits each series once, but later drops all
// chunks that are older than the newest selected chunk. A chunk that a series completes after its visit would
// be dropped without being in a block.
type oooPause struct {
	done atomic.Pointer[chan struct{}] // nil unless a pause is running
}

// begin starts a pause. The caller must hold appender.mu, so that no append is running.
func (p *oooPause) begin() { p.done.Store(new(make(chan struct{}))) }

// end ends the running pause, if there is one.
func (p *oooPause) end() {
	if done := p.done.Swap(nil); done != nil {
		close(*done)
	}
}

func (p *oooPause) running() bool { return p.done.Load() != nil }

// wait returns when the running pause has ended or ctx is done.
func (p *oooPause) wait(ctx context.Context) {
	if done := p.done.Load(); done != nil {
		select {
		case <-*done:
		case <-ctx.Done():
		}
	}
}

// newCompactorFunc returns the constructor of a TSDB's compactor. Prometheus does not report the end of a selection,
// so the compactor ends the pause before it writes a block. Pushes can then continue during the slow part.
func newCompactorFunc(pause *oooPause, progress *compactionProgress) tsdb.NewCompactorFunc {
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
		return notifyingCompactor{c, pause.end, progress}, nil
	}
}

// notifyingCompactor calls beforeWrite each time that it starts to write a block.
type notifyingCompactor struct {
	tsdb.Compactor

	beforeWrite func()
	progress    *compactionProgress
}

func (c notifyingCompactor) Write(
	dir string, b tsdb.BlockReader, mint, maxt int64, base *tsdb.BlockMeta,
) ([]ulid.ULID, error) {
	c.beforeWrite()
	c.progress.busy.Store(true)
	defer c.progress.busy.Store(false)
	return c.Compactor.Write(dir, b, mint, maxt, base)
}
