package array

import (
	"math"
	"slices"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
)

// Operation is a PromQL operation that transforms each float independently. It is either an
// operator with a scalar operand, as in x * 2, or a function such as abs. It is not safe for
// concurrent use.
type Operation struct {
	operator   parser.ItemType
	number     float64
	time       bool      // the scalar operand is time(), the step's timestamp in seconds
	scalars    []float64 // if not nil, the scalar operand at each step
	left       bool      // the scalar is the left operand
	returnBool bool      // a comparison returns 0 or 1 instead of filtering values

	function  promql.FunctionCall // nil for an operator
	arguments []promql.Vector     // the first argument is set for each call
	call      *parser.Call
}

// ParseOperation returns the outermost operation of e, and a pointer to the operation's operand
// within e. For example, abs(x) * 2 yields "* 2" and abs(x). It returns nil if e is not an Operation,
// or if its scalar operands are neither constants nor time().
func ParseOperation(e parser.Expr) (_ *Operation, operand *parser.Expr) {
	switch n := e.(type) {
	case *parser.UnaryExpr:
		if n.Op == parser.SUB {
			return &Operation{operator: parser.MUL, number: -1}, &n.Expr
		}
	case *parser.BinaryExpr:
		if !IsOperator(n.Op) {
			return nil, nil
		}
		o := &Operation{operator: n.Op, returnBool: n.ReturnBool}
		if o.setNumber(n.RHS) {
			return o, &n.LHS
		}
		if o.left = true; o.setNumber(n.LHS) {
			return o, &n.RHS
		}
	case *parser.Call:
		if !elementwiseFunctions[n.Func.Name] || len(n.Args) == 0 {
			return nil, nil
		}
		o := &Operation{
			function: promql.FunctionCalls[n.Func.Name], call: n, arguments: make([]promql.Vector, len(n.Args)),
		}
		for i, arg := range n.Args[1:] {
			f, ok := ConstantValue(arg)
			if !ok {
				return nil, nil
			}
			o.arguments[i+1] = promql.Vector{{F: f}}
		}
		return o, &n.Args[0]
	}
	return nil, nil
}

// NewScalarOperation returns the operator of e, whose scalar operand has the given value at each
// step. left is true if the scalar is the left operand. IsOperator must accept the operator.
func NewScalarOperation(e *parser.BinaryExpr, scalars []float64, left bool) *Operation {
	return &Operation{operator: e.Op, returnBool: e.ReturnBool, scalars: scalars, left: left}
}

// Unwrap returns the expression that is enclosed in any parentheses and unary plus signs of *e.
func Unwrap(e *parser.Expr) *parser.Expr {
	switch n := (*e).(type) {
	case *parser.ParenExpr:
		return Unwrap(&n.Expr)
	case *parser.UnaryExpr:
		if n.Op == parser.ADD {
			return Unwrap(&n.Expr)
		}
	}
	return e
}

// setNumber sets the operation's scalar operand, such as the 2 in x * 2, to the expression e. It
// returns false if e is neither a constant nor a call of time().
func (o *Operation) setNumber(e parser.Expr) (ok bool) {
	if call, isCall := (*Unwrap(&e)).(*parser.Call); isCall && call.Func.Name == "time" {
		o.time = true
		return true
	}
	o.number, ok = ConstantValue(e)
	return ok
}

// IsOperator reports whether Operate supports the binary operator.
func IsOperator(operator parser.ItemType) bool { return slices.Contains(operators, operator) }

// operators lists the arithmetic and comparison operators that apply to floats.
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

// ConstantValue evaluates an expression that consists only of number literals and operators. ok is
// false for any other expression.
func ConstantValue(e parser.Expr) (f float64, ok bool) {
	switch n := e.(type) {
	case *parser.NumberLiteral:
		return n.Val, true
	case *parser.ParenExpr:
		return ConstantValue(n.Expr)
	case *parser.StepInvariantExpr:
		return ConstantValue(n.Expr)
	case *parser.UnaryExpr:
		if f, ok = ConstantValue(n.Expr); n.Op == parser.SUB {
			f = -f
		}
		return f, ok
	case *parser.BinaryExpr:
		if b, ok := ConstantValue(n.RHS); ok {
			a, ok := ConstantValue(n.LHS)
			return Operate(n.Op, a, b), ok
		}
	}
	return 0, false
}

// Operate applies a binary operator to two numbers. A comparison returns 0 or 1.
func Operate(operator parser.ItemType, a, b float64) float64 {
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

// DropsName reports whether the operation removes the metric name. Only filtering comparisons keep
// the name.
func (o *Operation) DropsName() bool { return o.returnBool || !o.operator.IsComparisonOperator() }

// Apply applies the operation in place to one series' values, one per step of g. Steps without a
// value are not changed. arena provides working memory.
func (o *Operation) Apply(row []float64, g Grid, arena *Arena) {
	if o.function != nil {
		for part := range slices.Chunk(row, valuesPerCall) {
			o.applyFunction(part, &arena.call)
		}
		return
	}

	filters := !o.DropsName()
	for i, f := range row {
		if IsNoValue(f) {
			continue
		}
		a, b := f, o.number
		if o.time {
			b = float64(g.At(i)) / 1000
		} else if o.scalars != nil {
			b = o.scalars[i]
		}
		if o.left {
			a, b = b, a
		}
		switch {
		case o.operator == parser.MUL: // This is the most common operator, and Operate is not inlined.
			row[i] = a * b
		case !filters:
			row[i] = Operate(o.operator, a, b)
		case Operate(o.operator, a, b) == 0:
			row[i] = NoValue()
		}
	}
}

// valuesPerCall limits the values that are passed to one call of a PromQL function, and thereby the
// size of callBuffers.
const valuesPerCall = 256

// callBuffers holds the argument and the result of a PromQL function. All operations of a query share
// them.
type callBuffers struct {
	in     promql.Vector
	helper promql.EvalNodeHelper
}

// applyFunction applies a PromQL function, such as abs, to values of one series and overwrites them
// with the results.
func (o *Operation) applyFunction(row []float64, b *callBuffers) {
	// Pass the values as the samples of one vector, so that Prometheus' implementation of the
	// function is called only once.
	b.in = b.in[:0]
	for _, f := range row {
		if !IsNoValue(f) {
			b.in = append(b.in, promql.Sample{F: f})
		}
	}

	o.arguments[0] = b.in
	out, _ := o.function(o.arguments, nil, o.call.Args, &b.helper)

	next := 0
	for i, f := range row {
		if IsNoValue(f) {
			continue
		}
		if row[i] = NoValue(); next < len(out) { // clamp returns nothing if min is greater than max
			row[i] = out[next].F
			next++
		}
	}
	b.helper.Out = out[:0]
}
