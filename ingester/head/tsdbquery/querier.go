// Package tsdbquery selects series and chunks from the head and the local blocks of one Prometheus
// TSDB. It returns the same data as tsdb.DB.ChunkQuerier, but reads the blocks about three times as
// fast because it decodes their memory-mapped files directly. The entry point is Opener.
package tsdbquery

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
)

// Opener opens queriers for one TSDB that are three times as fast as Prometheus' own at reading
// blocks and merging series. The TSDB must use OpenBlock as its BlockChunkQuerierFunc. The zero
// value is ready to use.
//
// Choosing the blocks for a query and reading the head are left to the TSDB, because only the TSDB
// knows about running compactions and deletions.
type Opener struct {
	mapped mappedBlocks

	// mu is held during Open, because Prometheus does not pass the query to OpenBlock.
	mu      sync.Mutex
	opening *tsdbQuerier // the querier that Open is building; nil for other callers of the TSDB
}

// OpenBlock is the tsdb.BlockChunkQuerierFunc that the Prometheus TSDB calls for each block of a
// query.
//
// During a call to Opener.Open, it sets on-disk blocks aside to be read by this package's faster
// code. It returns an empty querier for them, so that the TSDB does not read them too. In all other
// cases, including the head, it returns Prometheus' standard querier.
func (o *Opener) OpenBlock(b tsdb.BlockReader, mint, maxt int64) (storage.ChunkQuerier, error) {
	q, err := tsdb.NewBlockChunkQuerier(matchingBlock{b}, mint, maxt)
	if err != nil {
		return nil, err
	}
	block, ok := b.(*tsdb.Block)
	if !ok || o.opening == nil {
		return matchingQuerier{q}, nil
	}

	direct := &blockQuerier{ChunkQuerier: q, block: block}
	if direct.index, err = block.Index(); err != nil {
		return nil, errors.Join(err, q.Close())
	}
	o.opening.blocks = append(o.opening.blocks, direct)
	if block.Meta().Stats.NumTombstones == 0 {
		if direct.files, err = o.mapped.get(block); err != nil {
			return nil, fmt.Errorf("memory-map block %s: %w", block, err)
		}
	}
	return storage.NoopChunkedQuerier(), nil
}

// Filter changes the series of one block before they are merged with the others. The head has the zero ULID.
type Filter func(ctx context.Context, block ulid.ULID, set storage.ChunkSeriesSet) storage.ChunkSeriesSet

// Open returns a querier over the head and the blocks of db. mint and maxt are inclusive, in
// milliseconds. The filter applies to Select, and may be nil. The caller must close the querier.
func (o *Opener) Open(db *tsdb.DB, mint, maxt int64, filter Filter) (storage.ChunkQuerier, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	q := &tsdbQuerier{mint: mint, maxt: maxt, filter: filter}
	late := overlapsOutOfOrder(db.Head(), mint, maxt) // A compaction can reset the range during the next call.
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
	q.head = head
	if late {
		head = wholeHeadLabels{head, db.Head()}
	}
	q.ChunkQuerier = storage.NewMergeChunkQuerier(append(all, head), nil, samplemerge.ChunkSeries)
	return q, nil
}

// MappedBlocks returns the number of blocks whose files are currently memory-mapped.
func (o *Opener) MappedBlocks() int {
	o.mapped.mu.Lock()
	defer o.mapped.mu.Unlock()
	return len(o.mapped.files)
}

// tsdbQuerier is a storage.ChunkQuerier over the head and the blocks of a TSDB. The embedded
// Prometheus querier serves label names and values.
type tsdbQuerier struct {
	storage.ChunkQuerier
	head       storage.ChunkQuerier // empty if the time range ends before the head
	blocks     []*blockQuerier
	mint, maxt int64
	filter     Filter
}

// Select implements storage.ChunkQuerier. It returns whole chunks, which may contain samples
// outside the time range.
func (q *tsdbQuerier) Select(ctx context.Context, sorted bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.ChunkSeriesSet {
	selectHints := storage.SelectHints{Start: q.mint, End: q.maxt}
	if hints != nil {
		selectHints = *hints
	}
	selectHints.DisableTrimming = true

	head := &headSeriesSet{
		ChunkSeriesSet: selectFiltered(ctx, q.head, sorted || len(q.blocks) > 0, selectHints, matchers),
	}
	sets := []storage.ChunkSeriesSet{head}
	for _, b := range q.blocks {
		sets = append(sets, b.selectSeries(ctx, &selectHints, &head.lastLabels, matchers))
	}
	if q.filter != nil {
		sets[0] = q.filter(ctx, ulid.ULID{}, head)
		for i, b := range q.blocks {
			sets[i+1] = q.filter(ctx, b.block.Meta().ULID, sets[i+1])
		}
	}
	return samplemerge.Sets(sets, selectHints.Limit)
}

// headSeriesSet wraps the series set of the head. It remembers the labels of the current series, so
// that the same series in a local block can share them instead of allocating a copy. It calls the
// wrapped At only once per series.
type headSeriesSet struct {
	storage.ChunkSeriesSet
	current    storage.ChunkSeries
	lastLabels labels.Labels
}

func (s *headSeriesSet) At() storage.ChunkSeries { return s.current }

func (s *headSeriesSet) Next() bool {
	if !s.ChunkSeriesSet.Next() {
		return false
	}
	s.current = s.ChunkSeriesSet.At()
	s.lastLabels = s.current.Labels()
	return true
}
