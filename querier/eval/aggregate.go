package eval

import (
	"math"

	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/querier/eval/array"
)

// aggregate returns the operator for an aggregation without a parameter, such as sum.
func aggregate(expr *parser.AggregateExpr) operator {
	return func(e *evaluation, in []*array.Matrix) (*array.Matrix, error) {
		m := in[0]
		if e.OrderSensitive[expr] && expr.Op == parser.SUM && !m.HasHistograms() {
			groups, err := e.groupRows(expr, m.Rows)
			if err != nil {
				return nil, err
			}
			orderFree := true
			for _, rows := range groups {
				if err := e.pace(len(rows) * m.Grid.Steps()); err != nil {
					return nil, err
				}
				orderFree = orderFree && sumIsOrderFree(rows)
			}
			if orderFree {
				delete(e.OrderSensitive, expr)
			}
		}
		if isExtremum := expr.Op == parser.MIN || expr.Op == parser.MAX; isExtremum && e.OrderSensitive != nil {
			if err := e.checkZeros(expr, m.Rows); err != nil {
				return nil, err
			}
		}

		a := array.NewAggregation(expr, m.Grid, e.arena)
		for _, row := range m.Rows {
			if err := e.pace(len(row.Values) + histogramCost*len(row.Histograms)); err != nil {
				return nil, err
			}
			if err := a.Add(row, true); err != nil {
				return nil, err
			}
		}
		m.Rows = m.Rows[:0]
		return m, a.Finish(m)
	}
}

// checkZeros adds a min or max to e.OrderSensitive if its rows have both 0 and -0. These values are equal, so
// the result has the sign of the first row.
func (e *evaluation) checkZeros(expr *parser.AggregateExpr, rows []array.Row) error {
	var positive, negative bool
	for _, row := range rows {
		if err := e.pace(len(row.Values)); err != nil {
			return err
		}
		for _, f := range row.Values {
			if f == 0 {
				positive = positive || !math.Signbit(f)
				negative = negative || math.Signbit(f)
			}
		}
	}
	if positive && negative {
		e.OrderSensitive[expr] = true
	}
	return nil
}

// groupRows splits rows into the groups of an aggregation. Groups have the order of their first rows.
func (e *evaluation) groupRows(expr *parser.AggregateExpr, rows []array.Row) (groups [][]array.Row, err error) {
	grouping := array.NewGrouping(expr)
	for i, row := range rows {
		if err := e.pace(0); err != nil {
			return nil, err
		}
		if index := grouping.Index(row.Labels); index < len(groups) {
			groups[index] = append(groups[index], row)
		} else {
			groups = append(groups, rows[i:i+1:i+1])
		}
	}
	return groups, nil
}

// sumIsOrderFree reports whether the compensated sum of the rows has the same bits in every order, at
// every step. A false result may be wrong.
//
// Each rounding error is a multiple of the last bit of the smallest value, and is at most
// n × largest × 2⁻⁵³. If the sum of n such errors fits into 53 bits, the compensation is exact. The
// result is then the correctly rounded true sum.
func sumIsOrderFree(rows []array.Row) bool {
	if len(rows) <= 2 {
		return true
	}
	smallest, largest := math.Inf(1), 0.0
	for _, row := range rows {
		for _, f := range row.Values {
			// NaN and infinity determine the sum in every order, and zero does not change it.
			if f = math.Abs(f); f > largest && f <= math.MaxFloat64 {
				largest = f
			}
			if f < smallest && f > 0 {
				smallest = f
			}
		}
	}
	const maxSpread = 1 << 51
	n := float64(len(rows))
	return largest < array.MaxSummand && n*n*(largest/smallest) <= maxSpread
}
