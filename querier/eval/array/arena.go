package array

import (
	"sync"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
)

const (
	// slabFloats is the length of a slab, from which an Arena cuts rows. A slab takes 64 KiB.
	slabFloats = 8 << 10
	// maxSlabRow is the length of the longest row that is cut from a slab. It limits the unused end of
	// a slab to a quarter.
	maxSlabRow = slabFloats / 4
	// maxPooledPoints limits the results whose memory is reused to 4 MiB.
	maxPooledPoints = 256 << 10
	floatBytes      = 8
	pointerBytes    = 8
)

type slab = [slabFloats]float64

// Pool reuses memory between queries. The zero value is ready to use. It is safe for concurrent use.
type Pool struct {
	slabs  sync.Pool // of *slab
	points sync.Pool // of *[]promql.FPoint
}

// Points returns n points with arbitrary content. The caller must call release at most once, when it
// no longer uses them.
func (p *Pool) Points(n int) (points []promql.FPoint, release func()) {
	if n > maxPooledPoints {
		return make([]promql.FPoint, n), func() {}
	}
	buf, ok := p.points.Get().(*[]promql.FPoint)
	if !ok || len(*buf) < n {
		buf = new(make([]promql.FPoint, min(2*n, maxPooledPoints)))
	}
	return (*buf)[:n], func() { p.points.Put(buf) }
}

// Budget is the memory limit of one query. An error from either method aborts the evaluation.
type Budget interface {
	// HoldRow counts one more series, with its labels and the given additional bytes.
	HoldRow(lset labels.Labels, bytes int64) error
	// Spend counts additional bytes. A negative number returns bytes.
	Spend(bytes int64) error
}

// Arena allocates the rows of one query, and counts them against the query's Budget before it does
// so. Only one goroutine may use it.
type Arena struct {
	Budget

	pool  *Pool
	slabs []*slab
	free  []float64 // the unused end of the last slab
	call  callBuffers
}

// NewArena returns an Arena that takes its memory from pool. The caller should call Release.
func NewArena(pool *Pool, budget Budget) *Arena { return &Arena{Budget: budget, pool: pool} }

// Clone returns a copy of row. It is valid until Release. The error is that of the Budget.
func (a *Arena) Clone(row []float64) ([]float64, error) {
	clone, err := a.allocate(len(row))
	copy(clone, row)
	return clone, err
}

// Repeat returns a row of n copies of f. It is valid until Release. The error is that of the Budget.
func (a *Arena) Repeat(f float64, n int) ([]float64, error) {
	row, err := a.allocate(n)
	for i := range row {
		row[i] = f
	}
	return row, err
}

// allocate returns n floats. They may hold the data of another query, so the caller must overwrite
// all of them.
func (a *Arena) allocate(n int) ([]float64, error) {
	needsSlab, used := n > len(a.free) && n <= maxSlabRow, n
	if needsSlab {
		used += len(a.free)
	}
	if err := a.Spend(floatBytes * int64(used)); err != nil {
		return nil, err
	}
	if n > maxSlabRow {
		return make([]float64, n), nil
	}

	if needsSlab {
		s, ok := a.pool.slabs.Get().(*slab)
		if !ok {
			s = new(slab)
		}
		a.slabs, a.free = append(a.slabs, s), s[:]
	}
	row := a.free[:n:n]
	a.free = a.free[n:]
	return row, nil
}

// Scratch returns an arena for temporary rows. They count against the Budget of a until release is called, but not
// as series of the query.
func (a *Arena) Scratch() (scratch *Arena, release func() error) {
	budget := &scratchBudget{parent: a.Budget}
	scratch = NewArena(a.pool, budget)
	return scratch, func() error {
		scratch.Release()
		return budget.Spend(-budget.spent)
	}
}

type scratchBudget struct {
	parent Budget
	spent  int64
}

func (b *scratchBudget) HoldRow(lset labels.Labels, bytes int64) error {
	return b.Spend(int64(lset.ByteSize()) + bytes)
}

func (b *scratchBudget) Spend(bytes int64) error {
	b.spent += bytes
	return b.parent.Spend(bytes)
}

// Mark is a position in an Arena.
type Mark struct {
	slabs int
	free  []float64
}

// Mark returns the current position, for ReleaseSince.
func (a *Arena) Mark() Mark { return Mark{len(a.slabs), a.free} }

// ReleaseSince is like Release for the rows that were allocated after m. It does not change the Budget.
func (a *Arena) ReleaseSince(m Mark) {
	for _, s := range a.slabs[m.slabs:] {
		a.pool.slabs.Put(s)
	}
	clear(a.slabs[m.slabs:])
	a.slabs, a.free = a.slabs[:m.slabs], m.free
}

// Release returns the memory of all rows to the pool. The rows must not be used afterwards.
func (a *Arena) Release() { a.ReleaseSince(Mark{}) }
