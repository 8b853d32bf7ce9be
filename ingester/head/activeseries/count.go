package activeseries

import (
	"context"
	"errors"
	"maps"
	"math"
	"math/bits"
	"slices"
	"sync"
	"time"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring/locallimits"
)

// pagesPerLock limits how long a count delays the writes of its tenant.
const pagesPerLock = 64

// Counts holds the numbers of owned series. A series stays in the head for a while after the ring has moved it to
// another ingester, and must not count twice.
type Counts struct {
	InMemory, Active uint64
	// ByValue holds the active series for each value of a label, in no particular order.
	ByValue []ingesterapi.Count
}

// Request describes a count.
type Request struct {
	Owner locallimits.Owner
	// Now is the end of the window. If it is zero, Counts.Active may be too high, and the count is cheaper.
	Now time.Time
	// Label is the label for Counts.ByValue, or "".
	Label string
}

// visit calls f for each page while it holds lock, which must be the lock that guards t. It releases the lock
// regularly, so the pages are not from one moment.
func (t *Tracker) visit(ctx context.Context, lock sync.Locker, f func(*page)) error {
	lock.Lock()
	pages := slices.Collect(maps.Values(t.pages))
	lock.Unlock()

	for group := range slices.Chunk(pages, pagesPerLock) {
		if err := ctx.Err(); err != nil {
			return err
		}
		lock.Lock()
		for _, p := range group {
			if p.inHead != 0 { // Otherwise, it was deleted in the meantime.
				f(p)
			}
		}
		lock.Unlock()
	}
	return nil
}

// EndedBefore returns the number of series that have no sample at or after a timestamp. It omits the series that were
// written less than quiet ago and have no stale marker. See Count for lock.
func (t *Tracker) EndedBefore(
	ctx context.Context, lock sync.Locker, timestamp int64, now time.Time, quiet time.Duration,
) (n int, _ error) {
	before, quietSince := tickOf(timestamp), tickOf(now.Add(-quiet).UnixMilli())
	err := t.visit(ctx, lock, func(p *page) {
		t.SetTime(now)
		t.resolve(p)
		for i := range members(p.inHead) {
			if e := &p.entries[i]; e.last < before && (e.arrived <= quietSince || p.stale>>i&1 != 0) {
				n++
			}
		}
	})
	return n, err
}

// Count counts the series of the head. lock must be the lock that guards t, and the caller must not hold it.
func (t *Tracker) Count(ctx context.Context, lock sync.Locker, req Request) (counts Counts, err error) {
	active := map[uint64]uint64{} // by page number
	err = t.visit(ctx, lock, func(p *page) {
		if !req.Now.IsZero() {
			t.SetTime(req.Now)
			t.expire(p, tickOf(math.MinInt64))
		}
		t.setOwner(req.Owner)
		t.place(p)
		counts.InMemory += uint64(bits.OnesCount64(p.owned))
		counts.Active += uint64(bits.OnesCount64(p.owned & p.active))
		if req.Label != "" {
			active[p.number] = p.owned & p.active
		}
	})
	if err == nil && req.Label != "" {
		counts.ByValue, err = t.countByValue(ctx, req.Label, active)
	}
	return counts, err
}

func (t *Tracker) countByValue(
	ctx context.Context, label string, active map[uint64]uint64,
) (counts []ingesterapi.Count, _ error) {
	index, err := t.head.head.Index() // The tracker's own reader needs the lock.
	if err != nil {
		return nil, err
	}
	values, err := index.LabelValues(ctx, label, nil)
	if err != nil {
		return nil, err
	}
	for _, value := range values {
		postings, err := index.Postings(ctx, label, value)
		if err != nil {
			return nil, err
		}
		var n uint64
		for postings.Next() {
			n += active[uint64(postings.At())/pageSize] >> (postings.At() % pageSize) & 1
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
