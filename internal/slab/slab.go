// Package slab allocates small values in batches. The read path creates several values per series and
// chunk, and allocating each of them separately costs more than reading a short chunk.
package slab

// maxBatch limits the values that one reachable value can keep from the garbage collector.
const maxBatch = 64

// maxListBatch is like maxBatch, for the elements of lists.
const maxListBatch = 1024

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
	p := s.Zero()
	*p = v
	return p
}

// Zero returns a pointer to a zero value.
func (s *Of[T]) Zero() *T { return &s.Make(1)[0] }

// Clone returns a copy of values, from Make.
func (s *Of[T]) Clone(values []T) []T {
	clone := s.Make(len(values))
	copy(clone, values)
	return clone
}

// Make returns n zero values. Appending to them does not affect other values.
func (s *Of[T]) Make(n int) (values []T) {
	if n == 0 {
		return nil
	}
	if len(s.free) < n {
		s.size = min(2*s.size+2, maxBatch)
		s.free = make([]T, max(n, min(s.size*n, maxListBatch)))
	}
	values, s.free = s.free[:n:n], s.free[n:]
	return values
}
