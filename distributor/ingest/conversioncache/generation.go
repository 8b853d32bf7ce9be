package conversioncache

import "unsafe"

const (
	// minSlots is the size of the smallest table.
	minSlots  = 8
	slotBytes = int64(unsafe.Sizeof(Lookup{}))
)

// generation is a hash table with linear probing. Unlike a map, it lets the CPU load the slots for several keys in
// parallel. The zero Key marks an empty slot.
type generation struct {
	slots []Lookup // The length is a power of two, or 0.
	used  int
	bytes int64 // of the slots and the records
}

// first returns the slot at which the search for k starts. The table must not be empty.
func (g *generation) first(k Key) *Lookup { return &g.slots[k.lo&uint64(len(g.slots)-1)] }

// probe returns the slot of k, or the empty slot for k. The table must not be empty, and is never full.
func (g *generation) probe(k Key) *Lookup {
	mask := uint64(len(g.slots) - 1)
	for i := k.lo & mask; ; i = (i + 1) & mask {
		if s := &g.slots[i]; s.Key == k || s.Key == (Key{}) {
			return s
		}
	}
}

// get returns the record for k, or nil.
func (g *generation) get(k Key) Record {
	if len(g.slots) == 0 {
		return nil
	}
	return g.probe(k).Record
}

// take removes and returns the record for k, or nil. The key keeps its slot.
func (g *generation) take(k Key) Record {
	record := g.get(k)
	if record != nil {
		g.probe(k).Record = nil
		g.bytes -= int64(cap(record))
	}
	return record
}

// add inserts a key that the table lacks.
func (g *generation) add(k Key, record Record) {
	if (g.used+1)*4 > len(g.slots)*3 {
		old := g.slots
		g.slots = make([]Lookup, max(minSlots, 2*len(old)))
		g.bytes += int64(len(g.slots)-len(old)) * slotBytes
		for _, s := range old {
			if s.Record != nil {
				*g.probe(s.Key) = s
			}
		}
	}
	*g.probe(k) = Lookup{k, record}
	g.used++
	g.bytes += int64(cap(record))
}
