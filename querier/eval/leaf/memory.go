package leaf

import (
	"math"
	"sync/atomic"
)

// WorkingBudget is the memory that a query has left for batches and windows. It must be safe for concurrent use.
type WorkingBudget interface {
	// Free returns the number of bytes that are left.
	Free() int64
	// Exceeded returns the error for working memory that exceeds Free.
	Exceeded(bytes int64) error
}

// workingMemory counts the memory that the workers of one evaluation allocate for decoded samples and
// for histogram results. The size of the chunks does not bound it. A nil *workingMemory has no limit.
type workingMemory struct {
	budget WorkingBudget
	bytes  atomic.Int64
}

// add counts n more bytes, and returns an error if the total exceeds the budget.
func (m *workingMemory) add(n int) error {
	if m == nil || n == 0 {
		return nil
	}
	if total := m.bytes.Add(int64(n)); total > m.budget.Free() {
		return m.budget.Exceeded(total)
	}
	return nil
}

func (m *workingMemory) remove(n int) {
	if m != nil {
		m.bytes.Add(-int64(n))
	}
}

// free returns the bytes that remain for the chunks and rows of batches.
func (m *workingMemory) free() int64 {
	if m == nil {
		return math.MaxInt64
	}
	return m.budget.Free() - m.bytes.Load()
}

// highWater charges a buffer that is reused and never shrinks.
type highWater struct {
	memory *workingMemory
	bytes  int
}

// reach records that the buffer holds the given number of bytes.
func (h *highWater) reach(bytes int) error {
	if bytes <= h.bytes {
		return nil
	}
	added := bytes - h.bytes
	h.bytes = bytes
	return h.memory.add(added)
}
