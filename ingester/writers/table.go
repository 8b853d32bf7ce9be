package writers

import (
	"math"
	"math/bits"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// These flags are the lowest bits of slot.id.
const (
	isUsed uint32 = 1 << iota
	isCounter
	isGauge
	isWatched
	isResting

	flagBits = iota
)

const (
	// runLength is the number of consecutive references that stay adjacent after a collision.
	runLength = 16
	minSlots  = 64
	// prefetchBlock is the number of slots that are prefetched together.
	prefetchBlock = 64
)

// slot holds the previous sample of a series.
type slot struct {
	// id holds the lower bits of the reference, and the flags. If two series share a slot, they are
	// watched without need. Watches use the whole reference.
	id    uint32
	start uint32  // lower bits of the start timestamp
	value float64 // -Inf before the first sample
}

// isOrdinary reports whether f needs no further examination.
func (s *slot) isOrdinary(f ingesterapi.Float) bool {
	return s.id&isWatched == 0 && uint32(f.ST) == s.start && (s.id&isGauge != 0 || f.V >= s.value)
}

// table is a hash table of slots with open addressing. Slots are never removed. A full table is replaced
// by an empty one, which delays a detection by one sample.
type table struct {
	slots []slot // the length is a power of two
	free  int    // number of series that may still be added

	prefetched uint32 // keeps the compiler from removing the loads of prefetch
}

// reset empties the table, and makes room for more than the given number of series.
func (t *table) reset(series int) {
	t.slots = make([]slot, max(minSlots, 1<<bits.Len(uint(series+series/2))))
	t.free = len(t.slots) / 4 * 3
}

// home returns the first slot that a series can have. References are consecutive, and series tend to arrive
// in the order of their creation. Using them without a hash therefore avoids most collisions and cache misses.
func (t *table) home(ref uint64) *slot { return &t.slots[ref&uint64(len(t.slots)-1)] }

// prefetch loads the slots of some series into the CPU cache. The CPU runs these loads in parallel.
func (t *table) prefetch(refs []uint64) {
	var sum uint32
	for _, ref := range refs {
		sum += t.home(ref).id
	}
	t.prefetched = sum
}

// find returns the slot of a series, and adds it if necessary. t.free must be positive.
func (t *table) find(ref uint64) *slot {
	id, mask := uint32(ref)<<flagBits|isUsed, uint64(len(t.slots)-1)
	step := ref/runLength*0x9E3779B97F4A7C15>>32 | 1 // An odd step visits every slot.
	for i := ref; ; i += step {
		s := &t.slots[i&mask]
		if s.id&^(isCounter|isGauge|isWatched|isResting) == id {
			return s
		}
		if s.id == 0 {
			*s = slot{id: id, value: math.Inf(-1)}
			t.free--
			return s
		}
	}
}

// wake clears isResting in all slots. It shrinks the table if the head now has far fewer series.
func (t *table) wake(series int) {
	if len(t.slots) > max(minSlots, 8*series) {
		t.reset(series)
	}
	for i := range t.slots {
		t.slots[i].id &^= isResting
	}
}
