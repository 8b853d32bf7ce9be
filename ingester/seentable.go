package ingester

import "github.com/prometheus/prometheus/storage"

// seenTable is a hash table that holds the last timestamp of each series written to the current
// TSDB appender. It uses open addressing. Incrementing the epoch field invalidates all entries at
// once, so the table can be reused without allocating or clearing memory.
type seenTable struct {
	entries []seenEntry // length is a power of two; at most half full
	epoch   uint32
}

// seenEntry is a hash table slot that holds the last timestamp appended to one series. A slot whose
// epoch differs from the table's current epoch counts as empty. The whole table can therefore be
// cleared by incrementing its epoch.
type seenEntry struct {
	ref   storage.SeriesRef
	t     int64
	epoch uint32
	stale bool // true if the last sample is a float stale marker
}

// reserve empties this hash table and sizes it to hold the last timestamps of n series.
func (s *seenTable) reserve(n int) {
	size := 64
	for size < 2*n {
		size *= 2
	}
	if len(s.entries) < size || len(s.entries) > 64*size {
		s.entries, s.epoch = make([]seenEntry, size), 0
	}
	s.clear()
}

func (s *seenTable) clear() {
	if s.epoch++; s.epoch == 0 {
		clear(s.entries)
		s.epoch = 1
	}
}

// find returns the hash table entry for a series. If the series is not in the table, find returns a
// free entry, which the caller may fill. A free entry is valid only until another entry is filled.
//
// Series tend to arrive in the order of their references. The first probe uses the reference without a
// hash, so that the CPU can prefetch the following entries. That saves about 6% of the CPU time in the
// ingestion benchmark.
func (s *seenTable) find(ref storage.SeriesRef) *seenEntry {
	mask := uint64(len(s.entries) - 1)
	step := uint64(ref)*0x9E3779B97F4A7C15>>32 | 1 // An odd step visits every entry.
	for i := uint64(ref) & mask; ; i = (i + step) & mask {
		// An entry is free if its epoch differs from that of the table.
		if e := &s.entries[i]; e.epoch != s.epoch || e.ref == ref {
			return e
		}
	}
}
