package reader

import (
	"cmp"
	"context"
	"slices"
	"sort"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/cache"
	"github.com/duramendb/duramen/chunkstore/seriesindex"
	"github.com/duramendb/duramen/internal/parallel"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// prefetcher downloads one block's chunks ahead of the query that reads them. To bound memory, it
// splits the matching series into consecutive batches, called windows, and keeps only the current
// and the next window. If all chunks fit in memory, there is a single window.
//
// Only the goroutine that runs the query's read session may call the methods. The downloads run in
// background goroutines, except for small reads from a filesystem bucket.
type prefetcher struct {
	b    *blockSelection
	size int64 // Memory limit for one window, in bytes.
	at   int   // Ordinal of the most recently read series.
	gate chan struct{}

	early   *fetch
	current *window
	next    *window
}

// window is a batch of consecutive series whose chunks are fetched together. It covers the
// positions [from, to) among the block's matching series.
type window struct {
	from, to int
	starts   []uint32 // Series from+i has the chunks refs[starts[i]:starts[i+1]].
	refs     []seriesindex.Chunk
	lists    timeLists // of refs; nil unless the block is packed
	*fetch
}

// fetch is a read of chunk data. The result fields (runs and err) may be read only after
// the done channel is closed.
type fetch struct {
	cancel context.CancelFunc
	done   chan struct{}
	runs   []run // Sorted by chunk file and offset.
	err    error
}

// run is a contiguous byte range of a chunk file, together with its data.
type run struct {
	seriesindex.Span

	data []byte
}

// beginEarly starts to download byte ranges of chunk files that a query is likely to need, before
// it is known which series match the query.
func (w *prefetcher) beginEarly(spans []seriesindex.Span) {
	w.early = w.spawn(func(ctx context.Context, f *fetch) error {
		f.runs = runsOf(spans)
		return w.b.read(ctx, f.runs)
	})
}

// begin starts prefetching the block's chunks. It starts at the series that the query read most
// recently, or at the first series if the query has read none. The gate argument is a semaphore
// that limits concurrent fetches across blocks.
func (w *prefetcher) begin(gate chan struct{}) {
	w.gate = gate
	if w.current == nil {
		w.current = w.load(w.at)
	}
}

// spawn runs the read operation fn in a goroutine, and returns a handle for canceling or awaiting
// it. Closing the query's session also waits for the goroutine.
func (w *prefetcher) spawn(fn func(context.Context, *fetch) error) *fetch {
	s := w.b.sel.s
	ctx, cancel := context.WithCancel(w.b.sel.ctx)
	f := &fetch{cancel: cancel, done: make(chan struct{})}
	s.wg.Go(func() {
		defer close(f.done)
		defer cancel()
		defer recoverDecodePanic(&f.err)
		f.err = fn(ctx, f)
	})
	return f
}

// runNow is like spawn, but runs fn in the caller's goroutine.
func (w *prefetcher) runNow(fn func(context.Context, *fetch) error) (f *fetch) {
	f = &fetch{cancel: func() {}, done: make(chan struct{})}
	defer readcost.Of(w.b.sel.ctx).Wait(readcost.BlocksReady)()
	defer close(f.done)
	defer recoverDecodePanic(&f.err)
	f.err = w.b.sel.s.l.timeoutError(fn(w.b.sel.ctx, f))
	return f
}

// load starts fetching the chunks of a batch of consecutive series. The "from"
// argument is the index of the batch's first series among the block's matching series.
func (w *prefetcher) load(from int) *window {
	win, early, gate := &window{from: from}, w.early, w.gate
	w.early = nil
	start, parallelReads := w.spawn, 2 // one for the chunks, and one for their time lists
	if w.b.sel.hasFewLocalChunks() {
		start, parallelReads = w.runNow, 1
	}
	win.fetch = start(func(ctx context.Context, f *fetch) error {
		if gate != nil {
			select {
			case gate <- struct{}{}:
				defer func() { <-gate }()
			case <-ctx.Done():
				return ctx.Err()
			}
		}

		if err := win.collect(ctx, w.b, w.size); err != nil {
			return err
		}
		lists := listsOf(win.refs)
		if len(lists) == 0 {
			return w.readChunks(ctx, f, win.refs, early)
		}
		return parallel.Each(ctx, 2, parallelReads, func(ctx context.Context, i int) (err error) {
			defer recoverDecodePanic(&err)
			if i == 0 {
				return w.readChunks(ctx, f, win.refs, early)
			}
			win.lists, err = w.b.readLists(ctx, lists)
			return err
		})
	})
	return win
}

// readChunks sets f.runs to the data of the given chunks. early is the fetch that beginEarly has started, or nil.
func (w *prefetcher) readChunks(ctx context.Context, f *fetch, chunks []seriesindex.Chunk, early *fetch) error {
	if early != nil {
		select {
		case <-early.done:
		case <-ctx.Done():
			return ctx.Err()
		}
		if early.err == nil {
			f.runs = early.runs
			return nil
		}
	}
	f.runs = runsOfChunks(chunks)
	return w.b.read(ctx, f.runs)
}

// collect decides which series belong to this prefetch batch and records their chunk locations. It
// adds consecutive series until their chunks would need more than size bytes, but always adds at
// least one series.
func (win *window) collect(ctx context.Context, b *blockSelection, size int64) error {
	c, used := cursor{b: b}, int64(0)
	if b.cost <= size { // One window holds all series.
		win.starts, win.refs = make([]uint32, 0, b.count+1), make([]seriesindex.Chunk, 0, b.chunkCount)
	}
	win.starts = append(win.starts, 0)
	at := -1
	for win.to = win.from; win.to < b.count; win.to++ {
		ordinal := win.to
		if b.order != nil {
			ordinal = b.order[ordinal]
		}
		if at < 0 || ordinal < b.picked[at].first || ordinal >= b.picked[at].first+len(b.picked[at].series) {
			at = c.find(ordinal)
		}

		page, err := c.page(ctx, at)
		if err != nil {
			return err
		}

		all := page.Chunks(int(b.picked[at].series[ordinal-b.picked[at].first]))
		n, bytes := overlap(all, b.sel.mint, b.sel.maxt)
		if used += chunkMemory(bytes, int64(n)); used > size && win.to > win.from {
			return nil
		}
		for _, chunk := range all {
			if chunk.Overlaps(b.sel.mint, b.sel.maxt) {
				win.refs = append(win.refs, chunk)
			}
		}
		win.starts = append(win.starts, uint32(len(win.refs)))
	}
	return nil
}

// series waits until the chunks of a series have been fetched, and returns the prefetched batch
// that contains them. ordinal is the position of the series among the block's matching series.
// Requesting series in ascending order is most efficient.
func (w *prefetcher) series(ordinal int) (*window, error) {
	if err := w.b.sel.ctx.Err(); err != nil {
		return nil, w.b.sel.s.l.timeoutError(err)
	}
	if err := w.b.sel.s.resume(w.b.sel.ctx); err != nil {
		return nil, err
	}

	w.at = ordinal
	w.b.sel.start()
	for {
		if w.current == nil {
			w.current = w.load(ordinal)
		}
		win := w.current
		if err := w.wait(win.fetch); err != nil {
			w.drop() // The next call retries the fetch.
			return nil, err
		}
		switch {
		case win.from <= ordinal && ordinal < win.to:
			if w.next == nil && win.to < w.b.count {
				w.next = w.load(win.to)
			}
			return win, nil
		case w.next != nil && ordinal >= w.next.from:
			w.current, w.next = w.next, nil
		default:
			w.drop()
		}
	}
}

// wait blocks until the background read of chunks f has finished or the query is canceled.
func (w *prefetcher) wait(f *fetch) error {
	select {
	case <-f.done:
		return f.err
	default:
	}
	defer readcost.Of(w.b.sel.ctx).Wait(readcost.BlocksReady)()
	select {
	case <-f.done:
		return f.err
	case <-w.b.sel.ctx.Done():
		<-f.done // The fetch uses a child context, so it exits promptly.
		return w.b.sel.s.l.timeoutError(w.b.sel.ctx.Err())
	}
}

// drop cancels all chunk fetches, waits for them to exit and discards the prefetched data. The next
// read starts new fetches.
func (w *prefetcher) drop() {
	all := []*fetch{w.early}
	for _, win := range []*window{w.current, w.next} {
		if win != nil {
			all = append(all, win.fetch)
		}
	}

	all = slices.DeleteFunc(all, func(f *fetch) bool { return f == nil })
	for _, f := range all {
		f.cancel()
	}
	for _, f := range all {
		<-f.done
	}
	w.early, w.current, w.next = nil, nil, nil
}

// chunks returns the locations of one series' chunks. The ordinal argument is the position of the
// series among the block's matching series, and must be in [win.from, win.to).
func (win *window) chunks(ordinal int) []seriesindex.Chunk {
	i := ordinal - win.from
	return win.refs[win.starts[i]:win.starts[i+1]]
}

// bytes returns the raw bytes of chunk c as stored in its chunk file, or nil if they are not part
// of the prefetched data.
func (win *window) bytes(c seriesindex.Chunk) []byte {
	at, found := slices.BinarySearchFunc(win.runs, c, func(r run, c seriesindex.Chunk) int {
		return cmp.Or(cmp.Compare(r.Segment, c.Segment), cmp.Compare(r.Start, c.Offset))
	})
	if !found {
		at-- // Use the last run that starts before the chunk.
	}
	if at < 0 || win.runs[at].Segment != c.Segment || win.runs[at].End < c.Offset+c.Length {
		return nil
	}

	r := win.runs[at]
	return r.data[c.Offset-r.Start:][:c.Length]
}

// runsOfChunks returns the byte ranges of the chunk files that must be fetched to read the given
// chunks. The ranges are sorted, and adjacent ranges are merged.
func runsOfChunks(chunks []seriesindex.Chunk) []run {
	spans := make([]seriesindex.Span, len(chunks))
	for i, c := range chunks {
		spans[i] = seriesindex.Span{Segment: c.Segment, Start: c.Offset, End: c.Offset + c.Length}
	}
	return runsOf(spans)
}

// runsOf converts byte ranges of chunk files into the ranges to fetch. It sorts them by file and
// offset, and merges adjacent or overlapping ranges.
func runsOf(spans []seriesindex.Span) []run {
	byOffset := func(a, b seriesindex.Span) int {
		return cmp.Or(cmp.Compare(a.Segment, b.Segment), cmp.Compare(a.Start, b.Start))
	}
	if !slices.IsSortedFunc(spans, byOffset) {
		spans = slices.Clone(spans)
		slices.SortFunc(spans, byOffset)
	}

	var out []run
	for _, s := range spans {
		if n := len(out); n > 0 && out[n-1].Segment == s.Segment && s.Start <= out[n-1].End {
			out[n-1].End = max(out[n-1].End, s.End)
			continue
		}
		out = append(out, run{Span: s})
	}
	return out
}

// read fetches the given byte ranges of the block's chunk files and stores the bytes in each
// element's data field. It reads different files concurrently.
func (b *blockSelection) read(ctx context.Context, runs []run) error {
	var files [][]run
	for len(runs) > 0 {
		n := slices.IndexFunc(runs, func(r run) bool { return r.Segment != runs[0].Segment })
		if n < 0 {
			n = len(runs)
		}
		files, runs = append(files, runs[:n]), runs[n:]
	}

	return parallel.Each(ctx, len(files), len(files), func(ctx context.Context, file int) error {
		part := files[file]
		spans := make([]cache.Span, len(part))
		for i, r := range part {
			spans[i] = cache.Span{Offset: int64(r.Start), Length: int64(r.End - r.Start)}
		}
		p := b.pages
		bufs, err := p.readObject(ctx, b.segment(part[0].Segment), spans, false)
		for i := range bufs {
			part[i].data = bufs[i]
		}
		return err
	})
}

// segment returns the object key and size of the block's chunk file with the given zero-based
// number. The number must come from the series index, whose decoder checks that it is in range.
func (b *blockSelection) segment(number uint32) cache.Object {
	p := b.pages
	name := block.SegmentName(int(number) + 1) // Chunk references count from 0, file names from 1.
	return cache.Object{Key: p.objectKey(name), Size: p.dir.Segments[number]}
}

// spans returns the byte ranges of the block's chunk files that the query may need. The ranges come
// from the index's table of contents, so no series have to be read.
func (b *blockSelection) spans() []seriesindex.Span {
	var out []seriesindex.Span
	for _, number := range b.candidates {
		out = append(out, b.pages.dir.Page(number).Spans...)
	}
	return out
}

// spanBytes returns how many bytes of this block's chunk files the query may need. The result is
// based on index metadata, not on individual series.
func (b *blockSelection) spanBytes() int64 {
	total := int64(0)
	for _, r := range runsOf(b.spans()) {
		total += int64(r.End - r.Start)
	}
	return total
}

// cursor gives access to the series of one block that match a query. The series come from the
// block's index in batches, called pages. The cursor uses the pages that the query has kept in
// memory, and rereads any page that did not fit.
type cursor struct {
	b *blockSelection
	// loaded holds the decoded pages for b.picked[from:from+len(loaded)].
	from   int
	loaded []*seriesindex.Page
}

// find returns the position in c.b.picked of the page (a batch of series in the block's index) that
// contains the n-th series that matches the query. The "ordinal" argument is n, counted from 0
// within the block.
func (c *cursor) find(ordinal int) int {
	picked := c.b.picked
	return sort.Search(len(picked), func(i int) bool { return picked[i].first > ordinal }) - 1
}

// page returns one decoded page (a batch of series) of the block's index. The "at" argument is an
// index into c.b.picked, the pages that the query needs. A page that is no longer in memory is read
// again.
func (c *cursor) page(ctx context.Context, at int) (*seriesindex.Page, error) {
	b := c.b
	if page := b.picked[at].page; page != nil {
		return page, nil
	}
	if at < c.from || at >= c.from+len(c.loaded) {
		if err := c.load(ctx, at); err != nil {
			return nil, b.pages.wrapError(err)
		}
	}
	return c.loaded[at-c.from], nil
}

// load reads the next pages (groups of series) that the query needs from a block's series index. It
// starts at the page c.b.picked[at], and reads as many pages as fit into one batch.
func (c *cursor) load(ctx context.Context, at int) error {
	b := c.b
	c.loaded = nil // Release the previous batch before loading the next.
	var numbers []int
	for _, p := range b.picked[at:] {
		numbers = append(numbers, p.number)
	}
	numbers = numbers[:b.pages.batch(numbers, b.sel.batch)]
	pages, err := b.pages.read(ctx, numbers, nil)
	c.from, c.loaded = at, pages
	return err
}
