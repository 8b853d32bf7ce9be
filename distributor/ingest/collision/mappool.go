package collision

import "sync"

// Only maps with a size in this range are pooled. Clearing a large map would slow down a small request.
const (
	minPooledEntries = 1 << 7
	maxPooledEntries = 1 << 15
)

// MapPool reuses the maps in which a converter looks for repeated series. A new map for each request takes about a
// tenth of the CPU time of a write. The zero value is ready to use.
type MapPool[K comparable, V any] struct{ pool sync.Pool }

// Get returns an empty map for the expected number of entries.
func (p *MapPool[K, V]) Get(entries int) map[K]V {
	if minPooledEntries <= entries && entries <= maxPooledEntries {
		if m, ok := p.pool.Get().(map[K]V); ok {
			return m
		}
	}
	return make(map[K]V, entries)
}

// Put takes back a map, for which Get was called with the given argument.
func (p *MapPool[K, V]) Put(m map[K]V, entries int) {
	if minPooledEntries <= entries && max(entries, len(m)) <= maxPooledEntries {
		clear(m)
		p.pool.Put(m)
	}
}
