package querier

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/tenant"
)

// newEngine returns an engine whose queries hold so many bytes of samples at most; 0 leaves it to the settings.
func (q *Querier) newEngine(bytes int64) *promql.Engine {
	return promql.NewEngine(promql.EngineOpts{
		Logger:                   q.log,
		MaxSamples:               samplesIn(bytes, q.cfg.MaxSamples),
		Timeout:                  q.cfg.Timeout,
		LookbackDelta:            q.cfg.LookbackDelta,
		NoStepSubqueryIntervalFn: func(int64) int64 { return q.cfg.subqueryStep().Milliseconds() },
		EnableAtModifier:         true,
		EnableNegativeOffset:     true,
		EnableDelayedNameRemoval: q.cfg.EnablePromQLDelayedNameRemoval,
		UseStartTimestamps:       q.cfg.UseStartTimestamps,
		Parser:                   q.parser,
		FeatureRegistry:          q.features,
	})
}

// Engine returns the PromQL engine that the HTTP API uses, which refuses what no query may cost. By itself it does not bound
// how many queries run.
func (q *Querier) Engine() promql.QueryEngine { return engine{q} }

// engine is Prometheus' own, whose queries are carried out again when their plan did not last or their permit is too small. A
// result is in memory, so that nothing of the first attempt has been delivered.
type engine struct{ q *Querier }

func (e engine) NewInstantQuery(
	ctx context.Context, from storage.Queryable, opts promql.QueryOpts, qs string, ts time.Time,
) (promql.Query, error) {
	return e.newQuery(ctx, from, qs, func(e *promql.Engine) (promql.Query, error) { return e.NewInstantQuery(ctx, from, opts, qs, ts) })
}

func (e engine) NewRangeQuery(
	ctx context.Context, from storage.Queryable, opts promql.QueryOpts, qs string, start, end time.Time, step time.Duration,
) (promql.Query, error) {
	part := func(start, end time.Time) (promql.Query, error) {
		return e.newQuery(ctx, from, qs, func(e *promql.Engine) (promql.Query, error) {
			return e.NewRangeQuery(ctx, from, opts, qs, start, end, step)
		})
	}
	whole, err := part(start, end)
	if err != nil {
		return nil, err
	}
	if _, ours := from.(queryable); !ours {
		return whole, nil
	}
	return e.q.withCache(whole, part), nil
}

type newQuery func(*promql.Engine) (promql.Query, error)

func (e engine) newQuery(ctx context.Context, from storage.Queryable, qs string, prepare newQuery) (promql.Query, error) {
	of := &e.q.lane
	if p := fromContext[permit](ctx); p != nil { // the HTTP API has checked it, or whoever stored the rule
		of = p.lane
	} else if err := checkExpressions(qs, maxOperators); err != nil {
		return nil, err
	}
	first, err := prepare(of.small)
	if err != nil {
		return nil, err
	}
	// With these options a value depends on more than the samples of its window, or keeps its name until the end.
	_, ours := from.(queryable)
	return &query{first, e.q, prepare, ours && e.q.cfg.Leaves && !e.q.cfg.EnablePromQLDelayedNameRemoval && !e.q.cfg.UseStartTimestamps}, nil
}

// query is a query of the last attempt.
type query struct {
	promql.Query
	q       *Querier
	prepare newQuery
	leaves  bool // may be taken out
}

// Exec implements promql.Query. What costs too much by its expression alone is refused before anything is evaluated.
func (r *query) Exec(ctx context.Context) *promql.Result {
	estimate, mint := &cost{}, int64(math.MaxInt64)
	if s, ok := r.Statement().(*parser.EvalStmt); ok {
		estimate = costOf(s, r.q.cfg.subqueryStep())
		if first, last := promql.FindMinMaxTime(s); last != 0 { // both are 0 without a selector
			mint = first
		}
	}
	p := fromContext[permit](ctx)
	if p == nil { // of a caller that has no permit: larger queries need one all the same
		p = &permit{lane: &r.q.lane, slow: true}
		p.tenantID, _ = tenant.FromContext(ctx)
		defer func() { p.giveBack() }()
		ctx = withValue(ctx, p)
	}
	if err := estimate.check(int64(r.q.mostSamples(p.lane))); err != nil {
		r.q.metrics.tooLarge.Inc()
		return &promql.Result{Err: err}
	}
	r.leaves = r.leaves && !p.ofEngine()
	var result *promql.Result
	once := func(ctx context.Context) error {
		if err := estimate.fits(p.bytes()); err != nil {
			return err
		}
		if result != nil || p.large { // a query remembers the series of its first execution, and the bounds of its engine
			of := p.lane.small
			if p.large {
				of = p.lane.large
			}
			next, err := r.prepare(of)
			if err != nil {
				return err
			}
			r.Close()
			r.Query = next
		}
		result = r.evaluate(ctx, estimate)
		return result.Err
	}
	err := r.q.retry(ctx, mint, nothingSent, func(ctx context.Context) error {
		err := once(ctx)
		if reason, alone := forEngineAlone(err); alone && r.leaves {
			r.q.metrics.withoutLeaves.WithLabelValues(reason).Inc()
			r.leaves = false
			err = once(ctx)
		}
		return err
	})
	if result == nil { // none was evaluated
		return &promql.Result{Err: err}
	}
	if isGone(err) && errkind.Of(err) == errkind.Corrupt {
		err = promql.ErrStorage{Err: err} // for the API it is the storage that failed
	}
	if warning := statisticsWarning(p.statistics); warning != nil && err == nil {
		result.Warnings.Add(warning)
	}
	result.Err = err
	return result
}

// evaluate has the engine carry out the query once, on one plan.
func (r *query) evaluate(ctx context.Context, estimate *cost) *promql.Result {
	ctx, span := tracing.Start(ctx, "querier.eval")
	defer span.End()
	var l *leaves
	if r.leaves {
		l = takeLeaves(r.Query, r.q.cfg.subqueryStep())
		r.leaves = l != nil
	}
	ctx, leave := r.q.guard.enter(ctx, estimate, l)
	defer leave()
	result := r.Query.Exec(ctx)
	if ended := (errEnded{}); errors.As(context.Cause(ctx), &ended) && result.Err != nil {
		result.Err = errkind.Wrap(errkind.Unprocessable, ended)
	}
	describeQuery(span, r.Query, result.Err)
	if result.Err == nil {
		result.Err = answerFits(result.Value, fromContext[permit](ctx).bytes())
	}
	return result
}
