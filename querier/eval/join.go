package eval

import (
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/schema"

	"github.com/duramendb/duramen/querier/eval/array"
)

const (
	// pairBytes is the estimated memory of a pair and its output row, without labels and values.
	pairBytes = 200
	// A join is sparse if its additional rows exceed both of these limits. Up to maxCopiesPerRow, the
	// rows need no more memory than Prometheus' engine is assumed to need.
	maxCopiesPerRow, maxCopiedValues = 3, 1 << 16
)

// pair is a series of the "many" side of a join and one matching series of the "one" side. In a
// one-to-one join, the left operand counts as the "many" side.
type pair struct {
	labels labels.Labels // of the result
	many   array.Row
	one    []float64
	last   bool // no later pair has the same row of the "many" side
}

// join returns the operator for arithmetic or a comparison between two vectors.
//
// The result has the order of the "many" side, which is the engine's order in an instant query. Over
// several steps, the engine's order is random.
func join(expr *parser.BinaryExpr) operator {
	return func(e *evaluation, in []*array.Matrix) (*array.Matrix, error) {
		many, one, swapped := in[0], in[1], expr.VectorMatching.Card == parser.CardOneToMany
		if swapped {
			many, one = one, many
		}
		pairs, err := e.pairs(expr, many, one)
		if err == nil && filters(expr) {
			err = e.checkFilteredPairs(expr.VectorMatching, pairs)
		}
		if err != nil {
			return nil, err
		}

		result := &array.Matrix{
			Grid: many.Grid, Rows: make([]array.Row, len(pairs)), Warnings: in[0].Warnings.Merge(in[1].Warnings),
		}
		for i, p := range pairs {
			values := p.many.Values
			if err = e.pace(len(values)); err == nil && !p.last {
				values, err = e.arena.Clone(values)
			}
			if err != nil {
				return nil, err
			}
			if swapped {
				combine(expr, values, p.one, values)
			} else {
				combine(expr, values, values, p.one)
			}
			result.Rows[i] = array.Row{Labels: p.labels, Values: values}
		}
		result.RemoveEmpty()
		return e.mergeEqual(result)
	}
}

// filters reports whether expr is a comparison that removes values.
func filters(expr *parser.BinaryExpr) bool { return expr.Op.IsComparisonOperator() && !expr.ReturnBool }

// pairs returns the matching series that have a value at a common step.
func (e *evaluation) pairs(expr *parser.BinaryExpr, many, one *array.Matrix) ([]pair, error) {
	if len(many.Rows) == 0 || len(one.Rows) == 0 {
		return nil, nil
	}
	x, err := e.index(one.Rows, newSignature(expr.VectorMatching))
	if err != nil {
		return nil, err
	}
	if x.overlaps { // The engine rejects duplicates on the "one" side even if they match nothing.
		return nil, duplicateError()
	}
	matches, err := e.findMatches(x, many, len(expr.VectorMatching.Include) > 0)
	if err != nil {
		return nil, err
	}
	for _, g := range x.groups {
		if err := e.mergePartners(g, one.Grid, expr.VectorMatching.Include); err != nil {
			return nil, err
		}
	}

	pairs, builder := make([]pair, 0, len(many.Rows)), labels.NewBuilder(labels.EmptyLabels())
	for i, row := range many.Rows {
		g, first := matches[i], len(pairs)
		if g == nil {
			continue
		}
		for _, partner := range g.rows {
			if err := e.pace(len(row.Values)); err != nil {
				return nil, err
			}
			if !overlap(row.Values, partner.Values) {
				continue
			}
			lset := resultLabels(builder, expr, row.Labels, partner.Labels)
			if err := e.arena.Spend(pairBytes + int64(sizeOf(lset))); err != nil {
				return nil, err
			}
			pairs = append(pairs, pair{labels: lset, many: row, one: partner.Values})
		}
		if len(pairs) > first {
			pairs[len(pairs)-1].last = true
		}
	}
	return pairs, nil
}

// findMatches returns the matching group, or nil, for each row of the "many" side.
//
// If the result includes labels of the "one" side, a row needs one copy per partner. If many partners
// succeed each other, these copies are mostly empty. findMatches then returns an unsupportedError,
// because Prometheus' engine stores only the steps that have a value.
func (e *evaluation) findMatches(x *matchIndex, many *array.Matrix, includes bool) ([]*matchGroup, error) {
	matches, copies := make([]*matchGroup, len(many.Rows)), 0
	for i, row := range many.Rows {
		if err := e.pace(0); err != nil {
			return nil, err
		}
		if matches[i] = x.find(row.Labels); matches[i] != nil && includes {
			copies += len(matches[i].rows) - 1
		}
	}
	if copies > maxCopiesPerRow*len(many.Rows) && copies*many.Grid.Steps() > maxCopiedValues {
		return nil, unsupportedError("sparse join")
	}
	return matches, nil
}

// mergePartners merges the rows of a group on the "one" side that contribute the same labels to the
// result. These rows succeed each other in time. Without the merge, each of them would need its own
// copy of every matching row.
func (e *evaluation) mergePartners(g *matchGroup, grid array.Grid, include []string) error {
	if len(g.rows) == 1 {
		return nil
	}
	for i := range g.rows {
		if err := e.pace(0); err != nil {
			return err
		}
		g.rows[i].Labels = labels.NewBuilder(g.rows[i].Labels).Keep(include...).Labels()
	}
	m := &array.Matrix{Grid: grid, Rows: g.rows}
	_, err := e.mergeEqual(m)
	g.rows = m.Rows
	return err
}

// checkFilteredPairs returns an error if a filtering comparison may have multiple matches. For other
// operators, such matches become results with equal labels. A comparison can hide them, because it
// removes values and keeps metric names, but the engine still rejects them.
func (e *evaluation) checkFilteredPairs(matching *parser.VectorMatching, pairs []pair) error {
	rows, key := make([]array.Row, len(pairs)), newSignature(matching)
	for i, p := range pairs {
		if rows[i] = p.many; matching.Card != parser.CardOneToOne {
			rows[i].Labels = p.labels
		}
	}
	if matching.Card != parser.CardOneToOne {
		key = func(lset labels.Labels) []byte { return lset.Bytes(nil) }
	}

	x, err := e.index(rows, key)
	if err == nil && x.overlaps {
		return duplicateError()
	}
	return err
}

// resultLabels returns the labels of the result for two matching series.
func resultLabels(b *labels.Builder, expr *parser.BinaryExpr, many, one labels.Labels) labels.Labels {
	m := expr.VectorMatching
	b.Reset(many)
	if !filters(expr) {
		schema.Metadata{}.SetToLabels(b)
	}
	if m.Card == parser.CardOneToOne && m.On {
		b.Keep(m.MatchingLabels...)
	} else if m.Card == parser.CardOneToOne {
		b.Del(m.MatchingLabels...)
	}
	for _, name := range m.Include {
		b.Set(name, one.Get(name)) // An empty value deletes the label.
	}
	return b.Labels()
}

// overlap reports whether a and b have a value at the same step.
func overlap(a, b []float64) bool {
	for i, f := range a {
		if array.IsValue(f) && array.IsValue(b[i]) {
			return true
		}
	}
	return false
}

// combine applies the operator of expr at each step at which both rows have a value, and stores the
// results in dst. dst may be left or right.
func combine(expr *parser.BinaryExpr, dst, left, right []float64) {
	op, filter := expr.Op, filters(expr)
	left, right = left[:len(dst)], right[:len(dst)]
	for i := range dst {
		switch a, b := left[i], right[i]; {
		case array.IsNoValue(a) || array.IsNoValue(b):
			dst[i] = array.NoValue()
		case op == parser.MUL: // These are the most common operators, and Operate is not inlined.
			dst[i] = a * b
		case op == parser.DIV:
			dst[i] = a / b
		case !filter:
			dst[i] = array.Operate(op, a, b)
		case array.Operate(op, a, b) == 1:
			dst[i] = a
		default:
			dst[i] = array.NoValue()
		}
	}
}
