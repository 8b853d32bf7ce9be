// Package activeseries counts the series of one TSDB head that have received a sample in the last 20 minutes.
//
// A series stays in the head for hours after the ring has moved it to another ingester. All counts
// therefore include only the series that the ring places on this ingester.
package activeseries

import (
	"math"
	"math/bits"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/ring/locallimits"
)

// Window is how long a series stays active after its last sample has arrived.
const Window = 20 * time.Minute

const (
	// pageSize is the number of consecutive series references in a page, and the width of its bit sets.
	pageSize = 64
	// tickSeconds is the resolution of a stamp. Stamps wrap after 7 days, long after an idle series has
	// left the head.
	tickSeconds = 10
)

// stamp is the time of a series' last sample, or 0 if it is unknown.
type stamp uint16

func stampOf(t time.Time) stamp { return stamp(uint64(t.Unix())/tickSeconds%math.MaxUint16 + 1) }

// activeAt also accepts a slightly later stamp, because writes continue during a count.
func (s stamp) activeAt(now stamp) bool {
	const window = int16(Window / time.Second / tickSeconds)
	age := int16(now - s)
	return s != 0 && -window <= age && age <= window
}

// page describes the series whose references have the same quotient by pageSize.
type page struct {
	stamps [pageSize]stamp // guarded by Tracker.mu
	// These sets are guarded by Tracker.counting. A series is in "placed" once its ownership is known.
	inHead, placed, owned, active uint64
}

type cacheEntry struct {
	number uint64
	page   *page
}

// Tracker holds the time of each series' last sample. The zero value is ready to use. It is safe for
// concurrent use.
type Tracker struct {
	counting  sync.Mutex // is locked before mu
	placement locallimits.PlacementID
	counts    Counts
	countedAt time.Time

	mu    sync.Mutex
	pages map[uint64]*page
	// cache is a direct-mapped cache of pages, which saves a map lookup per series. Its length is a power of two.
	cache []cacheEntry
}

// Observe records the series of which a push has stored a sample. It is on the hot path.
func (t *Tracker) Observe(b *ingesterapi.Batch, r *ingesterapi.PushResult, now time.Time) {
	refs, at := r.Refs, stampOf(now)
	if len(r.Rejected) > 0 || len(b.Exemplars) > 0 {
		refs = storedRefs(b, r)
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	cache := t.cache
	for _, ref := range refs {
		if ref == 0 {
			continue
		}
		number := ref / pageSize
		i := number & uint64(len(cache)-1)
		if i < uint64(len(cache)) && cache[i].number == number && cache[i].page != nil {
			cache[i].page.stamps[ref%pageSize] = at
			continue
		}
		t.pageLocked(number).stamps[ref%pageSize] = at
		cache = t.cache
	}
}

// storedRefs returns the references of the series that have more samples than rejections.
func storedRefs(b *ingesterapi.Batch, r *ingesterapi.PushResult) []uint64 {
	refs := make([]uint64, len(r.Refs)) // holds the numbers of rejected samples at first
	for _, f := range r.Rejected {
		refs[f.Series] += uint64(f.Floats + f.Histograms)
	}
	for i, rejected := range refs {
		floats, histograms, _ := b.Start(i)
		refs[i] = 0
		if b.Series[i].FloatsEnd-floats+b.Series[i].HistogramsEnd-histograms > int(rejected) {
			refs[i] = r.Refs[i]
		}
	}
	return refs
}

// pageLocked returns a page, and creates it if necessary. The caller must hold t.mu.
func (t *Tracker) pageLocked(number uint64) *page {
	p := t.pages[number]
	if p == nil {
		if t.pages == nil {
			t.pages = map[uint64]*page{}
		}
		p = &page{}
		t.pages[number] = p
	}
	if len(t.cache) < len(t.pages) {
		t.cache = make([]cacheEntry, 1<<bits.Len(uint(len(t.pages))))
	}
	t.cache[number&uint64(len(t.cache)-1)] = cacheEntry{number, p}
	return p
}
