package otlp

import (
	"hash/maphash"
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
	// historyEntryBytes is the memory of a series in a tenantHistory, with room to grow.
	historyEntryBytes = 48
	// minSwitches is reached by the streams A, B, A, B. A restart followed by a retry has only two switches.
	minSwitches = 3
)

// streamHistory finds series whose stream alternates between requests. It is safe for concurrent use.
type streamHistory struct {
	seed     maphash.Seed // for the hashes of streams
	accounts *memaccount.Accounts

	mu      sync.Mutex
	tenants map[string]*tenantHistory
}

func newStreamHistory(accounts *memaccount.Accounts) *streamHistory {
	return &streamHistory{seed: maphash.MakeSeed(), accounts: accounts, tenants: map[string]*tenantHistory{}}
}

// of returns the current history of a tenant. If the account has no room, that history records nothing.
func (h *streamHistory) of(tenantID string) *tenantHistory {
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
	t.series, t.capacity = map[uint64]switches{}, minHistorySeries
	h.tenants[tenantID] = t
	time.AfterFunc(historyPeriod, func() {
		h.mu.Lock()
		delete(h.tenants, tenantID)
		h.mu.Unlock()
		t.close()
	})
	return t
}

// switches counts how often a series has switched away from or back to its first stream.
type switches struct {
	firstStream, count uint32
}

// tenantHistory holds the series of one tenant for one period. If they do not fit, it holds a random subset.
type tenantHistory struct {
	salt      uint64 // The rank of a series is the product of its hash and the salt.
	available func() int64

	mu       sync.Mutex
	charge   memaccount.Charge
	series   map[uint64]switches // by rank; nil if nothing is recorded
	capacity int
	maxRank  uint64
}

// alternates records that a stream has written to a series. It reports whether this is a repeated switch
// between streams.
func (t *tenantHistory) alternates(series, stream uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	rank := series * t.salt
	if t.series == nil || rank > t.maxRank {
		return false
	}
	s, known := t.series[rank]
	if !known {
		t.series[rank] = switches{firstStream: uint32(stream >> 32)}
		for len(t.series) >= t.capacity {
			t.makeRoom()
		}
		return false
	}

	if isFirst, wasFirst := uint32(stream>>32) == s.firstStream, s.count%2 == 0; isFirst == wasFirst {
		return false
	}
	s.count++
	t.series[rank] = s
	return s.count >= minSwitches
}

// makeRoom doubles the capacity, or halves the subset. The caller must hold t.mu.
func (t *tenantHistory) makeRoom() {
	bytes := int64(t.capacity) * historyEntryBytes
	affordable := bytes <= t.available()/4 // The tenant's other state needs room too.
	if t.capacity < maxHistorySeries && affordable && t.charge.Grow(bytes) == nil {
		t.capacity *= 2
		return
	}
	t.maxRank /= 2
	maps.DeleteFunc(t.series, func(rank uint64, _ switches) bool { return rank > t.maxRank })
}

func (t *tenantHistory) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.series = nil
	t.charge.Release()
}
