package influx

import (
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/duramendb/duramen/internal/memaccount"
)

const (
	// entryBytes is the memory of an entry in a generation that has just grown.
	entryBytes = 96
	// chargeBytes is the step in which a history grows its charge.
	chargeBytes = 64 * entryBytes
	// activeMinutes is the age up to which an entry is compared with other distributors. The entries of
	// a renamed source stop causing warnings after this time.
	activeMinutes = 10
)

// entry describes the last request that wrote a series.
type entry struct {
	key         uint64 // hash of the labels
	origin      uint64
	first, last int64 // timestamps of its oldest and newest point, in nanoseconds
	minute      int32 // time of its arrival
	contested   bool  // true if another distributor has reported another origin since then
}

func unixMinute(t time.Time) int32 { return int32(t.Unix() / 60) }

func (e entry) active(now time.Time) bool { return unixMinute(now)-e.minute <= activeMinutes }

// storedAt returns the timestamp of the point that occupies the millisecond of nanos.
func (e entry) storedAt(nanos int64) int64 {
	switch millis(nanos) {
	case millis(e.last):
		return e.last
	case millis(e.first):
		return e.first
	}
	return nanos
}

// finding counts the collisions of one kind.
type finding struct {
	count   int
	example point
}

func (f *finding) add(p point) { *f = finding{f.count + 1, p} }

// history holds an entry for each recent series of one tenant. It is safe for concurrent use.
type history struct {
	mu sync.Mutex
	// Entries expire with their generation, because a map never shrinks.
	current, previous generation
	charge            memaccount.Charge
	closed            bool
}

// record adds the result of addPoints. It returns the points whose series had another origin, and
// the points whose millisecond an earlier request has occupied.
func (h *history) record(buf []byte, points []point, now time.Time) (merged, lost finding) {
	minute := unixMinute(now)
	h.mu.Lock()
	defer h.mu.Unlock()
	for full := h.closed; len(points) > 0; {
		first := points[0]
		key := xxhash.Sum64(buf[first.labels.From:first.labels.To])
		old := entry{origin: first.origin, first: first.nanos, last: first.nanos}
		current := h.current.find(key)
		if current != nil {
			old = *current
		} else if previous := h.previous.find(key); previous != nil {
			old = *previous
		}

		e := entry{key: key, origin: old.origin, first: old.storedAt(first.nanos), minute: minute}
		for ; len(points) > 0 && points[0].labels == first.labels; points = points[1:] {
			p := points[0]
			if p.origin != e.origin || old.contested {
				merged.add(p)
			}
			e.origin = p.origin
			if e.last = old.storedAt(p.nanos); e.last != p.nanos {
				lost.add(p)
			}
		}

		if current != nil {
			*current = e
			continue
		}
		if !full && h.bytes() >= h.charge.Bytes() {
			full = h.charge.Grow(chargeBytes) != nil // The account reports the denial in its health check.
		}
		if !full {
			h.current.add(e)
		}
	}
	return merged, lost
}

func (h *history) bytes() int64 {
	return int64(len(h.current.entries)+len(h.previous.entries)) * entryBytes
}

// rotate drops the entries that were not written since its last call. If no entry remains, it closes
// the history and returns true.
func (h *history) rotate() (closed bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.previous, h.current = h.current, generation{}
	h.charge.Force(h.bytes())
	h.closed = len(h.previous.entries) == 0
	return h.closed
}

// sample examines up to n random series, and returns the origins of the active series among them.
func (h *history) sample(n int, now time.Time) map[uint64]uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	origins := map[uint64]uint64{}
	for key, i := range h.current.index {
		if n--; n < 0 {
			break
		}
		if e := h.current.entries[i]; e.active(now) {
			origins[key] = e.origin
		}
	}
	return origins
}

// compare returns the number of active series that have another origin in the sample of another
// distributor. It marks these series, so that their next write reports the metric name.
func (h *history) compare(origins map[uint64]uint64, now time.Time) (merged int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for key, origin := range origins {
		if e := h.current.find(key); e != nil && e.active(now) && e.origin != origin {
			e.contested = true
			merged++
		}
	}
	return merged
}
