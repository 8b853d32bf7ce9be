package delta

import (
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/internal/errkind"
)

// Guard lists the selectors of a query that must not match deltas.
//
// An instant selector returns only the newest delta. If it is evaluated repeatedly, it skips some deltas and
// repeats others, so no function can derive the increase from its results.
type Guard []guardedSelector

type guardedSelector struct {
	matchers []*labels.Matcher
	problem  string
}

const (
	subqueryProblem = "a subquery repeats or skips deltas; apply rate, irate, increase or resets to a range selector " +
		"and aggregate afterwards, as in sum(rate(x[5m]))"
	recordingProblem = "a recording rule repeats or skips deltas; record their rate or increase instead, as in " +
		"sum(rate(x[5m]))"
)

// ForQuery returns the Guard for the selectors whose values reach a counter function through a subquery.
func ForQuery(expr parser.Expr) (g Guard) {
	parser.Inspect(expr, func(node parser.Node, _ []parser.Node) error {
		if call, ok := node.(*parser.Call); ok && Misreads(call.Func.Name) && selectorOf(call.Args[0]) == nil {
			g = g.withSources(call.Args[0], subqueryProblem)
		}
		return nil
	})
	return g
}

// ForRecordingRule is like ForQuery, but also guards the selectors whose values reach the result. Later queries
// cannot recognize that a recorded series was derived from deltas.
func ForRecordingRule(expr parser.Expr) Guard {
	return ForQuery(expr).withSources(expr, recordingProblem)
}

// withSources adds the selectors from whose single samples node derives its values.
func (g Guard) withSources(node parser.Node, problem string) Guard {
	operands := parser.Children(node)
	switch e := node.(type) {
	case *parser.VectorSelector:
		return append(g, guardedSelector{slices.DeleteFunc(slices.Clone(e.LabelMatchers), isVirtual), problem})
	case *parser.AggregateExpr:
		if e.Op == parser.COUNT || e.Op == parser.COUNT_VALUES || e.Op == parser.GROUP {
			return g
		}
	case *parser.BinaryExpr:
		if e.Op == parser.LAND || e.Op == parser.LUNLESS {
			operands = []parser.Node{e.LHS}
		}
	case *parser.Call:
		if !passesSamples(e) {
			return g
		}
	}
	for _, operand := range operands {
		g = g.withSources(operand, problem)
	}
	return g
}

// isVirtual reports whether m matches a reserved label that a query may add after the read, such as __tenant_id__.
func isVirtual(m *labels.Matcher) bool {
	return strings.HasPrefix(m.Name, model.ReservedLabelPrefix) && m.Name != labels.MetricName && m.Name != Label
}

// passesSamples reports whether the result of a call depends on the values of single samples. It is false for a
// function that ignores the values, or that combines all samples of a range selector.
func passesSamples(call *parser.Call) bool {
	switch call.Func.Name {
	case "absent", "absent_over_time", "count_over_time", "present_over_time", "timestamp":
		return false
	case "first_over_time", "last_over_time":
		return true
	}
	return !slices.ContainsFunc(call.Args, func(arg parser.Expr) bool { return selectorOf(arg) != nil })
}

// Selectors returns selectors for the series that g rejects.
func (g Guard) Selectors() (selectors []string) {
	for _, s := range g {
		matchers := append(slices.Clip(s.matchers), labels.MustNewMatcher(labels.MatchEqual, Label, Value))
		selectors = append(selectors, (&parser.VectorSelector{LabelMatchers: matchers}).String())
	}
	return selectors
}

// Check returns an error if a selector of g matches a series of deltas.
func (g Guard) Check(deltas labels.Labels) error {
	rejects := func(m *labels.Matcher) bool { return !m.Matches(deltas.Get(m.Name)) }
	for _, s := range g {
		if !slices.ContainsFunc(s.matchers, rejects) {
			return errkind.New(errkind.Unprocessable, "metric %q has deltas: %s",
				deltas.Get(labels.MetricName), s.problem)
		}
	}
	return nil
}

type guardKey struct{}

// WithGuard returns a context in which Reject enforces the result of guard. Reject calls guard only if it finds
// deltas, so other queries do not pay for its construction. guard must be safe for concurrent use.
func WithGuard(ctx context.Context, guard func() Guard) context.Context {
	return context.WithValue(ctx, guardKey{}, append(slices.Clip(guardsOf(ctx)), sync.OnceValue(guard)))
}

// Context is like WithGuard for a guard that is already known.
func (g Guard) Context(ctx context.Context) context.Context {
	if len(g) == 0 {
		return ctx
	}
	return WithGuard(ctx, func() Guard { return g })
}

func guardsOf(ctx context.Context) []func() Guard {
	guards, _ := ctx.Value(guardKey{}).([]func() Guard)
	return guards
}

type recordingKey struct{}

// WithRecording marks ctx as that of a recording rule's query, so that other processes can build its Guard.
func WithRecording(ctx context.Context) context.Context {
	return context.WithValue(ctx, recordingKey{}, true)
}

// IsRecording reports whether ctx derives from WithRecording.
func IsRecording(ctx context.Context) bool { return ctx.Value(recordingKey{}) != nil }
