package reader

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/parallel"
	"github.com/duramendb/duramen/internal/slab"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// selection holds the matchers, time range and memory usage of one Select call. All blocks that the
// call reads share it.
type selection struct {
	s          *session
	ctx        context.Context //nolint:containedctx // Context of the Select call. Iterators cannot take one.
	cancel     context.CancelFunc
	mint, maxt int64
	matchers   []*labels.Matcher
	hints      storage.SelectHints

	want      int64        // Memory needed to hold all pages and chunks at once.
	pinned    atomic.Int64 // Size of the decoded pages that are kept in memory.
	rereads   atomic.Bool  // True if some pages are not kept and must be read again.
	retained  atomic.Int64 // Other memory that is needed until the session is closed.
	maxPinned int64
	spare     int64 // Memory that the query may still request if the estimate was too low.
	batch     int64 // Size limit for one batch of pages read from a block.

	recent  recentLabels      // Shared labels of recently returned series.
	all     allLabels         // Shared labels of series that had to be sorted.
	blocks  []*blockSelection // One entry per block of the session.
	started bool              // True once the first chunk windows are being fetched.

	floatChunks slab.Of[chunkenc.XORChunk]
}

func (s *session) Select(
	ctx context.Context, hints *storage.SelectHints, matchers ...*labels.Matcher,
) ([]storage.ChunkSeriesSet, error) {
	if s.closed {
		return nil, ErrClosed
	}

	sel := &selection{
		s: s, mint: s.mint, maxt: s.maxt, matchers: matchers, blocks: make([]*blockSelection, len(s.blocks)),
	}
	if hints != nil {
		sel.hints = *hints
		sel.mint, sel.maxt = max(s.mint, hints.Start), min(s.maxt, hints.End)
	}
	sel.ctx, sel.cancel = context.WithCancel(ctx)
	if err := sel.run(); err != nil {
		sel.cancel()
		sel.releaseData()
		s.release(sel.want)
		return nil, s.l.timeoutError(err)
	}

	s.selections = append(s.selections, sel)
	sets := make([]storage.ChunkSeriesSet, len(sel.blocks))
	for i, b := range sel.blocks {
		sets[i] = &blockSet{b: b, cursor: cursor{b: b}}
	}
	return sets, nil
}

// run finds the matching series in all blocks of a query. Each block has an index that stores its
// series in batches, called pages. run determines which pages may contain a match, reserves memory
// for them, and then scans them.
func (sel *selection) run() error {
	s, cost := sel.s, readcost.Of(sel.ctx)
	cost.Add(readcost.Blocks, int64(len(s.blocks)))
	err := s.eachBlock(sel.ctx, s.hasFewCachedDirectories(), func(ctx context.Context, i int) error {
		return retryWithNewIndex(func() error { return sel.plan(ctx, i) })
	})
	if err != nil {
		return err
	}
	if err := sel.checkEstimate(); err != nil {
		return err
	}

	pages := int64(0)
	for _, b := range sel.blocks {
		p, c := b.estimateMemory()
		pages += p
		sel.want += p + c
	}
	if err := s.reserve(sel.ctx, sel.want); err != nil {
		return err
	}

	got := s.share(sel.want)
	fits := got >= sel.want
	sel.maxPinned, sel.batch = pages, math.MaxInt64
	if fits {
		sel.spare = max(s.l.pool.QueryBytes()-s.heldByQuery(), 0)
	} else {
		sel.maxPinned = min(pages, got/2)
		concurrent := min(len(s.blocks), s.l.cfg.ParallelBlocks)
		sel.batch = max((got-sel.maxPinned)/int64(2*concurrent), 1)
	}

	err = s.eachBlock(sel.ctx, sel.hasFewCachedPages(), func(ctx context.Context, i int) error {
		err := sel.blocks[i].pick(ctx, fits)
		if isIndexError(err) {
			sel.blocks[i].undo()
			if err = sel.plan(ctx, i); err == nil {
				err = sel.blocks[i].pick(ctx, fits)
			}
		}
		cost.Add(readcost.BlocksRead, 1)
		return err
	})
	if err != nil {
		return err
	}

	exact := sel.pinned.Load() + sel.retained.Load()
	for _, b := range sel.blocks {
		exact += b.cost
	}
	if !sel.grow(exact) && !sel.grow(2*sel.retained.Load()) {
		return sel.tooManySeries(sel.retained.Load(), s.share(sel.want))
	}
	sel.divideMemory()
	return nil
}

// grow tries to raise the memory of the Select call to n bytes without blocking. It reports whether the
// call has that much memory.
func (sel *selection) grow(n int64) bool {
	if more := n - sel.s.share(sel.want); more > 0 {
		if !sel.s.tryHold(more) {
			return false
		}
		sel.s.wanted += n - sel.want
		sel.want = n
	}
	return true
}

// isIndexError reports whether err indicates that a block's series index file is corrupt or
// missing. Such a file is rebuilt the next time that the block is opened.
func isIndexError(err error) bool {
	return errors.Is(err, ErrCorrupt) || errors.Is(err, errNoSeriesIndex)
}

// retryWithNewIndex calls fn. If fn fails because a block's series index is corrupt or missing, it
// calls fn once more.
func retryWithNewIndex(fn func() error) error {
	if err := fn(); !isIndexError(err) {
		return err
	}
	return fn()
}

// plan opens the series index of block i and determines which of its pages may have series that
// match the query.
func (sel *selection) plan(ctx context.Context, i int) (err error) {
	b := &blockSelection{sel: sel}
	sel.blocks[i] = b
	if !sel.s.blocks[i].Overlaps(sel.mint, sel.maxt) {
		return nil // The hints cover only part of the query range, for example for a selector with an offset.
	}
	if b.blockQuery, err = sel.s.open(ctx, i, sel.matchers); err != nil || b.pages.dir == nil {
		return err
	}
	return b.findCandidates(ctx)
}

// divideMemory splits the memory reserved for one Select call among the blocks that the call reads.
// It sets how many bytes of chunks each block may prefetch, and how much index data may be read at
// once.
func (sel *selection) divideMemory() {
	available := max(sel.s.share(sel.want)-sel.pinned.Load()-sel.retained.Load(), 0)
	total, blocks := int64(0), int64(0)
	for _, b := range sel.blocks {
		if b.count > 0 {
			total, blocks = total+b.cost, blocks+1
		}
	}
	// Use half of the memory for reloaded pages. Each block needs one batch for its series set and
	// one for building windows.
	if blocks > 0 && sel.rereads.Load() {
		sel.batch = max(available/2/(2*blocks), 1)
		available -= available / 2
	}

	for _, b := range sel.blocks {
		b.prefetcher.size = math.MaxInt64
		if total > available {
			// Each block holds two windows, the current one and the next.
			b.prefetcher.size = max(available/blocks/2, 1)
		}
	}
}

// start begins prefetching the first chunks that a query needs from each of its blocks. The blocks
// are fetched concurrently, so that the query does not have to wait for them one after another.
// See hasFewLocalChunks for the exception.
func (sel *selection) start() {
	if sel.started {
		return
	}
	sel.started = true
	gate := make(chan struct{}, sel.s.l.cfg.ParallelBlocks)
	for _, b := range sel.blocks {
		if b.count > 0 {
			b.prefetcher.begin(gate)
		}
	}
}

// drop frees the index data and chunks that one Select call holds in memory, and resets the call's
// memory accounting. The data is fetched again if the query continues.
func (sel *selection) drop() {
	sel.releaseData()
	sel.pinned.Store(0)
	sel.maxPinned, sel.started = 0, false
	sel.rereads.Store(true)
	sel.divideMemory()
}

// releaseData cancels the chunk prefetches of all blocks and frees their chunks and decoded series
// index pages.
func (sel *selection) releaseData() {
	sel.floatChunks = slab.Of[chunkenc.XORChunk]{}
	for _, b := range sel.blocks {
		if b != nil {
			b.prefetcher.drop()
			b.unpin()
		}
	}
}

// nameOnly reports whether all matchers are on __name__. Such matchers can be evaluated against a
// block's list of metric names, without reading individual series.
func (q *blockQuery) nameOnly() bool { return q.matchesOnly(labels.MetricName) }

// session implements Session for a BucketSource.
type session struct {
	*sessionState

	blocks []manifest.Block
}

// sessionState is the state that a session shares with its views.
type sessionState struct {
	l          *BucketSource
	tenant     string
	mint, maxt int64

	// A session never waits for memory while it holds some, because two sessions doing so could
	// deadlock.
	held   int64         // Bytes reserved from the pool.
	free   []func()      // Functions that release the reservations.
	wanted int64         // Total bytes wanted by all operations. Each operation gets a proportional share of held.
	group  *SessionGroup // Nil unless the query has other sessions.

	selections []*selection
	wg         sync.WaitGroup // Tracks background chunk fetches.
	closed     bool

	// chunkBytes is the size of the chunks that the query has selected so far. It is checked
	// against the tenant's limit.
	chunkBytes atomic.Int64
}

func (s *session) Close() error {
	if s.closed {
		return ErrClosed
	}
	s.closed = true
	for _, sel := range s.selections {
		sel.cancel()
	}
	s.wg.Wait()
	for _, sel := range s.selections {
		sel.drop()
	}
	s.freeAll()
	s.leaveGroup()
	return nil
}

// A query searches up to maxSequentialBlocks cached directories and maxSequentialPages cached pages in its own
// goroutine. For so little work, one goroutine per block would cost more CPU time than the search.
const maxSequentialBlocks, maxSequentialPages = 16, 256

// eachBlock calls fn for each block of the query, passing the block's position in the list. The calls
// are concurrent unless sequential is true. If a call fails, eachBlock cancels the other calls and
// returns the first error.
func (s *session) eachBlock(ctx context.Context, sequential bool, fn func(ctx context.Context, i int) error) error {
	limit := s.l.cfg.ParallelBlocks
	if sequential {
		limit = 1
	}
	return parallel.Each(ctx, len(s.blocks), limit, fn)
}

// hasFewCachedDirectories reports whether the session has few blocks, whose directories are all cached.
func (s *session) hasFewCachedDirectories() bool {
	return len(s.blocks) <= maxSequentialBlocks && !slices.ContainsFunc(s.blocks, func(b manifest.Block) bool {
		return !s.l.directories.Contains(blockKey{s.tenant, b.ULID})
	})
}

// hasFewCachedPages reports whether the selection has few candidate pages, which are all cached.
func (sel *selection) hasFewCachedPages() bool {
	pages := 0
	for _, b := range sel.blocks {
		if pages += len(b.candidates); pages > maxSequentialPages || !b.pages.areCached(b.candidates) {
			return false
		}
	}
	return true
}

// maxSequentialChunks is the number of chunks that a query reads from a filesystem bucket in its own
// goroutine.
const maxSequentialChunks = 256

// hasFewLocalChunks reports whether the selection reads few chunks of few blocks from a filesystem
// bucket. Starting a goroutine per block would then cost more CPU time than the reads.
func (sel *selection) hasFewLocalChunks() bool {
	if !sel.s.l.cfg.LocalBucket || len(sel.blocks) > maxSequentialBlocks {
		return false
	}
	chunks := int64(0)
	for _, b := range sel.blocks {
		chunks += b.chunkCount
	}
	return chunks <= maxSequentialChunks
}

// share returns how many bytes of the query's memory one call, such as Select, may use if it needs
// n bytes. The result is n if the query has enough memory for all of its calls. Otherwise every
// call gets the same fraction of its need.
func (s *session) share(n int64) int64 {
	if s.held >= s.wanted {
		return n
	}
	return int64(float64(s.held) * (float64(n) / float64(s.wanted)))
}

// reserve adds n bytes to the query's memory reservation, up to the per-query limit. It may block
// until the memory is available. The caller must call session.release, even if reserve fails.
func (s *session) reserve(ctx context.Context, n int64) error {
	s.joinGroup(ctx)
	s.wanted += n
	// If the pool cannot grant the extra bytes now, return the whole reservation and wait for the
	// new total. Waiting while holding memory could deadlock.
	if s.held > 0 && !s.tryHold(s.wanted-s.held) {
		s.Yield()
	}
	return s.resume(ctx)
}

// release records that the query no longer needs n bytes of its reserved memory. Other queries can
// use the memory only after this query has released all of its bytes.
func (s *session) release(n int64) {
	if s.wanted -= n; s.wanted == 0 {
		s.freeAll()
	}
}

// tryHold tries to reserve additional bytes of memory for the query without blocking. It reports
// whether it succeeded.
func (s *session) tryHold(more int64) bool {
	if s.heldByQuery()+more > s.l.pool.QueryBytes() {
		return false
	}
	free, ok := s.l.pool.TryAcquire(s.tenant, more)
	if ok {
		s.free, s.held = append(s.free, free), s.held+max(more, 0)
	}
	return ok
}

func (s *session) freeAll() {
	for _, free := range s.free {
		free()
	}
	s.free, s.held = nil, 0
}

// ChunkBytes returns the size of the chunks that the query has selected so far.
func (s *session) ChunkBytes() int64 { return s.chunkBytes.Load() }

// Yield frees the memory of a paused query for use by other queries. It discards the index data and
// chunks that the query has fetched. When the query continues, it waits for memory and fetches the
// data again.
func (s *session) Yield() {
	for _, sel := range s.selections {
		sel.drop()
	}
	s.freeAll()
}

// resume reserves the memory that the query needs, and blocks until the pool that all queries share
// has enough. It does nothing if the query already has a reservation or needs no memory.
func (s *session) resume(ctx context.Context) error {
	if s.held > 0 || s.wanted == 0 {
		return nil
	}

	n := min(s.wanted, s.l.pool.QueryBytes())
	if othersHold := s.heldByQuery() > 0; othersHold && !s.tryHold(n) {
		s.group.yield() // Waiting while the other sessions hold memory could deadlock.
	}
	if s.held == 0 {
		free, err := s.l.pool.Acquire(ctx, s.tenant, n)
		if err != nil {
			return fmt.Errorf("failed to query blocks of tenant %s: %w", s.tenant, err)
		}
		s.free, s.held = append(s.free, free), n
	}

	for _, sel := range s.selections {
		sel.divideMemory()
	}
	return nil
}

// checkLimits returns an error if a query exceeds the tenant's limit on fetched series or chunk
// bytes. The arguments are the minimum amounts that the query is known to read.
func (s *session) checkLimits(series, bytes int64) error {
	reject := func(unit string, n, limit int64, setting string) error {
		s.l.metrics.rejected.WithLabelValues(setting).Inc()
		return errkind.New(errkind.Unprocessable,
			"query reads at least %d %s, but the limit for tenant %s is %d (%s): select fewer series or a "+
				"shorter time range, or %s", n, unit, s.tenant, limit, setting, tenant.RaiseHint)
	}
	if limit := int64(s.l.limits.For(s.tenant).MaxFetchedSeriesPerQuery); limit > 0 && series > limit {
		return reject("series", series, limit, "max_fetched_series_per_query")
	}
	if limit := s.l.limits.For(s.tenant).MaxFetchedChunkBytesPerQuery; limit > 0 && bytes > limit {
		return reject("bytes of chunks from blocks", bytes, limit, "max_fetched_chunk_bytes_per_query")
	}
	return nil
}

// checkEstimate rejects a query early if it is certain to exceed the tenant's limit on series or
// chunk bytes. It reads no series, only the per-metric totals in each block's index. It can
// therefore check only queries that select by metric name alone.
func (sel *selection) checkEstimate() error {
	if sel.hints.ShardCount > 0 || sel.hints.Limit > 0 {
		return nil
	}

	maxSeries, bytes := int64(0), sel.s.chunkBytes.Load()
	for _, b := range sel.blocks {
		if !b.nameOnly() {
			continue
		}
		series := int64(0)
		for _, number := range b.candidates {
			e := b.pages.dir.Page(number)
			if sel.mint <= e.MinTime && e.MaxTime <= sel.maxt {
				series += int64(e.Series)
				if sel.readsChunks() {
					bytes += e.ChunkBytes
				}
			}
		}
		maxSeries = max(maxSeries, series)
	}
	return sel.s.checkLimits(maxSeries, bytes)
}

// retain records that a Select call needs n more bytes to track its matching series until the query
// ends. The query's memory is divided among its Select calls. retain returns an error if tracking
// takes more than half of the memory that this call can get.
func (sel *selection) retain(n int64) error {
	if kept, got := sel.retained.Add(n), sel.s.share(sel.want)+sel.spare; kept > got/2 {
		return sel.tooManySeries(kept, got)
	}
	return nil
}

// tooManySeries counts a rejection and returns its error. The arguments are the needed and the available bytes.
func (sel *selection) tooManySeries(kept, got int64) error {
	sel.s.l.metrics.rejected.WithLabelValues("query_fraction").Inc()
	return errkind.New(errkind.Unprocessable,
		"query selects too many series: tracking them needs more than %d bytes, but may use only half of the "+
			"query's %d bytes of memory (chunkstore.memory.query_fraction); select fewer series or a "+
			"shorter time range, or the operator can raise this limit", kept, got)
}

// IsTooManySeries reports whether a query was rejected because of the number of its series. Only the kind and the
// text of an error pass through a store-gateway, so it examines the text.
func IsTooManySeries(err error) bool {
	text := err.Error()
	return errkind.Of(err) == errkind.Unprocessable &&
		(strings.Contains(text, "(max_fetched_series_per_query)") || strings.Contains(text, "selects too many series"))
}

// readsChunks reports whether the query needs chunk data. Queries that only list series do not.
func (sel *selection) readsChunks() bool { return sel.hints.Func != "series" }
