package engine

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/util/stats"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/protocol/delta"
	"github.com/duramendb/duramen/querier/eval"
	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/querier/resultcache"
	"github.com/duramendb/duramen/tenant"
)

// NewInstantQuery prepares a PromQL instant query for execution. The query reads its samples
// through q.
func (q *Query) NewInstantQuery(
	ctx context.Context, opts promql.QueryOpts, qs string, ts time.Time,
) (promql.Query, error) {
	q.startTimestamps = q.engine.UsesStartTimestamps(ctx)
	query, err := q.prepare(qs, func(e *promql.Engine, qs string) (promql.Query, error) {
		return e.NewInstantQuery(ctx, q, opts, qs, ts)
	})
	if err != nil {
		return nil, err
	}
	return q.observe(ctx, query), nil
}

// NewRangeQuery prepares a PromQL range query for execution, like the method of the same name in
// Prometheus' engine. The range query reads its data through q.
func (q *Query) NewRangeQuery(
	ctx context.Context, opts promql.QueryOpts, qs string, start, end time.Time, step time.Duration,
) (promql.Query, error) {
	q.startTimestamps = q.engine.UsesStartTimestamps(ctx)
	part := func(start, end time.Time) (promql.Query, error) {
		return q.prepare(qs, func(e *promql.Engine, qs string) (promql.Query, error) {
			return e.NewRangeQuery(ctx, q, opts, qs, start, end, step)
		})
	}
	whole, err := part(start, end)
	if err != nil {
		return nil, err
	}
	return q.observe(ctx, q.withCache(whole, part)), nil
}

// prepare returns a PromQL query for the expression qs that can be retried, for example with a
// higher memory limit. The callback creates the underlying Prometheus query for each attempt. It
// must use the engine that it receives, because that engine enforces the attempt's limit.
func (q *Query) prepare(qs string, prepare prepareFunc) (promql.Query, error) {
	// An admitted query has already called AdmitExpressions.
	if q.slot == nil {
		if err := CheckExpressions(qs); err != nil {
			return nil, err
		}
	}

	first, err := prepare(q.lane().small[q.startTimestamps], qs)
	if err != nil {
		return nil, err
	}

	r := &retryingQuery{Query: first, state: q, prepare: prepare, text: qs, useArrays: true}
	if reason := q.reasonAgainstArrays(); reason != "" {
		r.withoutArrays(reason)
	}
	return r, nil
}

// reasonAgainstArrays returns why only the Prometheus engine may evaluate the query, or an empty string.
func (q *Query) reasonAgainstArrays() string {
	switch cfg := &q.engine.cfg; {
	case !cfg.EnableArrayEvaluation || cfg.EnablePromQLDelayedNameRemoval:
		return "disabled"
	case q.startTimestamps: // They make a value depend on more than the samples in its window.
		return array.ReasonStartTimestamps
	case q.opts.EngineStats:
		return "engine statistics"
	}
	return ""
}

// prepareFunc creates a PromQL query in the given Prometheus engine.
type prepareFunc func(e *promql.Engine, text string) (promql.Query, error)

// retryingQuery is a PromQL query that is executed again if the blocks or ingesters that it reads
// have changed, or if it needs a higher memory limit. This is safe because no part of a result is
// sent before it is complete. The embedded query belongs to the latest attempt.
type retryingQuery struct {
	promql.Query
	state     *Query
	prepare   prepareFunc
	text      string // the original query, or the result of rewriteForDeltas
	useArrays bool   // true if package eval may evaluate the query or parts of it

	parts         []eval.Part // how the latest attempt was evaluated
	releaseResult func()      // frees a result that did not pass through the Prometheus engine; may be nil
	// resultTooLarge is true if the result itself exceeds a large slot, so that ranges of steps cannot help.
	resultTooLarge bool
}

// Close implements promql.Query.
func (r *retryingQuery) Close() {
	r.Query.Close()
	if r.releaseResult != nil {
		r.releaseResult()
		r.releaseResult = nil
	}
}

// Exec implements promql.Query. It rejects an expression whose estimated cost is too high before it
// reads any data.
func (r *retryingQuery) Exec(ctx context.Context) *promql.Result {
	mint := int64(math.MaxInt64)
	if s, ok := r.Statement().(*parser.EvalStmt); ok {
		if first, last := promql.FindMinMaxTime(s); last != 0 { // Both are 0 if the expression has no selector.
			mint = first
		}
	}

	p := r.state.slot
	if p == nil { // The query was not admitted, but it still needs a slot if it turns out to be large.
		scope, _ := tenant.ScopeFromContext(ctx) // Planning reports a missing tenant.
		p = r.state.engine.newSlot(ctx, &r.state.engine.lane, scope.First())
		p.slow = true
		r.state.slot = p
		defer func() {
			p.release()
			r.state.slot = nil
		}()
	}
	estimate, err := r.checkCost()
	if err != nil {
		return &promql.Result{Err: err}
	}

	var result *promql.Result
	rewritten := false
	err = r.state.Retry(ctx, mint, nil, func() (err error) {
		a := r.state.attempt
		if a.RejectsDeltas = true; a.sumsDeltas && !rewritten {
			if estimate, err = r.rewriteForDeltas(); err != nil {
				return err
			}
			rewritten = true
		}
		a.IgnoresStartTimestamps = !r.state.startTimestamps && a.fallback != array.ReasonStartTimestamps
		if cache := r.state.cache; cache != nil && !a.IgnoresStartTimestamps {
			cache.incomplete = true // See withCache.
		}
		if a.fallback != "" {
			r.withoutArrays(a.fallback)
		}
		promQL := p.lane.small[!a.IgnoresStartTimestamps]
		if p.large {
			promQL = p.lane.large[!a.IgnoresStartTimestamps]
		}

		selectors := len(a.Rollups.Selectors)
		if err = estimate.checkMemory(p.memoryLimit()); err == nil {
			// Prepare the query again. A promql.Query keeps the series of its first execution and the
			// limits of its engine.
			if result != nil || p.large {
				if err := r.prepareAgain(promQL); err != nil {
					return err
				}
			}
			result = r.evaluateWhole(ctx, estimate)
			err, a.usedArrays = result.Err, r.useArrays
		}
		if p.large && exceedsMemory(err) && !r.resultTooLarge {
			a.Rollups.Selectors = a.Rollups.Selectors[:selectors]
			if joined := r.evaluateInRanges(ctx, promQL); joined != nil {
				result, err, a.usedArrays = joined, joined.Err, r.useArrays
			}
		}
		return err
	})

	if result == nil { // The query failed before any evaluation.
		return &promql.Result{Err: err}
	}
	if isBlockMissing(err) && errkind.Of(err) == errkind.Corrupt {
		err = promql.ErrStorage{Err: err} // Make the Prometheus API report a storage error.
	}
	if warning := r.state.opts.Warning; warning != nil && err == nil {
		result.Warnings.Add(warning)
	}
	if result.Err = err; err == nil {
		r.recordParts()
	}
	return result
}

// checkCost estimates the cost of the prepared query. It returns an error if no slot could hold the query.
func (r *retryingQuery) checkCost() (*cost, error) {
	e, estimate := r.state.engine, r.estimate()
	maxSteps := int64(e.maxSamples(r.state.slot.lane))
	if s, ok := r.Statement().(*parser.EvalStmt); ok && estimate.steps > maxSteps && e.canDivide(s) {
		firstStep := *s
		if firstStep.End = s.Start; estimateCost(&firstStep, e.res.SubqueryStep).steps <= maxSteps {
			maxSteps = int64(e.cfg.MaxSamples) // The memory limit applies only to each range of steps.
		}
	}
	if err := estimate.check(maxSteps); err != nil {
		e.metrics.tooLarge.Inc()
		return nil, err
	}
	estimate.stepsOf = nil // It would keep the series of a failed attempt.
	return estimate, nil
}

// estimate returns the cost of the prepared query.
func (r *retryingQuery) estimate() *cost {
	e, estimate := r.state.engine, &cost{}
	if s, ok := r.Statement().(*parser.EvalStmt); ok {
		estimate = estimateCost(s, e.res.SubqueryStep)
	}
	estimate.visitsErr = estimate.checkVisits(e.cfg.MaxSubqueryReads)
	estimate.selectors, estimate.visitsOf = nil, nil // They would keep the series of a failed attempt.
	return estimate
}

// prepareAgain replaces the embedded query with a new query for r.text.
func (r *retryingQuery) prepareAgain(e *promql.Engine) error {
	next, err := r.prepare(e, r.text)
	if err != nil {
		return err
	}
	r.Close()
	r.Query = next
	return nil
}

// rewriteForDeltas replaces the query with one that sums deltas, and returns its cost. It changes the text instead
// of the statement, because other queriers plan their pieces from the text.
func (r *retryingQuery) rewriteForDeltas() (*cost, error) {
	promQL := r.state.slot.lane.small[false]
	if err := r.prepareAgain(promQL); err != nil { // An evaluation modifies the statement.
		return nil, err
	}
	if s, ok := r.Statement().(*parser.EvalStmt); ok {
		r.text = delta.Rewrite(r.text, s.Expr)
	}
	if err := r.prepareAgain(promQL); err != nil {
		return nil, err
	}
	return r.checkCost()
}

// discardSeries frees the result and the selected series of an evaluation.
func (r *retryingQuery) discardSeries() {
	r.Close()
	r.Query = closedQuery{text: r.String(), stats: r.Stats()}
}

// closedQuery replaces a closed query, whose statement refers to all series that it has selected.
type closedQuery struct {
	text  string
	stats *stats.Statistics
}

func (closedQuery) Exec(context.Context) *promql.Result {
	return &promql.Result{Err: errors.ErrUnsupported}
}
func (closedQuery) Close()                      {}
func (closedQuery) Cancel()                     {}
func (closedQuery) Statement() parser.Statement { return nil }
func (q closedQuery) Stats() *stats.Statistics  { return q.stats }
func (q closedQuery) String() string            { return q.text }

// evaluateWhole evaluates all steps at once.
func (r *retryingQuery) evaluateWhole(ctx context.Context, estimate *cost) *promql.Result {
	running, cache := &evaluation{cost: estimate}, r.state.cache
	if s, ok := r.Statement().(*parser.EvalStmt); ok && cache != nil && !r.state.opts.NoCache {
		running.orderSensitive = orderSensitive(s.Expr)
	}
	result := r.evaluate(ctx, running)
	if result.Err != nil { // The next attempt may wait for a slot, where nothing accounts for this memory.
		result.Value = nil
		r.discardSeries()
	} else if len(running.orderSensitive) > 0 {
		cache.dependsOnRange = true
	}
	return result
}

// evaluate executes the query once, without retries. While the query runs, the engine monitors
// memory usage and may abort the query.
func (r *retryingQuery) evaluate(ctx context.Context, running *evaluation) *promql.Result {
	ctx, span := tracing.Start(ctx, "querier.eval")
	defer span.End()

	s, isEval := r.Statement().(*parser.EvalStmt)
	estimate, cache := running.cost, r.state.cache
	ctx, leave := r.state.engine.guard.enter(ctx, running)
	defer leave()
	r.state.evaluation = running
	defer func() { r.state.evaluation = nil }()

	var usedBefore resultcache.Usage
	if cache != nil {
		usedBefore = cache.used
	}

	var result *promql.Result
	switch {
	case ctx.Err() != nil: // The Prometheus engine reports an expired context.
		result = r.Query.Exec(ctx)
	case isEval && r.useArrays:
		result = r.evaluateArrays(ctx, s, running)
	case estimate.visitsErr != nil:
		r.state.engine.metrics.tooLarge.Inc()
		result = &promql.Result{Err: estimate.visitsErr}
	default:
		if isEval { // The estimate may belong to the statement of an earlier attempt.
			running.remainder = estimateCost(s, r.state.engine.res.SubqueryStep)
		}
		result = r.Query.Exec(ctx)
	}
	if aborted := (abortedError{}); errors.As(context.Cause(ctx), &aborted) && result.Err != nil {
		result.Err = errkind.Wrap(errkind.Unprocessable, aborted)
	}
	recordQuerySpan(span, r.Query, result.Err)
	if result.Err == nil {
		result.Err = checkResponseSize(result.Value, r.state.slot.memoryLimit())
		r.resultTooLarge = result.Err != nil && r.state.slot.large
	}
	if cache != nil && result.Err != nil {
		// The limits apply to each attempt. A cached result whose usage exceeds them is never reused.
		cache.used = usedBefore
	}
	return result
}

// recordQuerySpan records a PromQL query, its statistics and its error in the given trace span.
// This is needed because the Prometheus engine's own spans are discarded: they go to the global
// OpenTelemetry provider, which Duramen does not set.
func recordQuerySpan(span tracing.Span, q promql.Query, err error) {
	if !span.Recording() {
		return
	}
	span.String("query", q.String())
	if s, ok := q.Statement().(*parser.EvalStmt); ok {
		span.Int("start_ms", s.Start.UnixMilli())
		span.Int("end_ms", s.End.UnixMilli())
		span.Int("step_ms", s.Interval.Milliseconds())
	}
	if s := q.Stats(); s != nil && s.Samples != nil {
		span.Int("samples", s.Samples.TotalSamples)
		span.Int("samples.peak", int64(s.Samples.PeakSamples))
	}

	// Errors of the PromQL engine have no kind.
	var kindErr *errkind.Error
	switch {
	case err == nil:
	case errors.As(Cause(err), &kindErr):
		span.Fail(kindErr)
	default:
		span.FailBecause(err.Error())
	}
}
