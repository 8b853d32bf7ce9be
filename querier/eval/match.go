package eval

import (
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/querier/eval/array"
)

// indexEntryBytes is the estimated memory of one row in a matchIndex, without its signature.
const indexEntryBytes = 160

// signature encodes the labels by which a series is matched. The result is valid until the next call.
type signature func(labels.Labels) []byte

// newSignature returns the signature that an "on" or "ignoring" clause defines.
func newSignature(m *parser.VectorMatching) signature {
	names := slices.Clone(m.MatchingLabels)
	if !m.On {
		names = append(names, labels.MetricName)
	}
	slices.Sort(names)

	var buf []byte
	return func(lset labels.Labels) []byte {
		if m.On {
			buf = lset.BytesWithLabels(buf, names...)
		} else {
			buf = lset.BytesWithoutLabels(buf, names...)
		}
		return buf
	}
}

// matchGroup holds the rows of one operand that have the same signature.
type matchGroup struct {
	rows []array.Row
	// present has a value at each step at which one of the rows has a value.
	present []float64
}

// matchIndex finds the rows of one operand by their signature.
type matchIndex struct {
	signature signature
	groups    map[string]*matchGroup
	overlaps  bool // two rows of one group have a value at the same step
}

// index groups rows by their signature. It does not modify them.
func (e *evaluation) index(rows []array.Row, s signature) (*matchIndex, error) {
	if err := e.arena.Spend(indexEntryBytes * int64(len(rows))); err != nil {
		return nil, err
	}
	x := &matchIndex{signature: s, groups: make(map[string]*matchGroup, len(rows))}
	groups := make([]matchGroup, len(rows))
	for i, row := range rows {
		if err := e.pace(len(row.Values)); err != nil {
			return nil, err
		}
		key := s(row.Labels)
		g := x.groups[string(key)]
		if g == nil {
			if err := e.arena.Spend(int64(len(key))); err != nil {
				return nil, err
			}
			groups[i] = matchGroup{rows: rows[i : i+1 : i+1], present: row.Values}
			x.groups[string(key)] = &groups[i]
			continue
		}

		if g.rows = append(g.rows, row); len(g.rows) == 2 {
			var err error
			if g.present, err = e.arena.Clone(g.present); err != nil {
				return nil, err
			}
		}
		x.overlaps = overlay(g.present, row.Values) || x.overlaps
	}
	return x, nil
}

// find returns the rows that match lset, or nil.
func (x *matchIndex) find(lset labels.Labels) *matchGroup { return x.groups[string(x.signature(lset))] }

// setOperator returns the operator for "and", "or" or "unless".
func setOperator(expr *parser.BinaryExpr) operator {
	return func(e *evaluation, in []*array.Matrix) (*array.Matrix, error) {
		left, right := in[0], in[1]
		left.Warnings.Merge(right.Warnings)
		if expr.Op != parser.LOR {
			return left, e.mask(left, right, expr.VectorMatching, expr.Op == parser.LAND)
		}

		if err := e.mask(right, left, expr.VectorMatching, false); err != nil || len(right.Rows) == 0 {
			return left, err
		}
		left.Rows = append(left.Rows, right.Rows...)
		return e.mergeEqual(left)
	}
}

// mask removes values from m. If matched is true, it keeps a value if other has a matching series at
// that step. Otherwise, it keeps a value if other has none.
func (e *evaluation) mask(m, other *array.Matrix, matching *parser.VectorMatching, matched bool) error {
	if len(m.Rows) == 0 {
		return nil
	}
	x, err := e.index(other.Rows, newSignature(matching))
	if err != nil {
		return err
	}
	for i, row := range m.Rows {
		if err := e.pace(len(row.Values)); err != nil {
			return err
		}
		g := x.find(row.Labels)
		if g == nil {
			if matched {
				m.Rows[i].Values = nil
			}
			continue
		}
		for step, f := range g.present {
			if array.IsValue(f) != matched {
				row.Values[step] = array.NoValue()
			}
		}
	}
	m.RemoveEmpty()
	return nil
}
