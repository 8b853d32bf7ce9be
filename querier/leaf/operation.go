package leaf

import (
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
)

// operation is a PromQL operation that transforms each value independently. It is either an
// operator with a scalar operand, as in x * 2, or a function such as abs. It is not safe for
// concurrent use.
type operation struct {
	operator   parser.ItemType
	number     float64
	time       bool // the scalar operand is time(), the step's timestamp in seconds
	left       bool // the scalar is the left operand
	returnBool bool // a comparison returns 0 or 1 instead of filtering values

	function  promql.FunctionCall // nil for an operator
	arguments []promql.Vector     // the first argument is filled with the values of the row
	call      *parser.Call
	helper    promql.EvalNodeHelper
}

// splitOperations separates e into an inner expression and the element-wise operations around it.
// For example, abs(x) * 2 yields x and the operations abs and "* 2". The operations are returned in
// the order in which they must be applied.
func splitOperations(e parser.Expr) (parser.Expr, []*operation) {
	var o *operation
	switch n := e.(type) {
	case *parser.ParenExpr:
		return splitOperations(n.Expr)
	case *parser.UnaryExpr:
		if e = n.Expr; n.Op != parser.SUB {
			return splitOperations(e)
		}
		o = &operation{operator: parser.MUL, number: -1}
	case *parser.BinaryExpr:
		o = &operation{operator: n.Op, returnBool: n.ReturnBool}
		if e = n.LHS; !o.setNumber(n.RHS) {
			e, o.left = n.RHS, true
			if !o.setNumber(n.LHS) {
				return n, nil
			}
		}
		if !slices.Contains(operators, n.Op) {
			return n, nil
		}
	case *parser.Call:
		if !elementwiseFunctions[n.Func.Name] || len(n.Args) == 0 {
			return n, nil
		}
		o = &operation{
			function: promql.FunctionCalls[n.Func.Name], call: n, arguments: make([]promql.Vector, len(n.Args)),
		}
		for i, arg := range n.Args[1:] {
			f, ok := constantValue(arg)
			if !ok {
				return n, nil
			}
			o.arguments[i+1] = promql.Vector{{F: f}}
		}
		e = n.Args[0]
	default:
		return e, nil
	}
	e, before := splitOperations(e)
	return e, append(before, o)
}

// setNumber sets the operation's scalar operand, such as the 2 in x * 2, to the expression e. It
// returns false if e is neither a constant nor a call of time().
func (o *operation) setNumber(e parser.Expr) (ok bool) {
	if call, isCall := e.(*parser.Call); isCall && call.Func.Name == "time" {
		o.time = true
		return true
	}
	o.number, ok = constantValue(e)
	return ok
}

// operators lists the PromQL operators that this package can apply between a series and a constant
// or time().
var operators = []parser.ItemType{
	parser.ADD, parser.SUB, parser.MUL, parser.DIV, parser.MOD, parser.POW, parser.ATAN2,
	parser.EQLC, parser.NEQ, parser.GTR, parser.LSS, parser.GTE, parser.LTE,
}

// elementwiseFunctions is the set of PromQL functions whose result for a sample depends only on the
// sample's value and on scalar arguments.
var elementwiseFunctions = map[string]bool{
	"abs": true, "acos": true, "acosh": true, "asin": true, "asinh": true, "atan": true, "atanh": true, "ceil": true,
	"clamp": true, "clamp_max": true, "clamp_min": true, "cos": true, "cosh": true, "day_of_month": true,
	"day_of_week": true, "day_of_year": true, "days_in_month": true, "deg": true, "exp": true, "floor": true,
	"hour": true, "ln": true, "log10": true, "log2": true, "minute": true, "month": true, "rad": true, "round": true,
	"sgn": true, "sin": true, "sinh": true, "sqrt": true, "tan": true, "tanh": true, "year": true,
}

// constantValue evaluates an expression that consists only of number literals and operators. ok is
// false for any other expression.
func constantValue(e parser.Expr) (f float64, ok bool) {
	switch n := e.(type) {
	case *parser.NumberLiteral:
		return n.Val, true
	case *parser.ParenExpr:
		return constantValue(n.Expr)
	case *parser.StepInvariantExpr:
		return constantValue(n.Expr)
	case *parser.UnaryExpr:
		if f, ok = constantValue(n.Expr); n.Op == parser.SUB {
			f = -f
		}
		return f, ok
	case *parser.BinaryExpr:
		a, isNumber := constantValue(n.LHS)
		b, ok := constantValue(n.RHS)
		return operate(n.Op, a, b), ok && isNumber
	}
	return 0, false
}

// operate applies a binary operator to two numbers. A comparison returns 0 or 1.
func operate(operator parser.ItemType, a, b float64) float64 {
	result := false
	switch operator { // No other operator applies to scalars.
	case parser.ADD:
		return a + b
	case parser.SUB:
		return a - b
	case parser.MUL:
		return a * b
	case parser.DIV:
		return a / b
	case parser.MOD:
		return math.Mod(a, b)
	case parser.POW:
		return math.Pow(a, b)
	case parser.ATAN2:
		return math.Atan2(a, b)
	case parser.EQLC:
		result = a == b
	case parser.NEQ:
		result = a != b
	case parser.GTR:
		result = a > b
	case parser.LSS:
		result = a < b
	case parser.GTE:
		result = a >= b
	case parser.LTE:
		result = a <= b
	}
	if result {
		return 1
	}
	return 0
}

// dropsName reports whether the operation removes the metric name. Only filtering comparisons keep
// the name.
func (o *operation) dropsName() bool { return o.returnBool || !o.operator.IsComparisonOperator() }

// applyOperations applies per-value operations, such as abs or * 2, to a copy of one series'
// values. The copy is stored in dst and returned. If the series has histograms, it returns a
// fallbackError, because only Prometheus' engine applies operations to histograms.
func applyOperations(
	dst, row []float64, histograms []*histogram.FloatHistogram, ops []*operation, g grid,
) ([]float64, error) {
	if histograms != nil {
		return nil, fallbackError{reason: "operation on histograms"}
	}
	dst = append(dst[:0], row...)
	for _, o := range ops {
		o.apply(dst, g)
	}
	return dst, nil
}

// apply applies the operation in place to one series' values, one per query step. g provides the
// timestamps of the steps. Steps without a value are not changed.
func (o *operation) apply(row []float64, g grid) {
	if o.function != nil {
		o.applyFunction(row)
		return
	}

	filters := !o.dropsName()
	for i, f := range row {
		if isNoValue(f) {
			continue
		}
		a, b := f, o.number
		if o.time {
			b = float64(g.at(i)) / 1000
		}
		if o.left {
			a, b = b, a
		}
		if row[i] = operate(o.operator, a, b); filters {
			if row[i] == 0 {
				row[i] = noValue()
			} else {
				row[i] = f
			}
		}
	}
}

// applyFunction applies a PromQL function, such as abs, to all values of one series and overwrites
// them with the results.
func (o *operation) applyFunction(row []float64) {
	// Pass the values as the samples of one vector, so that Prometheus' implementation of the
	// function is called only once.
	in := o.arguments[0][:0]
	for _, f := range row {
		if !isNoValue(f) {
			in = append(in, promql.Sample{F: f})
		}
	}

	o.arguments[0] = in
	out, _ := o.function(o.arguments, nil, o.call.Args, &o.helper)

	next := 0
	for i, f := range row {
		if isNoValue(f) {
			continue
		}
		if row[i] = noValue(); next < len(out) { // clamp returns nothing if min is greater than max
			row[i] = out[next].F
			next++
		}
	}
	o.helper.Out = out[:0]
}
