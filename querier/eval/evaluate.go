package eval

import (
	"context"
	"errors"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/promql/parser/posrange"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/querier/eval/leaf"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

const (
	// placeholderLabel is the label name in placeholder selectors. A user's query may use the same
	// name, so placeholders are recognized by the address of their matcher.
	placeholderLabel = "__array__"
	// valuesPerTurn is the number of values that an operator processes before it checks for
	// cancellation and lets other queries use its core. That takes a few milliseconds.
	valuesPerTurn = 1 << 18
	// labelsCost is the work for the labels of one row, measured in values.
	labelsCost = 64
)

// Part describes how a subexpression was evaluated.
type Part struct {
	// Position is the subexpression's place in the text of the query.
	Position posrange.PositionRange
	// Reason is empty if the subexpression was evaluated over arrays. Otherwise, it names the cause
	// for which Prometheus' engine evaluates the subexpression and all expressions that enclose it. It
	// contains no text that the user chose, so it is suitable as a metric label value.
	Reason string
}

// OverArrays reports whether the subexpression was evaluated over arrays.
func (p Part) OverArrays() bool { return p.Reason == "" }

// ErrTooManySamples is the error of Prometheus' engine for a query that exceeds its sample limit.
const ErrTooManySamples = promql.ErrTooManySamples("query execution")

// unsupportedError is returned by an operator that cannot process the data of its operands. The
// text is the Reason of a Part.
type unsupportedError string

func (e unsupportedError) Error() string { return string(e) }

const (
	errHistograms = unsupportedError("native histograms")
	errSparse     = unsupportedError("short-lived series")
)

// evaluation holds the state of Plan.Evaluate.
type evaluation struct {
	*Plan
	ctx        context.Context //nolint:containedctx // The evaluation does not outlive the call.
	source     leaf.Source
	arena      *array.Arena
	maxSamples int
	padding    int64 // bytes spent on padding sparse rows

	work       int    // values processed in the current turn
	releaseCPU func() // ends the current turn; nil between turns
}

// Evaluate evaluates as much of the statement as possible. It may be called only once. It returns
// ErrTooManySamples if the result of a subexpression has more than maxSamples samples.
//
// If the whole statement was evaluated, Evaluate returns its result, which belongs to the arena of
// source. Otherwise it returns nil, and the caller must let Prometheus' engine execute the modified
// statement before it releases the arena.
func (p *Plan) Evaluate(ctx context.Context, source leaf.Source, maxSamples int) (_ *array.Matrix, err error) {
	if p.root == nil {
		return nil, nil //nolint:nilnil // The engine evaluates a constant.
	}
	defer array.Recover(&err)
	e := &evaluation{Plan: p, ctx: ctx, source: source, arena: source.Arena, maxSamples: maxSamples}
	result, err := e.evaluate(p.root)
	if result != nil {
		p.Parts = append(p.Parts, Part{Position: (*p.root.expr).PositionRange()})
	}
	return result, err
}

// Select returns the series of a placeholder selector, given the selector's matchers. It returns nil
// for any other selector.
func (p *Plan) Select(matchers []*labels.Matcher) storage.SeriesSet {
	if len(matchers) != 1 || p.placeholders[matchers[0]] == nil {
		return nil
	}
	return p.placeholders[matchers[0]].SeriesSet()
}

// evaluate returns the result of n. It returns nil if Prometheus' engine must evaluate n.
func (e *evaluation) evaluate(n *node) (result *array.Matrix, err error) {
	if n.leaf != nil {
		result, err = n.leaf.Evaluate(e.ctx, e.source)
	} else {
		result, err = e.evaluateOperator(n)
	}
	if err != nil || result == nil {
		return nil, err
	}

	samples := 0
	for i := range result.Rows {
		samples += len(result.Rows[i].Values)
	}
	if samples > e.maxSamples || result.HasHistograms() {
		_, samples = result.Count()
	}
	if e.PeakSamples = max(e.PeakSamples, samples); samples > e.maxSamples {
		return nil, ErrTooManySamples
	}
	return result, nil
}

// evaluateOperator evaluates the operands of n, and then applies the operator of n. If it cannot, it
// passes the results of the operands to Prometheus' engine and returns nil.
func (e *evaluation) evaluateOperator(n *node) (result *array.Matrix, err error) {
	in := make([]*array.Matrix, len(n.operands))
	for i, operand := range n.operands {
		if in[i], err = e.evaluate(operand); err != nil {
			return nil, err
		}
	}

	switch {
	case n.operator == nil:
		err = unsupportedError(describe(*n.expr))
	case slices.Contains(in, nil): // The operand has recorded the reason.
	case !n.histograms && slices.ContainsFunc(in, (*array.Matrix).HasHistograms):
		err = errHistograms
	default:
		result, err = e.apply(n, in)
	}
	reason, unsupported := errors.AsType[unsupportedError](err)
	if err != nil && !unsupported || result != nil {
		return result, err
	}

	for i, operand := range n.operands {
		if in[i] != nil {
			e.replace(operand.expr, in[i])
		}
	}
	if unsupported {
		e.Parts = append(e.Parts, Part{(*n.expr).PositionRange(), string(reason)})
	}
	return nil, nil //nolint:nilnil // The engine evaluates the node.
}

// replace replaces *expr in the statement with a placeholder selector for its result.
func (e *evaluation) replace(expr *parser.Expr, result *array.Matrix) {
	// The function absent would copy an equality matcher into its result.
	matcher, position := labels.MustNewMatcher(labels.MatchNotEqual, placeholderLabel, ""), (*expr).PositionRange()
	*expr = &parser.VectorSelector{LabelMatchers: []*labels.Matcher{matcher}, PosRange: position}
	if e.placeholders == nil {
		e.placeholders = map[*labels.Matcher]*array.Matrix{}
	}
	e.placeholders[matcher], e.Parts = result, append(e.Parts, Part{Position: position})
}

// describe returns the Reason for an expression that has no operator.
func describe(expr parser.Expr) string {
	switch e := expr.(type) {
	case *parser.Call:
		return "function " + e.Func.Name
	case *parser.AggregateExpr:
		return "aggregation " + e.Op.String()
	case *parser.SubqueryExpr:
		return "subquery"
	case *parser.VectorSelector, *parser.MatrixSelector:
		return "selector"
	}
	return "operator"
}

// apply calls the operator of n while it holds a core.
func (e *evaluation) apply(n *node, in []*array.Matrix) (*array.Matrix, error) {
	// Source.AcquireCPU accounts for the time of a turn, although the turn runs in this goroutine.
	defer readcost.Of(e.ctx).Wait(readcost.Evaluation)()
	defer e.endTurn()
	if err := e.nextTurn(); err != nil {
		return nil, err
	}
	if !n.sparse {
		if err := e.pad(in); err != nil {
			return nil, err
		}
	}
	return n.operator(e, in)
}

// pad extends all sparse rows to their grid. It returns errSparse if that would exceed MaxPadding.
func (e *evaluation) pad(in []*array.Matrix) error {
	bytes := int64(0)
	for _, m := range in {
		bytes += m.PaddingBytes()
	}
	if bytes == 0 {
		return nil
	}
	if e.MaxPadding > 0 && e.padding+bytes > e.MaxPadding {
		return errSparse
	}

	e.padding += bytes
	for _, m := range in {
		for i := range m.Rows {
			if err := e.pace(m.Grid.Steps()); err != nil {
				return err
			}
			if err := e.arena.Pad(&m.Rows[i], m.Grid); err != nil {
				return err
			}
		}
	}
	return nil
}

// pace must be called by an operator for each row that it processes, with the number of values. It
// returns an error if the query was canceled.
func (e *evaluation) pace(values int) error {
	if e.work += values + labelsCost; e.work < valuesPerTurn {
		return nil
	}
	return e.nextTurn()
}

// nextTurn releases the evaluation's core, if it has one, and waits for the next.
func (e *evaluation) nextTurn() (err error) {
	e.endTurn()
	if err := context.Cause(e.ctx); err != nil {
		return err
	}
	e.releaseCPU, err = e.source.AcquireCPU(e.ctx)
	return err
}

func (e *evaluation) endTurn() {
	if e.releaseCPU != nil {
		e.releaseCPU()
	}
	e.work, e.releaseCPU = 0, nil
}
