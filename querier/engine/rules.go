package engine

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/internal/admission"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/tenant"
)

const (
	// rulesPart is the part of querier.max_concurrent, and of the memory for queries, that rules have beside the others. A ruler evaluates
	// some 1,500 small rules a second on a core: five at a time keep several cores busy.
	rulesPart = 4
	// fewestRules are evaluated at a time, so that some go on while others wait for the bucket.
	fewestRules = 4
)

// newRulePermits returns those for n queries of rules. Tenants take turns, and the last one is for a tenant that has none. How many wait
// is bounded by the number of groups, each of which asks again and again until it has its answer.
func newRulePermits(n int, m *metrics) *permits {
	return &permits{what: "queries of rules", refused: m.queueFull, Semaphore: admission.New(admission.Config{
		Capacity: int64(n), Reserve: min(1, int64(n-1)), LeastHeldFirst: true, Held: m.rules, Waiting: m.waitingRules,
	})}
}

// QueryRule evaluates the expression of a rule of a tenant at an instant, beside the queries of the HTTP API: neither waits for the
// other's permits. The expression is one that Parser takes. A scalar becomes a vector. Errors have a kind: those that another try may
// heal can be retried by it, and no others.
func (e *Engine) QueryRule(ctx context.Context, tenantID, expr string, at time.Time) (promql.Vector, error) {
	ctx, cancel := context.WithTimeout(tenant.WithID(ctx, tenantID), e.cfg.Timeout) // the wait for a permit included
	defer cancel()
	ctx, end := e.activity.Begin(ctx, activity.Request{
		Tenant: tenantID, Kind: "rule", Query: expr, Start: at.UnixMilli(), End: at.UnixMilli(), From: activity.From{RuleGroup: ruleGroup(ctx)},
	})
	defer end()
	state := e.NewQuery(Options{})
	if err := state.admit(ctx, &e.rules, tenantID); err != nil {
		return nil, err
	}
	defer state.Release()
	query, err := state.NewInstantQuery(ctx, nil, expr, at)
	if err != nil {
		return nil, errkind.Wrap(errkind.Invalid, err)
	}
	defer query.Close()
	if s, ok := query.Statement().(*parser.EvalStmt); ok && s.Expr.Type() != parser.ValueTypeVector && s.Expr.Type() != parser.ValueTypeScalar {
		return nil, errkind.New(errkind.Invalid, "the expression of a rule must be a vector or a scalar; this one is a %s", s.Expr.Type())
	}
	result := query.Exec(ctx)
	if result.Err != nil {
		return nil, errkind.Wrap(kindOf(result.Err), result.Err)
	}
	if s, ok := result.Value.(promql.Scalar); ok {
		return promql.Vector{{T: s.T, F: s.V, Metric: labels.EmptyLabels()}}, nil
	}
	return result.Vector()
}

// ruleGroup names the group that a query is for, as package rules of Prometheus puts it into the context; it is empty without one.
func ruleGroup(ctx context.Context) string {
	origin, _ := ctx.Value(promql.QueryOrigin{}).(map[string]any)
	group, _ := origin["ruleGroup"].(map[string]string)
	if group == nil {
		return ""
	}
	return group["file"] + "/" + group["name"]
}

// unread is what the engine begins an error with when it could not read series. There is no type for it.
const unread = "expanding series: "

// kindOf returns the kind of an error of the engine. What keeps it from reading and has no kind may pass: it is a disk or a connection.
func kindOf(err error) errkind.Kind {
	switch inner := Cause(err); {
	case errors.As(inner, new(*errkind.Error)), errors.Is(inner, context.Canceled), errors.Is(inner, context.DeadlineExceeded):
		return errkind.Of(inner)
	case errors.As(err, new(promql.ErrQueryTimeout)), errors.As(err, new(promql.ErrStorage)), strings.HasPrefix(err.Error(), unread):
		return errkind.Unavailable
	case errors.As(err, new(promql.ErrQueryCanceled)):
		return errkind.Canceled
	default:
		return errkind.Unprocessable
	}
}

// Parser returns the parser of expressions. Unlike Prometheus' own it refuses those that would cost too much before anything is evaluated.
func (e *Engine) Parser() parser.Parser { return BoundedParser(e.parser) }

// BoundedParser returns a parser like p that rejects expressions which CheckExpressions rejects.
func BoundedParser(p parser.Parser) parser.Parser { return boundedParser{p} }

type boundedParser struct{ parser.Parser }

// ParseExpr implements parser.Parser.
func (p boundedParser) ParseExpr(text string) (parser.Expr, error) {
	if err := CheckExpressions(text, MaxOperators); err != nil {
		return nil, err
	}
	return p.Parser.ParseExpr(text)
}

// QueryableOf returns the samples of one tenant, whatever tenant the context of a call names.
func (e *Engine) QueryableOf(tenantID string) storage.Queryable {
	return storage.QueryableFunc(func(mint, maxt int64) (storage.Querier, error) {
		return &tenantQuerier{e.NewQuery(Options{}).NewQuerier(mint, maxt), tenantID}, nil
	})
}

type tenantQuerier struct {
	*Querier
	id string
}

func (q *tenantQuerier) Select(
	ctx context.Context, sorted bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.SeriesSet {
	return q.Querier.Select(tenant.WithID(ctx, q.id), sorted, hints, matchers...)
}

func (q *tenantQuerier) LabelValues(
	ctx context.Context, name string, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	return q.Querier.LabelValues(tenant.WithID(ctx, q.id), name, hints, matchers...)
}

func (q *tenantQuerier) LabelNames(
	ctx context.Context, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	return q.Querier.LabelNames(tenant.WithID(ctx, q.id), hints, matchers...)
}
