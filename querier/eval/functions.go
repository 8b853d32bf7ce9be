package eval

import (
	"math"

	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/querier/eval/array"
)

// elementwise returns the operator that applies o to each value.
func elementwise(o *array.Operation) operator {
	return func(e *evaluation, in []*array.Matrix) (*array.Matrix, error) {
		m := in[0]
		for _, row := range m.Rows {
			if err := e.pace(len(row.Values)); err != nil {
				return nil, err
			}
			o.Apply(row.Values, m.Grid.From(row.First), e.arena)
		}
		if m.RemoveEmpty(); !o.DropsName() {
			return m, nil
		}
		return e.dropNames(m)
	}
}

// withScalar returns the operator for an expression such as x / scalar(y). Its operands are x and y,
// and side is the index of y.
func withScalar(expr *parser.BinaryExpr, side int) operator {
	return func(e *evaluation, in []*array.Matrix) (*array.Matrix, error) {
		scalars, err := e.arena.Repeat(array.NoValue(), in[side].Grid.Steps())
		if err != nil {
			return nil, err
		}
		// The function scalar returns NaN unless exactly one series has a value.
		for _, row := range in[side].Rows {
			if err := e.pace(len(row.Values)); err != nil {
				return nil, err
			}
			for i, f := range row.Values {
				if array.IsNoValue(scalars[i]) {
					scalars[i] = f
				} else if array.IsValue(f) {
					scalars[i] = math.NaN()
				}
			}
		}
		for i, f := range scalars {
			if array.IsNoValue(f) {
				scalars[i] = math.NaN()
			}
		}

		m := in[1-side]
		m.Warnings = in[0].Warnings.Merge(in[1].Warnings)
		return elementwise(array.NewScalarOperation(expr, scalars, side == 0))(e, []*array.Matrix{m})
	}
}

// vector returns the operator for vector(f), which has no operands.
func vector(f float64, g array.Grid) operator {
	return func(e *evaluation, _ []*array.Matrix) (*array.Matrix, error) {
		values, err := e.arena.Repeat(f, g.Steps())
		return &array.Matrix{Grid: g, Rows: []array.Row{{Values: values}}}, err
	}
}

// repeat returns the operator for a step-invariant expression. It extends the operand, which has one
// step, to all steps of g.
func repeat(g array.Grid) operator {
	return func(e *evaluation, in []*array.Matrix) (m *array.Matrix, err error) {
		m = in[0]
		m.Grid = g
		for i := range m.Rows {
			if err := e.pace(g.Steps()); err != nil {
				return nil, err
			}
			if m.Rows[i].Values, err = e.arena.Repeat(m.Rows[i].Values[0], g.Steps()); err != nil {
				return nil, err
			}
		}
		return m, nil
	}
}

// sortRange returns the operator for sort or sort_desc in a range query. There, these functions only
// add a warning.
func sortRange(call *parser.Call) operator {
	return func(_ *evaluation, in []*array.Matrix) (*array.Matrix, error) {
		in[0].Warnings.Add(annotations.NewSortInRangeQueryWarning(call.PositionRange()))
		return in[0], nil
	}
}
