// Package leaf evaluates the lowest parts of a PromQL expression, which read stored samples. A leaf
// has the form aggregation(function(selector[range])), in which only the selector is required. The
// operand of the aggregation may also contain per-value operations, such as arithmetic with a constant.
//
// New recognizes a leaf, and Leaf.Evaluate computes its result on all cores. An aggregation consumes
// each series as soon as it has been evaluated, so a leaf needs memory only for its result. Package
// eval evaluates the rest of the expression.
//
// Package split divides a large leaf into pieces. A partial is the result of one piece, and a Join
// combines the partials.
//
// Results are bit-for-bit identical to the results of Prometheus' engine. If that cannot be
// guaranteed, the evaluation fails with an array.FallbackError.
package leaf

import (
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/protocol/delta"
	"github.com/duramendb/duramen/querier/eval/array"
)

// Leaf is a PromQL subexpression over a single selector, such as sum(rate(x[5m])), together with
// the timestamps at which to evaluate it. This package evaluates such subexpressions faster than
// Prometheus' engine does.
type Leaf struct {
	reading
	// DeltaGuard is the guard of the whole statement. It may be set before the evaluation.
	DeltaGuard delta.Guard

	selector *parser.VectorSelector

	call      *parser.Call // nil for a plain selector
	function  promql.FunctionCall
	constants []promql.Vector // the function's scalar arguments

	operations []*array.Operation    // applied before the aggregation
	aggregate  *parser.AggregateExpr // nil if there is no aggregation

	reader *Leaf         // the leaf that reads the series for this leaf; usually the leaf itself
	shared []*Leaf       // the leaves whose reader is this leaf
	result *array.Matrix // result computed by the reader, kept until Evaluate returns it
	shards int           // Piece.Shards after Restrict, and 0 otherwise
}

// The reading type describes how to turn the samples of a series into one value per query step, for
// example "rate over a 5m window". PromQL subexpressions with the same description can share the
// computation.
type reading struct {
	grid array.Grid
	// window is the length of the time window of each step: the selector's range, or else the
	// lookback delta. offset shifts the window into the past. Both are in milliseconds.
	window, offset int64
	name, numbers  string // the function's name and its formatted scalar arguments
	noBuckets      bool   // decode only the count and sum of histograms
}

// maxOperations limits the operations below the aggregation of a leaf, because a leaf does not check
// for cancellation between them.
const maxOperations = 8

// New returns the leaf that evaluates e at the timestamps of g, or nil if e is not a supported leaf.
// e must belong to a statement that Prometheus' engine has prepared. lookback is the statement's
// lookback delta in milliseconds.
func New(e parser.Expr, g array.Grid, lookback int64, inSubquery bool) *Leaf {
	l := &Leaf{reading: reading{grid: g, window: lookback}}
	if a, ok := e.(*parser.AggregateExpr); ok && array.IsAggregation(a.Op) {
		l.aggregate, e = a, *array.Unwrap(&a.Expr)
		for o, operand := array.ParseOperation(e); o != nil; o, operand = array.ParseOperation(e) {
			if len(l.operations) == maxOperations {
				return nil
			}
			l.operations, e = append(l.operations, o), *array.Unwrap(operand)
		}
		slices.Reverse(l.operations)
	}

	switch n := e.(type) {
	case *parser.VectorSelector:
		l.selector = n
	case *parser.Call:
		if !l.setFunction(n) {
			return nil
		}
	default:
		return nil
	}

	s := l.selector
	unsupportedAt := s.Timestamp != nil && (inSubquery || g.Steps() > 1)
	if s.Anchored || s.Smoothed || unsupportedAt || s.OriginalOffset%time.Millisecond != 0 {
		return nil
	}

	s.Offset = s.OriginalOffset
	if s.Timestamp != nil {
		s.Offset += time.Duration(g.Start-*s.Timestamp) * time.Millisecond
	}
	l.noBuckets = s.SkipHistogramBuckets
	l.offset = s.Offset.Milliseconds() // Prometheus' functions also read s.Offset
	return l
}

// setFunction makes l evaluate the PromQL call c, such as rate(x[5m]). It returns false if the call
// is not supported. A supported call has one range selector, whose range is a whole number of
// milliseconds, and otherwise only constant arguments.
func (l *Leaf) setFunction(c *parser.Call) bool {
	l.call, l.function = c, promql.FunctionCalls[c.Func.Name]
	if l.function == nil || c.Func.Name == "absent_over_time" { // The engine implements most of absent_over_time.
		return false
	}
	for _, arg := range c.Args {
		switch n := arg.(type) {
		case *parser.MatrixSelector:
			//nolint:forcetypeassert // The parser guarantees the type.
			l.selector = n.VectorSelector.(*parser.VectorSelector)
			// Prometheus' functions use the unrounded range.
			if l.window = n.Range.Milliseconds(); n.Range%time.Millisecond != 0 {
				return false
			}
		default:
			f, ok := array.ConstantValue(n)
			if !ok {
				return false
			}
			l.constants = append(l.constants, promql.Vector{{F: f}})
		}
	}

	if l.name = c.Func.Name; len(l.constants) > 0 {
		l.numbers = fmt.Sprint(l.constants)
	}
	return l.selector != nil
}

// times returns the inclusive time range, in milliseconds, of the samples that are needed to
// evaluate the subexpression.
func (l *Leaf) times() (mint, maxt int64) {
	return l.grid.Start - l.offset - l.window + 1, l.grid.At(l.grid.Steps()-1) - l.offset
}

// spanOf returns a span that includes every step whose window overlaps the chunks of a series.
func (l *Leaf) spanOf(runs []samplemerge.Run) array.Span {
	if len(runs) == 0 {
		return array.Span{}
	}
	// The limits prevent an overflow. The newest chunk of a head ends at math.MaxInt64.
	mint, maxt := l.times()
	first, last := max(runs[0].MinTime, mint), min(runs[len(runs)-1].MaxTime, maxt)
	start := l.grid.Start - l.offset
	return l.grid.SpanFor((first-start)/l.grid.Step, (last+l.window-start)/l.grid.Step+1)
}

// selectsOneMetric reports whether the selector has an equality matcher on the metric name, so that
// all its series have the same name.
func (l *Leaf) selectsOneMetric() bool {
	return slices.ContainsFunc(l.selector.LabelMatchers, func(m *labels.Matcher) bool {
		return m.Name == labels.MetricName && m.Type == labels.MatchEqual
	})
}
