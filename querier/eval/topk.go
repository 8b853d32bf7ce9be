package eval

import (
	"container/heap"
	"math"
	"sort"

	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/querier/eval/array"
)

// topK returns the operator for topk or bottomk with a constant k, which must be positive.
func topK(expr *parser.AggregateExpr, k int) operator {
	return func(e *evaluation, in []*array.Matrix) (*array.Matrix, error) {
		m, orderFree := in[0], true
		groups, err := e.groupRows(expr, m.Rows)
		if err != nil {
			return nil, err
		}
		r := &ranking{k: k, bottom: expr.Op == parser.BOTTOMK}
		selected := make([]array.Row, 0, len(m.Rows))
		for _, rows := range groups {
			// In a range query, the order of the result is not defined, so a small group needs no work.
			for step := 0; step < m.Grid.Steps() && (len(rows) > k || m.Grid.Instant()); step++ {
				if err := e.pace(len(rows)); err != nil {
					return nil, err
				}
				orderFree = r.keepBest(rows, step) && orderFree
			}
			if !m.Grid.Instant() {
				selected = append(selected, rows...)
				continue
			}
			sort.Sort(sort.Reverse(r))
			for _, c := range r.best {
				selected = append(selected, rows[c.row])
			}
		}

		if orderFree {
			delete(e.OrderSensitive, expr)
		}
		m.Rows = selected
		m.RemoveEmpty()
		return m, nil
	}
}

// candidate is the value of one row at one step.
type candidate struct {
	value float64
	row   int
}

// ranking is a heap of the k best values, with the worst of them first. It must perform the same
// comparisons and swaps as the heap of Prometheus' engine, because they decide ties.
type ranking struct {
	k      int
	bottom bool // smaller values are better
	best   []candidate
}

func (r *ranking) worse(a, b float64) bool { return r.bottom && a > b || !r.bottom && a < b }
func (r *ranking) Len() int                { return len(r.best) }
func (r *ranking) Swap(i, j int)           { r.best[i], r.best[j] = r.best[j], r.best[i] }

func (r *ranking) Less(i, j int) bool {
	return math.IsNaN(r.best[i].value) || r.worse(r.best[i].value, r.best[j].value)
}

// Push does nothing. keepBest appends the candidate itself, which avoids an allocation.
func (*ranking) Push(any) {}

// Pop is never called.
func (*ranking) Pop() any { return nil }

// keepBest removes all but the k best values from the rows at one step. It reports whether every
// order of the rows would keep the same values. That is true unless there is a NaN or a tie at the cut.
func (r *ranking) keepBest(rows []array.Row, step int) (orderFree bool) {
	r.best = r.best[:0]
	var (
		bestRemoved     float64
		removed, hasNaN bool
	)
	for i := range rows {
		c := candidate{rows[i].Values[step], i}
		if array.IsNoValue(c.value) {
			continue
		}
		hasNaN = hasNaN || math.IsNaN(c.value)
		if len(r.best) < r.k {
			r.best = append(r.best, c)
			heap.Push(r, nil)
			continue
		}

		if worst := r.best[0]; r.worse(worst.value, c.value) || math.IsNaN(worst.value) && !math.IsNaN(c.value) {
			r.best[0], c = c, worst
			heap.Fix(r, 0)
		}
		rows[c.row].Values[step] = array.NoValue()
		if !removed || r.worse(bestRemoved, c.value) {
			bestRemoved, removed = c.value, true
		}
	}
	return !removed || !hasNaN && bestRemoved != r.best[0].value
}
