package reader

import (
	"context"
	"slices"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/chunkstore/seriesindex"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

const (
	// maxSpeculativeBytes is the maximum amount of a block's chunk data that a query fetches before
	// it knows which series match. Fetching the chunks concurrently with the series index saves a
	// round trip to the bucket.
	maxSpeculativeBytes = 4 << 20
	// estimatedChunkBytes caps the memory that a query reserves in advance for one block's chunks.
	// It applies if the number of matching series is unknown until the block's series index has
	// been read.
	estimatedChunkBytes = 256 << 10
	// estimatedLabelBytes is the assumed size of the labels of one series before they are read.
	estimatedLabelBytes = 200
	// pickedPageBytes and sortedBytes are the approximate sizes of one pickedPage and one
	// sortedSeries value. They are used to account for a query's memory.
	pickedPageBytes = 64
	sortedBytes     = 64
	// refBytes is the memory overhead of one chunk in addition to its data.
	refBytes = 40
)

// blockSelection holds the state of one Select call for one block.
type blockSelection struct {
	blockQuery

	sel *selection

	candidates []int // Numbers of the series index pages that may have matching series.
	// unordered is true if the block's matching series must be sorted, because the series index may
	// not list them in label order. This happens if the block has external labels, or if a label
	// name sorts before __name__ and several metrics match.
	unordered  bool
	picked     []pickedPage
	count      int   // Number of matching series.
	chunkCount int64 // Number of chunks to read.
	bytes      int64 // Total size of the chunks to read.
	retained   int64 // Memory that is needed until the session is closed.
	cost       int64 // Memory needed to hold all chunks at once.
	// sorted holds the matching series in label order. order lists, in the same order, the position
	// at which each series was found in the series index. Both are nil unless unordered is true.
	sorted []sortedSeries
	order  []int

	prefetcher prefetcher
}

// pickedPage is a page of a block's series index (a batch of series of one metric) that has at
// least one series matching the query.
type pickedPage struct {
	number int
	page   *seriesindex.Page // Nil if the page does not fit in memory and must be read again.
	first  int               // Ordinal of the page's first matching series.
	series []uint16          // Indexes of the matching series within the page.
}

// sortedSeries is an element of a block's series list after sorting by labels. Its ordinals field
// normally holds one number, the position of the series before sorting. It holds several if adding
// the block's external labels gives several series the same label set.
type sortedSeries struct {
	lset     labels.Labels
	ordinals []int
}

// findCandidates determines which pages (groups of series) of the block's series index the query
// must read. It decides from a summary of each page, so some of the chosen pages may turn out to
// have no matching series.
func (b *blockSelection) findCandidates(ctx context.Context) (err error) {
	defer func() { err = b.pages.wrapError(err) }()
	defer recoverDecodePanic(&err)

	dir := b.pages.dir
	b.candidates, err = dir.Candidates(ctx, b.pages.l.dec, b.sel.mint, b.sel.maxt, b.matchers...)
	b.pages.updateDirectorySize()
	b.prefetcher.b = b
	if err != nil {
		return err
	}

	b.unordered = !b.external.IsEmpty() || !dir.Ordered && !b.oneMetric()
	// Keep only the entries of the candidate pages, so that the query does not hold the whole
	// directory with its label values in memory.
	subset := *dir
	subset.Directory = dir.Subset(b.candidates)
	b.pages.dir = &subset
	for i := range b.candidates {
		b.candidates[i] = i
	}
	return nil
}

// estimateMemory returns a conservative estimate of the memory that the query needs to read this
// block. It returns the bytes for index data and the bytes for chunks separately.
func (b *blockSelection) estimateMemory() (pages, chunks int64) {
	for _, number := range b.candidates {
		e := b.pages.dir.Page(number)
		pages += e.Memory() + e.Length + 2*int64(e.Series) + pickedPageBytes
		if b.unordered {
			pages += int64(e.Series) * (sortedBytes + estimatedLabelBytes)
		}
		chunks += chunkMemory(e.ChunkBytes, int64(e.Chunks))
	}
	switch {
	case !b.sel.readsChunks():
		chunks = 0
	case b.nameOnly():
		chunks = max(chunks, b.spanBytes())
	default:
		chunks = min(chunks, estimatedChunkBytes)
	}
	return pages, chunks
}

// chunkMemory estimates the memory needed to hold chunks, given their total size and their count.
// It adds one eighth to the size, because the cache that reads the chunks may hold that much more
// data than was requested.
func chunkMemory(bytes, chunks int64) int64 { return bytes + bytes/8 + chunks*refBytes }

// pick finds the series of one block that match the query, and stores them in b. It reads only the
// parts of the block's index that may contain matches.
//
// Pass true as "fits" if the query was granted all the memory that it requested. Only then may pick
// start to prefetch chunks.
func (b *blockSelection) pick(ctx context.Context, fits bool) error {
	for rest := b.candidates; len(rest) > 0; {
		n := b.pages.batch(rest, b.sel.batch)
		numbers := rest[:n]
		rest = rest[n:]
		pages, err := b.pages.read(ctx, numbers, func() {
			// A small query that matches only on the metric name fetches its chunks while the pages
			// are read.
			onlyBatch := len(rest) == 0 && len(b.picked) == 0
			allChunks := b.sel.readsChunks() && b.sel.hints.ShardCount == 0 && b.sel.hints.Limit == 0
			if fits && onlyBatch && allChunks && b.nameOnly() && b.spanBytes() <= maxSpeculativeBytes {
				b.prefetcher.beginEarly(b.spans())
			}
		})
		if err != nil {
			return b.pages.wrapError(err)
		}

		if err := b.pickAll(ctx, numbers, pages); err != nil {
			return err
		}
		if limit := b.sel.hints.Limit; limit > 0 && b.count >= limit && !b.unordered {
			break
		}
	}

	b.sort()
	b.sel.s.l.metrics.series.Add(float64(b.count))
	return nil
}

// pickAll searches the given pages (groups of series in the block's index) for series that match
// the query, and stores the matches in b.
func (b *blockSelection) pickAll(ctx context.Context, numbers []int, pages []*seriesindex.Page) error {
	defer readcost.Of(ctx).Work()()
	for i, page := range pages {
		if err := b.pickSeries(ctx, numbers[i], page); err != nil {
			return err
		}
	}
	return nil
}

// pickSeries finds and records the query's matching series in one page (a batch of series) of the
// block's series index. It returns an error if the query exceeds a limit.
func (b *blockSelection) pickSeries(ctx context.Context, number int, page *seriesindex.Page) (err error) {
	defer func() { err = b.pages.wrapError(err) }()
	defer recoverDecodePanic(&err)
	b.sel.s.l.metrics.pages.Inc()

	p := pickedPage{number: number, first: b.count}
	var bytes, chunks int64
	var buf [512]int // Keeps the matches of a page on the stack.
	matches, err := b.selectSeries(ctx, buf[:0], page)
	if err != nil {
		return err
	}
	for _, i := range matches {
		n, size := overlap(page.Chunks(i), b.sel.mint, b.sel.maxt)
		if n == 0 || !b.inShard(page, i) {
			continue
		}
		p.series = append(p.series, uint16(i))
		bytes, chunks = bytes+size, chunks+int64(n)
	}

	if len(p.series) == 0 {
		return nil
	}
	if !b.sel.readsChunks() {
		bytes, chunks = 0, 0
	}

	b.bytes += bytes
	if err := b.sel.s.checkLimits(int64(b.count+len(p.series)), b.sel.s.chunkBytes.Add(bytes)); err != nil {
		return err
	}

	kept := int64(len(p.series))*2 + pickedPageBytes
	if b.unordered {
		kept += b.collectLabels(page, p)
	}
	if err := b.sel.retain(kept); err != nil {
		return err
	}
	b.retained += kept

	// Keep the page for later use if it fits into the query's memory limit for retained pages.
	// Otherwise it must be read again.
	if n := page.Bytes(); b.sel.pinned.Add(n) <= b.sel.maxPinned {
		p.page = page
	} else {
		b.sel.pinned.Add(-n)
		b.sel.rereads.Store(true)
	}

	b.picked = append(b.picked, p)
	b.count += len(p.series)
	b.chunkCount += chunks
	b.cost += chunkMemory(bytes, chunks)
	return nil
}

// overlap returns the number and total size of the chunks that overlap [mint, maxt].
func overlap(chunks []seriesindex.Chunk, mint, maxt int64) (n int, bytes int64) {
	for _, c := range chunks {
		if c.Overlaps(mint, maxt) {
			n, bytes = n+1, bytes+joinedSize(c)
		}
	}
	return n, bytes
}

// inShard reports whether a series belongs to the query shard requested in the select hints. The
// series is at position i of the given index page (a batch of series). The shard is computed from
// all labels, including the block's external labels, so a series is in the same shard in every
// block.
func (b *blockSelection) inShard(page *seriesindex.Page, i int) bool {
	count := b.sel.hints.ShardCount
	if count == 0 {
		return true
	}
	hash := page.Hash(i)
	if !b.external.IsEmpty() {
		var scratch labels.ScratchBuilder
		hash = labels.StableHash(withExternal(b.external, page.Labels(i, &scratch),
			labels.NewBuilder(labels.EmptyLabels())))
	}
	return hash%count == b.sel.hints.ShardIndex
}

// oneMetric reports whether the query reads series of only one metric name from this block. It
// decides this from the pages (groups of series) that the query reads from the series index.
func (b *blockSelection) oneMetric() bool {
	if len(b.candidates) == 0 {
		return true
	}
	for _, m := range b.pages.dir.Metrics() {
		if b.candidates[0] < m.First+m.Pages {
			return b.candidates[len(b.candidates)-1] < m.First+m.Pages
		}
	}
	return false
}

// collectLabels appends the labels of the matching series in one page (a group of series in the
// block's index) to b.sorted, for later sorting. It returns the number of additional bytes of
// memory used.
func (b *blockSelection) collectLabels(page *seriesindex.Page, p pickedPage) (bytes int64) {
	var scratch labels.ScratchBuilder
	builder := labels.NewBuilder(labels.EmptyLabels())
	for n, i := range p.series {
		lset := withExternal(b.external, page.Labels(int(i), &scratch), builder)
		lset, isNew := b.sel.all.intern(page.Hash(int(i)), lset)
		if isNew {
			bytes += int64(lset.ByteSize())
		}
		b.sorted = append(b.sorted, sortedSeries{lset, []int{p.first + n}})
	}
	return bytes + int64(len(p.series))*sortedBytes
}

// sort sorts the block's matching series by labels. It combines series whose labels became
// identical when the block's external labels were added.
func (b *blockSelection) sort() {
	slices.SortStableFunc(b.sorted, func(x, y sortedSeries) int { return labels.Compare(x.lset, y.lset) })
	out := b.sorted[:0]
	for _, s := range b.sorted {
		if n := len(out); n > 0 && labels.Equal(out[n-1].lset, s.lset) {
			out[n-1].ordinals = append(out[n-1].ordinals, s.ordinals...)
			continue
		}
		out = append(out, s)
	}

	b.sorted = out
	for _, s := range out {
		b.order = append(b.order, s.ordinals...)
	}
}

// undo discards a failed attempt to read the block, so that the attempt can be repeated. It cancels
// the chunk prefetch and subtracts the block's bytes from the query's memory and limit counters.
func (b *blockSelection) undo() {
	b.prefetcher.drop()
	b.sel.s.chunkBytes.Add(-b.bytes)
	b.sel.retained.Add(-b.retained)
	for _, p := range b.picked {
		if p.page != nil {
			b.sel.pinned.Add(-p.page.Bytes())
		}
	}
}

// unpin drops the references to the block's decoded series index pages, so that they can be garbage
// collected.
func (b *blockSelection) unpin() {
	for i := range b.picked {
		b.picked[i].page = nil
	}
}

// withExternal returns lset with a block's external labels added. An external label replaces a
// series label of the same name. b is scratch space.
func withExternal(external, lset labels.Labels, b *labels.Builder) labels.Labels {
	b.Reset(lset)
	external.Range(func(l labels.Label) { b.Set(l.Name, l.Value) })
	return b.Labels()
}
