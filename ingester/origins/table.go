package origins

// table maps series references to series. The zero value is empty.
//
// Agents repeat their series in the same order. The entries are therefore stored in the order of their
// arrival, and find tries the next entry first. That avoids a cache miss in the map.
type table struct {
	entries []series
	index   map[uint64]int
	next    int
}

// find returns the entry of a series, or nil. The pointer is valid until the next call of add.
func (t *table) find(ref uint64) *series {
	i := t.next
	if i >= len(t.entries) || t.entries[i].ref != ref {
		var ok bool
		if i, ok = t.index[ref]; !ok {
			return nil
		}
	}
	t.next = i + 1
	return &t.entries[i]
}

// add inserts a series that has no entry yet.
func (t *table) add(s series) {
	if t.index == nil {
		t.index = map[uint64]int{}
	}
	t.index[s.ref] = len(t.entries)
	t.entries = append(t.entries, s)
}
