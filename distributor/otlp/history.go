package otlp

import (
	"hash/maphash"
	"sync/atomic"
	"time"
)

const (
	// historySlots gives a streamHistory a size of 1 MiB.
	historySlots = 1 << 17
	// historyPeriod is the time for which a series keeps its slot.
	historyPeriod = 10 * time.Minute
	// minSwitches is reached by the streams A, B, A, B. A restart followed by a retry has only two switches.
	minSwitches = 3
)

// streamHistory finds series whose stream alternates between requests. It has a fixed size, and is safe
// for concurrent use. If two series need the same slot, the second series is skipped for one period.
// Each period assigns the slots anew.
type streamHistory struct {
	seed maphash.Seed
	// A slot holds, from the highest bit: the period (12 bits), a hash of the series (28), a hash of its
	// first stream (20), and the number of switches away from or back to that stream (4).
	slots []atomic.Uint64
}

func newStreamHistory() *streamHistory {
	return &streamHistory{seed: maphash.MakeSeed(), slots: make([]atomic.Uint64, historySlots)}
}

// tenantHistory is the view of one request on a streamHistory.
type tenantHistory struct {
	*streamHistory

	tenant, period uint64
}

func (h *streamHistory) view(tenantID string, now time.Time) tenantHistory {
	return tenantHistory{h, maphash.String(h.seed, tenantID), uint64(now.UnixNano() / int64(historyPeriod))}
}

// alternates records that a stream has written to a series. It reports whether this is a repeated switch
// between streams. Concurrent calls can lose a switch, which only delays the result.
func (h tenantHistory) alternates(series, stream uint64) bool {
	hash := maphash.Comparable(h.seed, [...]uint64{h.tenant, h.period, series})
	slot := &h.slots[hash%historySlots]
	old, own := slot.Load(), h.period<<52|hash>>36<<24|stream>>44<<4
	if old == 0 || old>>52 != own>>52 {
		slot.Store(own)
		return false
	}

	switches := old & 15
	isFirst, wasFirst := old>>4 == own>>4, switches%2 == 0
	if old>>24 != own>>24 || isFirst == wasFirst {
		return false
	}
	if switches == 15 {
		old -= 2 // The counter must not overflow, and must keep its parity.
	}
	slot.Store(old + 1)
	return switches+1 >= minSwitches
}
