package influx

// generation maps the label hashes of series to their entries. The zero value is empty.
//
// Agents repeat their series in the same order. The entries are therefore stored in the order of their
// arrival, and find tries the next entry first. A map lookup per point took a quarter of a write's CPU time.
type generation struct {
	entries []entry
	index   map[uint64]int
	next    int
}

// find returns the entry of a series, or nil. The pointer is valid until the next call of add.
func (g *generation) find(key uint64) *entry {
	i := g.next
	if i >= len(g.entries) || g.entries[i].key != key {
		var ok bool
		if i, ok = g.index[key]; !ok {
			return nil
		}
	}
	g.next = i + 1
	return &g.entries[i]
}

// add adds the entry of a new series.
func (g *generation) add(e entry) {
	if g.index == nil {
		g.index = map[uint64]int{}
	}
	g.index[e.key] = len(g.entries)
	g.entries = append(g.entries, e)
}
