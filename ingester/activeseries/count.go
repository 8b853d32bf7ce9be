package activeseries

import (
	"context"
	"errors"
	"iter"
	"maps"
	"math/bits"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/ring/locallimits"
)

// The counts of a head with more than largeHead series are reused for reusePeriod, because any reader
// of the tenant can request them.
const (
	largeHead   = 100_000
	reusePeriod = 10 * time.Second
)

// Counts holds the numbers of owned series.
type Counts struct {
	InMemory, Active uint64
	// ByValue holds the active series for each value of a label, in no particular order.
	ByValue []ingesterapi.Count
}

// Request describes a count.
type Request struct {
	Owner locallimits.Owner
	// Now is the end of the window. If it is zero, only Counts.InMemory is computed.
	Now time.Time
	// Label is the label for Counts.ByValue, or "".
	Label string
}

// Count counts the series of the head, and frees the memory of the series that have left it.
func (t *Tracker) Count(ctx context.Context, head *tsdb.Head, req Request) (counts Counts, err error) {
	t.counting.Lock()
	defer t.counting.Unlock()
	recent := req.Now.Sub(t.countedAt).Abs() < reusePeriod && req.Owner.ID == t.placement
	if recent && t.counts.InMemory > largeHead && req.Label == "" {
		return t.counts, nil
	}

	c := &count{Request: req, tracker: t}
	if c.index, err = head.Index(); err != nil {
		return counts, err
	}
	defer func() { err = errors.Join(err, c.index.Close()) }()
	if c.chunks, err = head.Chunks(); err != nil {
		return counts, err
	}
	defer func() { err = errors.Join(err, c.chunks.Close()) }()
	if err := c.findPages(ctx); err != nil {
		return counts, err
	}

	for number, p := range c.pages {
		if err := errors.Join(ctx.Err(), c.markOwned(number, p), c.markActive(number, p)); err != nil {
			return counts, err
		}
		counts.InMemory += uint64(bits.OnesCount64(p.owned))
		counts.Active += uint64(bits.OnesCount64(p.active))
	}
	if !req.Now.IsZero() {
		t.counts, t.countedAt = counts, req.Now
	}
	if req.Label != "" {
		counts.ByValue, err = c.countByValue(ctx)
	}
	return counts, err
}

// count is the state of one call of Count.
type count struct {
	Request

	tracker *Tracker
	index   tsdb.IndexReader
	chunks  tsdb.ChunkReader
	pages   map[uint64]*page // the pages that have series in the head
	builder labels.ScratchBuilder
	metas   []chunks.Meta
}

// findPages sets c.pages and their inHead sets, and deletes the other pages.
func (c *count) findPages(ctx context.Context) error {
	name, value := index.AllPostingsKey()
	postings, err := c.index.Postings(ctx, name, value)
	if err != nil {
		return err
	}
	t := c.tracker
	c.pages = map[uint64]*page{}
	var p *page
	var last uint64
	for postings.Next() {
		ref := uint64(postings.At())
		if p == nil || ref/pageSize != last {
			last = ref / pageSize
			t.mu.Lock()
			p = t.pageLocked(last)
			t.mu.Unlock()
			c.pages[last], p.inHead = p, 0
			if t.placement != c.Owner.ID {
				p.placed, p.owned = 0, 0
			}
		}
		p.inHead |= 1 << (ref % pageSize)
	}
	if err := postings.Err(); err != nil {
		return err
	}
	t.placement, t.countedAt = c.Owner.ID, time.Time{}

	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.pages) > len(c.pages) { // Pages after the last one belong to series that were created in the meantime.
		maps.DeleteFunc(t.pages, func(number uint64, _ *page) bool { return number < last && c.pages[number] == nil })
		t.cache = nil
	}
	return nil
}

// markOwned updates p.owned. It hashes the labels of a series only once per placement.
func (c *count) markOwned(number uint64, p *page) error {
	if c.Owner.Owns == nil {
		p.owned = p.inHead
		return nil
	}
	p.owned &= p.inHead
	for i := range members(p.inHead &^ p.placed) {
		switch err := c.index.Series(storage.SeriesRef(number*pageSize+i), &c.builder, nil); {
		case errors.Is(err, storage.ErrNotFound): // The series has just left the head.
		case err != nil:
			return err
		case c.Owner.Owns(labels.StableHash(c.builder.Labels())):
			p.owned |= 1 << i
		}
		p.placed |= 1 << i
	}
	return nil
}

// markActive updates p.active. A series from the WAL has no arrival time, so its last timestamp applies.
func (c *count) markActive(number uint64, p *page) error {
	if p.active = 0; c.Now.IsZero() {
		return nil
	}
	t, now := c.tracker, stampOf(c.Now)
	t.mu.Lock()
	stamps := p.stamps
	t.mu.Unlock()

	for i := range members(p.owned) {
		if stamps[i] == 0 {
			last, err := c.lastTimestamp(storage.SeriesRef(number*pageSize + i))
			if err != nil && !errors.Is(err, storage.ErrNotFound) {
				return err
			}
			stamps[i] = stampOf(time.UnixMilli(min(max(last, c.Now.Add(-2*Window).UnixMilli()), c.Now.UnixMilli())))
			t.mu.Lock()
			if p.stamps[i] == 0 {
				p.stamps[i] = stamps[i]
			}
			t.mu.Unlock()
		}
		if stamps[i].activeAt(now) {
			p.active |= 1 << i
		}
	}
	return nil
}

func (c *count) lastTimestamp(ref storage.SeriesRef) (last int64, _ error) {
	if err := c.index.Series(ref, &c.builder, &c.metas); err != nil || len(c.metas) == 0 {
		return 0, err
	}
	meta := c.metas[len(c.metas)-1]
	if meta.MaxTime <= c.Now.UnixMilli() { // An open chunk has no upper bound.
		return meta.MaxTime, nil
	}
	chunk, _, err := c.chunks.ChunkOrIterable(meta)
	if err != nil {
		return 0, err
	}
	it := chunk.Iterator(nil)
	for it.Next() != chunkenc.ValNone {
		last = it.AtT()
	}
	return last, it.Err()
}

func (c *count) countByValue(ctx context.Context) (counts []ingesterapi.Count, _ error) {
	values, err := c.index.LabelValues(ctx, c.Label, nil)
	if err != nil {
		return nil, err
	}
	for _, value := range values {
		postings, err := c.index.Postings(ctx, c.Label, value)
		if err != nil {
			return nil, err
		}
		var n uint64
		for postings.Next() {
			if p := c.pages[uint64(postings.At())/pageSize]; p != nil {
				n += p.active >> (postings.At() % pageSize) & 1
			}
		}
		if err := errors.Join(ctx.Err(), postings.Err()); err != nil {
			return nil, err
		}
		if n > 0 {
			counts = append(counts, ingesterapi.Count{Name: value, Value: n})
		}
	}
	return counts, nil
}

// members returns the positions of the set bits.
func members(set uint64) iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for set != 0 && yield(uint64(bits.TrailingZeros64(set))) {
			set &= set - 1
		}
	}
}
