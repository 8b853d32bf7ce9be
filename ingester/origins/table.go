package origins

// table maps series references to series. The zero value is empty.
//
// Agents repeat their series in the same order. The entries are therefore stored in the order of their
// arrival, and get tries the next entry first. That avoids a cache miss in the map.
type table struct {
	entries []series
	index   map[uint64]int
	next    int
}

// get returns the entry of a series, and adds it if necessary. The pointer is valid until the next call.
func (t *table) get(ref uint64) *series {
	i := t.next
	if i >= len(t.entries) || t.entries[i].ref != ref {
		var ok bool
		if i, ok = t.index[ref]; !ok {
			if t.index == nil {
				t.index = map[uint64]int{}
			}
			i = len(t.entries)
			t.index[ref] = i
			t.entries = append(t.entries, series{ref: ref})
		}
	}
	t.next = i + 1
	return &t.entries[i]
}
