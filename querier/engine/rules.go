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

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/admission"
)

const (
	// ruleLaneDivisor determines the slots for rule queries. They get a quarter of
	// querier.max_concurrent, in addition to the slots of API queries.
	// One core evaluates about 1,500 small rules per second, so five concurrent queries keep
	// several cores busy.
	ruleLaneDivisor = 4
	// minRuleSlots is the minimum number of concurrent rule queries. It lets some rules continue
	// while other rules wait for the bucket.
	minRuleSlots = 4
)

// newRuleSlotPool returns a semaphore that lets n rule queries run at once. Tenants share these n
// slots fairly, and the last free slot is reserved for a tenant with no running rule query. The
// queue of waiting queries needs no limit, because the number of rule groups bounds its length.
func newRuleSlotPool(n int, m *metrics) *slotPool {
	return &slotPool{name: "rule queries", rejected: m.queueFull, Semaphore: admission.New(admission.Config{
		Capacity: int64(n), Reserve: min(1, int64(n-1)), LeastHeldFirst: true, Held: m.rules, Waiting: m.waitingRules,
	})}
}

// QueryRule evaluates a rule expression of a tenant at the given time. Rule queries have their own
// concurrency slots, separate from API queries. expr must have been accepted by Parser. A scalar
// result is converted to a vector. Every error has an errkind.Kind, which determines whether a
// retry can succeed. The caller must report gaps, which is the result of Query.Gaps, followed by the
// warnings about dropped series.
//
// If sources is not empty, the expression reads these tenants instead. They must be sorted and
// distinct, and the caller must have checked that the rule may read them. The query is still queued
// and listed under tenantID.
func (e *Engine) QueryRule(
	ctx context.Context, tenantID string, sources []string, expr string, at time.Time,
) (_ promql.Vector, gaps []string, _ error) {
	scope := tenant.RuleScope(e.limits, tenantID, sources)
	// The timeout includes the wait for a slot.
	ctx, cancel := context.WithTimeout(tenant.WithScope(ctx, scope), e.cfg.Timeout)
	defer cancel()
	group := ruleGroup(ctx)
	ctx, end := e.activity.Begin(ctx, activity.Request{
		Tenant: tenantID,
		Kind:   "rule",
		Query:  expr,
		Start:  at.UnixMilli(),
		End:    at.UnixMilli(),
		Source: activity.Source{RuleGroup: group},
	})
	defer end()

	state := e.NewQuery(Options{Source: ruleSource(tenantID, group, scope.Tenants), Rule: true, acceptsGaps: true})
	if err := state.admit(ctx, &e.rules, tenantID); err != nil {
		return nil, nil, err
	}
	defer state.Release()

	// The rule may have been stored by a release with other limits.
	if err := state.AdmitExpressions(ctx, expr); err != nil {
		return nil, nil, err
	}
	query, err := state.NewInstantQuery(ctx, e.ruleOptions(tenantID), expr, at)
	if err != nil {
		return nil, nil, errkind.Wrap(errkind.Invalid, err)
	}
	defer query.Close()
	if err := checkRuleType(query); err != nil {
		return nil, nil, err
	}

	result := query.Exec(ctx)
	if result.Err != nil {
		return nil, nil, errkind.Wrap(errorKind(result.Err), result.Err)
	}

	gaps = state.Gaps()
	for text, warning := range result.Warnings {
		// Dropping some series of a metric is a normal way to save cost, and must not fail its rules.
		if dropped, ok := errors.AsType[droppedError](warning); ok && dropped.all {
			gaps = append(gaps, text)
		}
	}
	if s, ok := result.Value.(promql.Scalar); ok {
		return promql.Vector{{T: s.T, F: s.V, Metric: labels.EmptyLabels()}}, gaps, nil
	}
	vector, err := result.Vector()
	return vector, gaps, err
}

// ruleOptions extends a short lookback for the system tenant. Its usage series have one sample per minute, and can
// lack single minutes, so the built-in alerts would not see them.
func (e *Engine) ruleOptions(tenantID string) promql.QueryOpts {
	const minSystemLookback = 5 * time.Minute
	if tenantID != tenant.System {
		return nil
	}
	return promql.NewPrometheusQueryOpts(false, max(e.cfg.LookbackDelta, minSystemLookback))
}

func checkRuleType(query promql.Query) error {
	if s, ok := query.Statement().(*parser.EvalStmt); ok && s.Expr.Type() != parser.ValueTypeVector &&
		s.Expr.Type() != parser.ValueTypeScalar {
		return errkind.New(errkind.Invalid,
			"a rule expression must return a vector or a scalar, not a %s", s.Expr.Type())
	}
	return nil
}

// ruleGroup returns the rule group that the Prometheus rules package stored in ctx, as "file/name".
// It returns "" if there is none.
func ruleGroup(ctx context.Context) string {
	origin, _ := ctx.Value(promql.QueryOrigin{}).(map[string]any)
	group, _ := origin["ruleGroup"].(map[string]string)
	if group == nil {
		return ""
	}
	return group["file"] + "/" + group["name"]
}

// readErrorPrefix is the prefix of the error message that the Prometheus engine returns if a
// storage read fails. That error has no distinct type, so it can only be recognized by its text.
const readErrorPrefix = "expanding series: "

// errorKind maps an error from Prometheus' PromQL engine to one of Duramen's error categories. A
// storage error that has no category yet maps to errkind.Unavailable, because disk and network
// errors may be temporary.
func errorKind(err error) errkind.Kind {
	switch inner := Cause(err); {
	case errors.As(inner, new(*errkind.Error)), errors.Is(inner, context.Canceled), errors.Is(inner,
		context.DeadlineExceeded):
		return errkind.Of(inner)
	case errors.As(err, new(promql.ErrQueryTimeout)), errors.As(err, new(promql.ErrStorage)),
		strings.HasPrefix(err.Error(), readErrorPrefix):
		return errkind.Unavailable
	case errors.As(err, new(promql.ErrQueryCanceled)):
		return errkind.Canceled
	default:
		return errkind.Unprocessable
	}
}

// Parser returns the engine's PromQL parser. Unlike the Prometheus parser, it rejects expressions
// that are too expensive to parse.
func (e *Engine) Parser() parser.Parser { return BoundedParser(e.parser) }

// BoundedParser wraps the PromQL parser p so that it rejects expressions that would be too
// expensive to parse. See CheckExpressions for the limits.
func BoundedParser(p parser.Parser) parser.Parser { return boundedParser{p} }

// boundedParser is a PromQL parser that first rejects expressions that are too large or complex,
// using CheckExpressions.
type boundedParser struct{ parser.Parser }

// ParseExpr implements parser.Parser.
func (p boundedParser) ParseExpr(text string) (parser.Expr, error) {
	if err := CheckExpressions(text); err != nil {
		return nil, err
	}
	return p.Parser.ParseExpr(text)
}

// QueryableOf returns a Queryable for one tenant. It ignores the tenant in the context of each
// call. The caller must report the warnings of its reads, because samples may be missing.
func (e *Engine) QueryableOf(tenantID string) storage.Queryable {
	return storage.QueryableFunc(func(mint, maxt int64) (storage.Querier, error) {
		return &tenantQuerier{e.NewQuery(Options{acceptsGaps: true}).NewQuerier(mint, maxt), tenantID}, nil
	})
}

// tenantQuerier sets a fixed tenant in the context of each call.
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
