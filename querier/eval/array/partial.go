package array

import (
	"errors"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
)

// ErrNeedsOrder means that an aggregation cannot be computed from subsets of its series, because the result
// depends on the order of all series.
var ErrNeedsOrder = errors.New("the aggregation depends on the order of its series")

// MaxSummand is a magnitude below which no sum of values overflows.
const MaxSummand = 1e280

// State is the unfinished state of one group of an Aggregation. The slices have one entry per step, starting
// at the step First. If Count and Extra are empty, Values is the row of the group's only series.
type State struct {
	First int
	// Values holds the sum, minimum or maximum, Count the number of series, and Extra the compensation of a sum.
	Values, Count, Extra []float64
}

// Groups returns the number of groups. They are numbered in the order of their first series.
func (a *Aggregation) Groups() int { return len(a.groups) }

// State returns the labels and the state of a group. The state belongs to the arena.
func (a *Aggregation) State(group int) (labels.Labels, State) {
	g := &a.groups[group]
	return g.labels, State{g.first, g.value, g.count, g.extra}
}

// CheckMergeable returns ErrNeedsOrder if Merge could not reproduce the result of an aggregation that includes row.
func (a *Aggregation) CheckMergeable(row *Row) error {
	if a.op != parser.SUM && a.op != parser.AVG {
		return nil
	}
	mayOverflow := func(f float64) bool { return math.Abs(f) > MaxSummand && IsFinite(f) }
	if row.Histograms != nil || slices.ContainsFunc(row.Values, mayOverflow) {
		return ErrNeedsOrder
	}
	return nil
}

// Merge adds the state of a group over other series. The operator must not be stddev or stdvar, and all these
// series must have passed CheckMergeable. Merge does not retain s.
//
// The last bit of an average can differ from the result of Add. A sum can differ only if its compensation is
// inexact, which requires values of very different magnitudes.
func (a *Aggregation) Merge(lset labels.Labels, s State) error {
	index, row := a.grouping.Index(lset), Row{Labels: lset, First: s.First, Values: s.Values}
	isNew := index == len(a.groups)
	if isNew {
		if err := a.Add(row, false); err != nil || len(s.Count) == 0 {
			return err
		}
	}

	g := &a.groups[index]
	if err := a.cover(g, &row); err != nil {
		return err
	}
	if err := a.expand(g); err != nil {
		return err
	}
	if isNew {
		clear(g.count)
	}
	return g.merge(a.op, s)
}

// merge adds s to an expanded group that covers its steps.
func (g *group) merge(op parser.ItemType, s State) error {
	at := s.First - g.first
	value, count, extra := g.value[at:], g.count[at:], g.extra[at:]
	for i, f := range s.Values {
		n, compensation := 0.0, 0.0
		if len(s.Count) > 0 {
			n, compensation = s.Count[i], s.Extra[i]
		} else if IsValue(f) {
			n = 1
		}

		switch count[i] += n; {
		case n == 0, op == parser.COUNT, op == parser.GROUP:
		case count[i] == n:
			value[i], extra[i] = f, compensation
		case op == parser.SUM, op == parser.AVG:
			value[i], extra[i] = KahanAdd(f, value[i], extra[i]+compensation)
			if op == parser.AVG && !IsFinite(value[i]) {
				return ErrNeedsOrder // Prometheus' engine changes its method at the first infinite sum.
			}
		case f == value[i] && math.Signbit(f) != math.Signbit(value[i]):
			return ErrNeedsOrder // The first of +0 and -0 is both the minimum and the maximum.
		case op == parser.MAX && value[i] < f, op == parser.MIN && value[i] > f, math.IsNaN(value[i]):
			value[i] = f
		}
	}
	return nil
}

// Insert copies the steps of part into the row r of the grid g, and extends r if necessary. r may have no values
// yet. The error is that of the Budget, which must already include the histograms of part.
func (a *Arena) Insert(r *Row, g Grid, part *Row) error {
	if len(r.Values) == 0 {
		r.First = part.First
	}
	s := Span{min(r.First, part.First), max(r.First+len(r.Values), part.First+len(part.Values))}
	if s.Len() > len(r.Values) {
		// The arena does not reuse the old slice, so a row must grow geometrically.
		if err := a.extend(r, g.SpanFor(int64(s.First), int64(s.End+len(r.Values)))); err != nil {
			return err
		}
	}

	copy(r.Values[part.First-r.First:], part.Values)
	if part.Histograms == nil {
		return nil
	}
	if r.Histograms == nil {
		if err := a.Spend(pointerBytes * int64(len(r.Values))); err != nil {
			return err
		}
		r.Histograms = make([]*histogram.FloatHistogram, len(r.Values))
	}
	copy(r.Histograms[part.First-r.First:], part.Histograms)
	return nil
}
