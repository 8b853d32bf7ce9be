package split

import (
	"hash/maphash"
	"math/bits"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/querier/eval/leaf"
	"github.com/duramendb/duramen/tenant"
)

const (
	hintLifetime = time.Hour
	hintSlots    = 8192
)

// hints remembers the strategies of large leaves, so that the next query does not repeat the failed attempts.
// It is safe for concurrent use. A hint replaces any other hint in its slot, which bounds the memory.
type hints struct {
	seed  maphash.Seed
	now   func() time.Time
	slots [hintSlots]atomic.Pointer[hint]
}

type hint struct {
	key      uint64
	strategy strategy
	expires  time.Time
}

// key identifies a leaf across the refreshes of a dashboard or the evaluations of a rule. It includes the
// approximate length of the time range, because the size of a leaf depends on it.
func (h *hints) key(scope tenant.Scope, query string, l *leaf.Leaf) uint64 {
	var hash maphash.Hash
	hash.SetSeed(h.seed)
	for _, id := range scope.Tenants {
		maphash.WriteComparable(&hash, id)
	}
	for _, m := range scope.Only {
		maphash.WriteComparable(&hash, m.String())
	}
	mint, maxt := l.Windows().Times()
	maphash.WriteComparable(&hash, query)
	maphash.WriteComparable(&hash, [2]int{int(l.Selector().PosRange.Start), bits.Len64(uint64(maxt - mint))})
	return hash.Sum64()
}

// get returns the zero strategy if there is no hint.
func (h *hints) get(key uint64) strategy {
	if found := h.slots[key%hintSlots].Load(); found != nil && found.key == key && h.now().Before(found.expires) {
		return found.strategy
	}
	return strategy{}
}

func (h *hints) put(key uint64, s strategy) {
	h.slots[key%hintSlots].Store(&hint{key, s, h.now().Add(hintLifetime)})
}
