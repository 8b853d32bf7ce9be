package fanout

import (
	"math/bits"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/internal/rpc/rpcframe"
)

// digestPause is how long a selector uses no digests after they were useless twice in a row. It spans several
// evaluations of a rule or refreshes of a dashboard.
const digestPause = 5 * time.Minute

// recentMismatches holds the selectors for which digests were recently useless, because the second round had
// to read most series anyway. Such a Select costs more than reading a quorum directly. The usual cause is the
// restart of an ingester, whose chunks then differ from those of its replicas. It also holds the failed proofs;
// see session.proofKey.
//
// Correctness does not depend on it. The zero value is ready to use, and is safe for concurrent use.
type recentMismatches struct {
	mu sync.Mutex
	// slots is indexed by the hash of the selector, which bounds its size. A collision only makes another
	// selector try digests again.
	slots [1 << 13]mismatchSlot
}

type mismatchSlot struct {
	selector uint64
	// pausedUntil is zero after the first useless digest, which a write in flight can cause.
	pausedUntil time.Time
}

// selectorHash identifies a selector across queries. It includes the magnitude of the time range's length,
// because only a range that reaches back to a restart is affected by it.
func selectorHash(tenantID string, mint, maxt int64, matchers []*labels.Matcher) uint64 {
	key := rpcframe.AppendText(make([]byte, 0, 256), tenantID)
	key = append(key, byte(bits.Len64(uint64(maxt-mint)))) //nolint:gosec // An overflow only changes the hash.
	for _, m := range matchers {
		key = rpcframe.AppendText(rpcframe.AppendText(append(key, byte(m.Type)), m.Name), m.Value)
	}
	return xxhash.Sum64(key)
}

// paused reports whether the selector should use no digests now.
func (r *recentMismatches) paused(selector uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	slot := r.slotOf(selector)
	return slot.selector == selector && time.Now().Before(slot.pausedUntil)
}

// record notes whether a comparison was useful. The second useless comparison in a row starts a pause.
func (r *recentMismatches) record(selector uint64, useful bool, pause time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch slot := r.slotOf(selector); {
	case slot.selector == selector && useful:
		*slot = mismatchSlot{}
	case slot.selector == selector:
		slot.pausedUntil = time.Now().Add(pause)
	case !useful:
		*slot = mismatchSlot{selector: selector}
	}
}

func (r *recentMismatches) slotOf(selector uint64) *mismatchSlot {
	return &r.slots[selector%uint64(len(r.slots))]
}
