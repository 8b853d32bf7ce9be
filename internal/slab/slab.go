// Package slab allocates small values in batches. The read path creates several values per series and
// chunk, and allocating each of them separately costs more than reading a short chunk.
package slab

// maxBatch limits the values that one reachable value can keep from the garbage collector.
const maxBatch = 64

// Of allocates values of type T. The batches start small, because most selectors match only a few
// series. Values are never reused, so they stay valid as long as they are reachable.
//
// The zero value is ready to use. It is not safe for concurrent use.
type Of[T any] struct {
	free []T
	size int // of the last batch
}

// New returns a pointer to a copy of v.
func (s *Of[T]) New(v T) *T {
	if len(s.free) == 0 {
		s.size = min(2*s.size+2, maxBatch)
		s.free = make([]T, s.size)
	}
	p := &s.free[0]
	*p, s.free = v, s.free[1:]
	return p
}
