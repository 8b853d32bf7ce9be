// Package tsdbquery selects series and chunks from the head and the local blocks of one Prometheus
// TSDB. It returns the same data as tsdb.DB.ChunkQuerier, several times as fast. It decodes the memory-mapped files
// of the blocks directly, and caches which series match a selector. The entry point is Opener.
//
// The TSDB must have isolation disabled, and must not create series concurrently.
package tsdbquery

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// Opener opens queriers for one TSDB, which must use OpenBlock as its BlockChunkQuerierFunc.
//
// Choosing the blocks for a query is left to the TSDB, because only the TSDB knows about running compactions and
// deletions.
type Opener struct {
	mapped mappedBlocks
	cache  selectionCache

	// mu is held during Open, because Prometheus does not pass the query to OpenBlock.
	mu      sync.Mutex
	opening *tsdbQuerier // the querier that Open is building; nil for other callers of the TSDB
}

// NewOpener returns an Opener whose cache is charged to the tenant. accounts may be nil. The caller must call Close.
func NewOpener(accounts *memaccount.Accounts, tenantID string) *Opener {
	return &Opener{cache: selectionCache{
		accounts: accounts, tenantID: tenantID, charge: accounts.NewCharge(tenantID, memaccount.Selections),
	}}
}

// Expire frees the cached selections that queries no longer use. It must be called regularly.
func (o *Opener) Expire(now time.Time) { o.cache.expire(now) }

// Close frees the cache.
func (o *Opener) Close() { o.cache.close() }

// OpenBlock is the tsdb.BlockChunkQuerierFunc that the Prometheus TSDB calls for the head and for each block of a
// query.
//
// During a call to Opener.Open, it sets the blocks aside. It returns an empty querier for them, so that the TSDB does
// not merge them with the head. For other callers, it returns Prometheus' standard querier.
func (o *Opener) OpenBlock(b tsdb.BlockReader, mint, maxt int64) (_ storage.ChunkQuerier, err error) {
	if o.opening == nil {
		return tsdb.NewBlockChunkQuerier(b, mint, maxt)
	}

	s := &source{cache: &o.cache}
	if s.block, _ = b.(*tsdb.Block); s.block == nil {
		s.head = o.opening.head
	} else if s.files, err = o.mapped.get(s.block); err != nil {
		return nil, fmt.Errorf("memory-map block %s: %w", s.block, err)
	}
	q, err := tsdb.NewBlockChunkQuerier(sourceBlock{b, s}, mint, maxt)
	switch {
	case err != nil:
		return nil, err
	case s.block == nil:
		return part{q, s}, nil
	}
	o.opening.parts = append(o.opening.parts, part{q, s})
	return storage.NoopChunkedQuerier(), nil
}

// part is Prometheus' querier for the head or for one block.
type part struct {
	storage.ChunkQuerier
	// source is nil if the query overlaps out-of-order samples of the head, which only Prometheus can read.
	source *source
}

// Filter changes the series of one block before they are merged with the others. The head has the zero ULID.
type Filter func(ctx context.Context, block ulid.ULID, set storage.ChunkSeriesSet) storage.ChunkSeriesSet

// Open returns a querier over the head and the blocks of db. mint and maxt are inclusive, in
// milliseconds. The filter applies to Select, and may be nil. The caller must close the querier.
func (o *Opener) Open(db *tsdb.DB, mint, maxt int64, filter Filter) (storage.ChunkQuerier, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	q := &tsdbQuerier{head: db.Head(), mint: mint, maxt: maxt, filter: filter}
	late := overlapsOutOfOrder(q.head, mint, maxt) // A compaction can reset the range during the next call.
	o.opening = q
	head, err := db.ChunkQuerier(mint, maxt)
	o.opening = nil

	all := make([]storage.ChunkQuerier, 0, len(q.parts)+1)
	for _, block := range q.parts {
		all = append(all, block)
		if err != nil {
			err = errors.Join(err, block.Close())
		}
	}
	if err != nil {
		return nil, err
	}

	q.hasBlocks = len(q.parts) > 0
	if plain, ok := head.(part); ok {
		q.parts = slices.Insert(q.parts, 0, plain)
	} else if head != storage.NoopChunkedQuerier() {
		q.parts = slices.Insert(q.parts, 0, part{ChunkQuerier: head})
	}
	if late {
		head = wholeHeadLabels{head, o.wholeHead(q.head)}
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
	head       *tsdb.Head
	parts      []part // The head is first, unless the time range ends before it.
	hasBlocks  bool
	mint, maxt int64
	filter     Filter
}

// Select implements storage.ChunkQuerier. It returns whole chunks, which may contain samples
// outside the time range. As in Prometheus, the series are sorted if the querier has blocks.
func (q *tsdbQuerier) Select(ctx context.Context, sorted bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.ChunkSeriesSet {
	wanted := storage.SelectHints{Start: q.mint, End: q.maxt}
	if hints != nil {
		wanted = *hints
	}
	wanted.DisableTrimming, sorted = true, sorted || q.hasBlocks

	var lastLabels labels.Labels
	selectFrom := func(sources ...*source) storage.ChunkSeriesSet {
		rows, err := (&selector{
			sources: sources, matchers: matchers, sorted: sorted,
			shardIndex: wanted.ShardIndex, shardCount: wanted.ShardCount,
		}).rows(ctx)
		if err != nil {
			return storage.ErrChunkSeriesSet(err)
		}
		return &seriesSet{rows: rows, mint: wanted.Start, maxt: wanted.End, lastLabels: &lastLabels}
	}

	var sets []storage.ChunkSeriesSet
	var together []*source
	for _, p := range q.parts {
		switch {
		case p.source == nil:
			sets = append(sets, q.filtered(ctx, ulid.ULID{}, selectFiltered(ctx, p, sorted, wanted, matchers)))
		case !p.source.overlaps(wanted.Start, wanted.End):
		case p.source.hasTombstones:
			sets = append(sets, q.filtered(ctx, p.source.id(), selectFiltered(ctx, p, sorted, wanted, matchers)))
		case q.filter != nil:
			sets = append(sets, q.filter(ctx, p.source.id(), selectFrom(p.source)))
		default:
			together = append(together, p.source)
		}
	}
	if len(together) > 0 {
		sets = append(sets, selectFrom(together...))
	}
	return samplemerge.Sets(sets, wanted.Limit)
}

func (q *tsdbQuerier) filtered(ctx context.Context, id ulid.ULID, set storage.ChunkSeriesSet) storage.ChunkSeriesSet {
	if q.filter == nil {
		return set
	}
	return q.filter(ctx, id, set)
}
