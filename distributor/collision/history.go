package collision

import (
	"maps"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/memaccount"
)

const (
	// historyPeriod is the lifetime of a tenantHistory.
	historyPeriod = 10 * time.Minute
	// The capacity of a tenantHistory doubles from minHistorySeries to maxHistorySeries.
	minHistorySeries = 32
	maxHistorySeries = 1 << 17
	// historyEntryBytes is the memory of an entry in a tenantHistory, with room to grow.
	historyEntryBytes = 80
	// minSwitches is reached by the streams A, B, A, B. A restart has only one switch.
	minSwitches = 3
	// burstMillis is the distance up to which a point is kept after its successor has arrived. Requests with such
	// points often overlap. Keeping the points of all series would cost CPU time for each sample.
	burstMillis = 1000
	// maxOlderPoints limits tenantHistory.older, which is cleared when it is full.
	maxOlderPoints = 4096
)

// History holds the streams and the latest points of recently written series. It is safe for concurrent use.
type History struct {
	accounts *memaccount.Accounts

	mu      sync.Mutex
	tenants map[string]*tenantHistory
}

// NewHistory returns an empty History that charges its memory to accounts, which may be nil.
func NewHistory(accounts *memaccount.Accounts) *History {
	return &History{accounts: accounts, tenants: map[string]*tenantHistory{}}
}

// of returns the current history of a tenant. If the account has no room, that history records nothing.
func (h *History) of(tenantID string) *tenantHistory {
	h.mu.Lock()
	defer h.mu.Unlock()
	if t := h.tenants[tenantID]; t != nil {
		return t
	}

	t := &tenantHistory{
		salt: rand.Uint64() | 1, maxRank: math.MaxUint64,
		charge:    h.accounts.NewCharge(tenantID, memaccount.Audits),
		available: func() int64 { return h.accounts.Available(tenantID, memaccount.Audits) },
	}
	if t.charge.Grow(minHistorySeries*historyEntryBytes) != nil { // The account logs and reports the rejection.
		return t
	}
	t.series, t.capacity = map[uint64]seriesHistory{}, minHistorySeries
	t.older = map[sampleKey]uint32{}
	h.tenants[tenantID] = t
	time.AfterFunc(historyPeriod, func() {
		h.mu.Lock()
		delete(h.tenants, tenantID)
		h.mu.Unlock()
		t.close()
	})
	return t
}

// seriesHistory describes the earlier points of one series.
type seriesHistory struct {
	firstStream  uint32 // fingerprint
	switches     uint32 // number of switches away from or back to the first stream
	newestT      int64
	newestPoint  uint32 // fingerprint of the first point with the timestamp newestT
	newestStream uint32 // fingerprint of its stream
}

// tenantHistory holds the series of one tenant for one period. If they do not fit, it holds a random subset.
type tenantHistory struct {
	salt      uint64 // The rank of a series is the product of its hash and the salt.
	available func() int64

	mu       sync.Mutex
	charge   memaccount.Charge
	series   map[uint64]seriesHistory // by rank; nil if nothing is recorded
	capacity int
	maxRank  uint64
	// older holds the fingerprints of some points that are not the newest of their series.
	older         map[sampleKey]uint32
	olderCapacity int
}

// record adds a point of a series. It reports whether the point shows that streams interleave, and
// whether another point has taken its millisecond.
func (t *tenantHistory) record(series uint64, p Point) (alternates, taken bool) {
	stream, point := fingerprint(p.Stream), fingerprint(p.Stream, p.Instant)
	t.mu.Lock()
	defer t.mu.Unlock()
	rank := series * t.salt
	if t.series == nil || rank > t.maxRank {
		return false, false
	}
	s, known := t.series[rank]
	if !known {
		t.series[rank] = seriesHistory{firstStream: stream, newestT: p.T, newestPoint: point, newestStream: stream}
		for len(t.series) >= t.capacity {
			t.makeRoom()
		}
		return false, false
	}

	if isFirst, wasFirst := stream == s.firstStream, s.switches%2 == 0; isFirst != wasFirst {
		s.switches++
		alternates = s.switches >= minSwitches
	}
	switch {
	case p.T == s.newestT:
		taken = point != s.newestPoint
	case p.T < s.newestT:
		taken = t.recordOlder(sampleKey{series, p.T}, point)
		alternates = alternates || stream != s.newestStream
	default:
		if p.T-s.newestT < burstMillis {
			t.recordOlder(sampleKey{series, s.newestT}, s.newestPoint)
		}
		s.newestT, s.newestPoint, s.newestStream = p.T, point, stream
	}
	t.series[rank] = s
	return alternates, taken
}

// recordOlder adds a point to t.older, and reports whether another point has its key. The caller must hold t.mu.
func (t *tenantHistory) recordOlder(key sampleKey, point uint32) (taken bool) {
	if other, known := t.older[key]; known {
		return other != point
	}
	if len(t.older) >= t.olderCapacity {
		if more := max(t.olderCapacity, minHistorySeries); t.olderCapacity < maxOlderPoints && t.reserve(more) {
			t.olderCapacity += more
		} else {
			clear(t.older)
		}
	}
	t.older[key] = point
	return false
}

// reserve charges further entries, and reports whether they fit. The caller must hold t.mu.
func (t *tenantHistory) reserve(entries int) bool {
	bytes := int64(entries) * historyEntryBytes
	affordable := bytes <= t.available()/4 // The tenant's other state needs room too.
	return affordable && t.charge.Grow(bytes) == nil
}

// makeRoom doubles the capacity, or halves the subset. The caller must hold t.mu.
func (t *tenantHistory) makeRoom() {
	if t.capacity < maxHistorySeries && t.reserve(t.capacity) {
		t.capacity *= 2
		return
	}
	t.maxRank /= 2
	maps.DeleteFunc(t.series, func(rank uint64, _ seriesHistory) bool { return rank > t.maxRank })
}

func (t *tenantHistory) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.series, t.older = nil, nil
	t.charge.Release()
}
