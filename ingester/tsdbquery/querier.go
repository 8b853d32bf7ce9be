// Package tsdbquery selects series and chunks from the head and the local blocks of one Prometheus
// TSDB. It returns the same data as tsdb.DB.ChunkQuerier, but reads the blocks about three times as
// fast because it decodes their memory-mapped files directly.
package tsdbquery

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/internal/samplemerge"
)

// Opener opens queriers over a TSDB. The TSDB says what a query reads, for only it knows what it is about to cut or to delete, and
// reads its head. The blocks are read here: Prometheus takes three times as long for these and for the merge.
type Opener struct {
	mapped mappedBlocks

	// mu is held while a querier is opened, because Prometheus does not say for which one it opens a block.
	mu      sync.Mutex
	opening *tsdbQuerier // nil when the TSDB is asked by another
}

// OpenBlock is a tsdb.BlockChunkQuerierFunc.
func (o *Opener) OpenBlock(b tsdb.BlockReader, mint, maxt int64) (storage.ChunkQuerier, error) {
	q, err := tsdb.NewBlockChunkQuerier(b, mint, maxt)
	block, ok := b.(*tsdb.Block)
	if err != nil || !ok || o.opening == nil {
		return q, err
	}
	ours := &blockQuerier{ChunkQuerier: q, block: block}
	if ours.index, err = block.Index(); err != nil {
		return nil, errors.Join(err, q.Close())
	}
	o.opening.blocks = append(o.opening.blocks, ours)
	if block.Meta().Stats.NumTombstones == 0 {
		if ours.files, err = o.mapped.of(block); err != nil {
			return nil, fmt.Errorf("map block %s: %w", block, err)
		}
	}
	return storage.NoopChunkedQuerier(), nil
}

// Open returns a querier for mint ≤ t ≤ maxt in milliseconds.
func (o *Opener) Open(db *tsdb.DB, mint, maxt int64) (storage.ChunkQuerier, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	q := &tsdbQuerier{mint: mint, maxt: maxt}
	o.opening = q
	head, err := db.ChunkQuerier(mint, maxt)
	o.opening = nil
	var all []storage.ChunkQuerier
	for _, b := range q.blocks {
		all = append(all, b)
		if err != nil {
			err = errors.Join(err, b.Close())
		}
	}
	if err != nil {
		return nil, err
	}
	q.head, q.ChunkQuerier = head, storage.NewMergeChunkQuerier(append(all, head), nil, samplemerge.ChunkSeries)
	return q, nil
}

// MappedBlocks returns the number of blocks whose files are currently mapped.
func (o *Opener) MappedBlocks() int {
	o.mapped.mu.Lock()
	defer o.mapped.mu.Unlock()
	return len(o.mapped.files)
}

// tsdbQuerier is a querier over the head and the blocks of a TSDB. Names and values of labels are Prometheus' business.
type tsdbQuerier struct {
	storage.ChunkQuerier
	head       storage.ChunkQuerier // which does nothing when the times are before it
	blocks     []*blockQuerier
	mint, maxt int64
}

// Select returns chunks whole.
func (q *tsdbQuerier) Select(ctx context.Context, sorted bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.ChunkSeriesSet {
	wanted := storage.SelectHints{Start: q.mint, End: q.maxt}
	if hints != nil {
		wanted = *hints
	}
	wanted.DisableTrimming = true
	head := &headSet{ChunkSeriesSet: q.head.Select(ctx, sorted || len(q.blocks) > 0, &wanted, slices.Clone(matchers)...)}
	sets := []storage.ChunkSeriesSet{head}
	for _, b := range q.blocks {
		sets = append(sets, b.list(ctx, &wanted, &head.given, slices.Clone(matchers)))
	}
	return samplemerge.Sets(sets, wanted.Limit)
}

// headSet makes each series once, however often it is asked for, and notes its labels for the blocks.
type headSet struct {
	storage.ChunkSeriesSet
	current storage.ChunkSeries
	given   labels.Labels
}

func (s *headSet) At() storage.ChunkSeries { return s.current }

func (s *headSet) Next() bool {
	if !s.ChunkSeriesSet.Next() {
		return false
	}
	s.current = s.ChunkSeriesSet.At()
	s.given = s.current.Labels()
	return true
}
