package engine

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/stats"

	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/querier/resultcache"
)

// errIndivisible means that ranges of steps cannot produce the result of a query.
var errIndivisible = errors.New("the query cannot be evaluated in ranges of steps")

// exceedsMemory reports whether an evaluation failed because of its memory limit or sample limit. Unlike
// isTooLarge, it includes the failures after which the Prometheus engine could try without arrays.
func exceedsMemory(err error) bool {
	reason, _ := array.FallbackReason(Cause(err))
	return reason == reasonMemory || isTooLarge(err)
}

// canDivide reports whether s has several steps, and whether ranges of them can be evaluated separately.
func (e *Engine) canDivide(s *parser.EvalStmt) bool {
	// With delayed name removal, series can collide across the whole time range.
	steps, ok := stepsOf(s)
	return ok && steps.Count() > 1 && !e.cfg.EnablePromQLDelayedNameRemoval &&
		hasIndependentSteps(s.Expr) && !hasVaryingParameter(s.Expr)
}

// stepsOf returns the steps of a range query. ok is false for an instant query, and if the range overflows.
func stepsOf(s *parser.EvalStmt) (steps resultcache.Steps, ok bool) {
	steps = resultcache.Steps{Start: s.Start.UnixMilli(), End: s.End.UnixMilli(), Step: s.Interval.Milliseconds()}
	if steps.Step < 1 || steps.End-steps.Start < 0 {
		return steps, false
	}
	steps.End -= (steps.End - steps.Start) % steps.Step
	return steps, true
}

// rangeEvaluation evaluates a range query that is too large for a large slot. It evaluates one range of steps
// after the other, and joins the results.
//
// All ranges belong to one attempt, so a restart repeats all of them. They therefore agree about deltas, start
// timestamps and the use of arrays.
//
// As in one evaluation, the limit on samples and the limit on the bytes of series apply separately. The joined
// result must stay within the limit on samples.
type rangeEvaluation struct {
	*retryingQuery

	promQL *promql.Engine
	steps  resultcache.Steps

	joined resultcache.Result // only Matrix is used
	notes  runAnnotations
	stats  stats.Statistics // of all evaluations
	// used is the usage for the result cache. It omits the memory, which did not prevent this result.
	used resultcache.Usage
}

// evaluateInRanges evaluates the query in ranges of steps, after it has exceeded the limits of a large slot. It
// returns nil if that cannot help. The embedded query is closed afterwards.
func (r *retryingQuery) evaluateInRanges(ctx context.Context, promQL *promql.Engine) *promql.Result {
	q := r.state
	if err := r.prepareAgain(promQL); err != nil { // An evaluation modifies the statement.
		return &promql.Result{Err: err}
	}
	s, ok := r.Statement().(*parser.EvalStmt)
	n := &rangeEvaluation{retryingQuery: r, promQL: promQL, stats: *r.Stats()}
	r.discardSeries()
	if !ok || !q.engine.canDivide(s) {
		return nil
	}
	defer func() { r.Query = closedQuery{text: r.text, stats: &n.stats} }()

	// With cacheInputs, the storage sorts the series, so that they have the same order in all ranges.
	if q.cache == nil {
		q.cache = &cacheInputs{}
		defer func() { q.cache = nil }()
	}
	ctx, cancel := context.WithTimeout(ctx, q.engine.cfg.Timeout)
	defer cancel()

	n.steps, _ = stepsOf(s)
	err := q.checkLengths(ctx, s)
	if err == nil {
		err = n.evaluateAll(ctx)
	}
	switch {
	case errors.Is(err, errIndivisible):
		return nil
	case err != nil:
		return &promql.Result{Err: err}
	}
	q.engine.metrics.inRanges.Inc()
	q.cache.used.Add(n.used)
	return &promql.Result{Value: n.joined.Matrix, Warnings: n.notes.all()}
}

// checkLengths applies max_query_length to each selector of s, as one evaluation of all steps would.
func (q *Query) checkLengths(ctx context.Context, s *parser.EvalStmt) (err error) {
	querier := q.NewQuerier(promql.FindMinMaxTime(s))
	defer querier.Close() //nolint:errcheck // It has read nothing.
	querier.bindScope(ctx)

	parser.Inspect(s.Expr, func(node parser.Node, path []parser.Node) error {
		selector, ok := node.(*parser.VectorSelector)
		if !ok || err != nil {
			return nil
		}
		alone := *s
		alone.Expr = selector
		for _, parent := range slices.Backward(path) {
			switch p := parent.(type) {
			case *parser.MatrixSelector:
				alone.Expr = p
			case *parser.SubqueryExpr:
				subquery := *p
				subquery.Expr, alone.Expr = alone.Expr, &subquery
			}
		}
		mint, maxt := promql.FindMinMaxTime(&alone)
		err = querier.tiers.CheckLength(ctx, &storage.SelectHints{Start: mint, End: maxt})
		return nil
	})
	if err != nil {
		return asEngineError(err)
	}
	return nil
}

// evaluateAll evaluates all steps, and stores the result in n.joined and n.notes.
//
// Each range lists all its series again, so the ranges should be as long as possible. The first range has one
// step. It shows how much memory the series leave for samples, or that no range fits.
func (n *rangeEvaluation) evaluateAll(ctx context.Context) error {
	limit := n.state.slot.memoryLimit()
	maxSamples := sampleLimit(limit, n.state.engine.cfg.MaxSamples)
	length, ceiling := int64(1), (n.steps.Count()+1)/2

	for run := n.steps; run.Start <= n.steps.End; {
		length = min(length, ceiling, (n.steps.End-run.Start)/run.Step+1)
		run.End = run.Start + (length-1)*run.Step
		used, err := n.add(ctx, run)
		switch {
		case err == nil:
		case !exceedsMemory(err) || n.resultTooLarge:
			return err
		case length == 1:
			return errIndivisible
		default:
			ceiling = length / 2
			continue
		}

		if n.joined.Matrix.TotalSamples() > maxSamples {
			return promql.ErrTooManySamples("query execution")
		}
		if err := checkResponseSize(n.joined.Matrix, limit); err != nil {
			return err
		}
		// The ceiling recovers, because the cause of a failure may be a short spike of series.
		length, ceiling = nextLength(length, used, limit, maxSamples), min(ceiling+ceiling/8+1, n.steps.Count())
		run.Start = run.End + run.Step
	}
	return nil
}

// nextLength estimates how many steps fit into the limits, from the usage of a range with the given length.
func nextLength(length int64, used resultcache.Usage, maxBytes int64, maxSamples int) int64 {
	// used.Samples covers only the largest array, so assume two of them.
	const bytesPerSample = 2 * 8
	perStep := int64(used.Samples)/length + 1
	byBytes := length + (maxBytes-used.Bytes)/(bytesPerSample*perStep)
	bySamples := int64(maxSamples-maxSamples/8) / perStep
	return max(1, min(byBytes, bySamples))
}

// add evaluates the steps that follow the joined result, and adds them to it. It changes nothing if these steps
// exceed a limit.
func (n *rangeEvaluation) add(ctx context.Context, run resultcache.Steps) (resultcache.Usage, error) {
	result, found, used := n.evaluateRun(ctx, run)
	matrix, err := result.Matrix()
	if err == nil {
		upToRun := resultcache.Steps{Start: n.steps.Start, End: run.End, Step: run.Step}
		n.joined.Matrix = n.joined.Join(upToRun, []resultcache.Piece{{Steps: run, Matrix: matrix}})
		n.notes.add(result.Warnings, found)
	}
	n.discardSeries()
	return used, err
}

// evaluateRun evaluates consecutive steps. It moves the timed annotations out of the result. The result is valid
// until the caller calls discardSeries, which it must do.
func (n *rangeEvaluation) evaluateRun(
	ctx context.Context, run resultcache.Steps,
) (result *promql.Result, found []resultcache.TimedAnnotation, used resultcache.Usage) {
	// Preparing the query for all steps resolves start(), end(), range() and step().
	if err := n.prepareAgain(n.promQL); err != nil {
		return &promql.Result{Err: err}, nil, used
	}
	s := n.Statement().(*parser.EvalStmt) //nolint:forcetypeassert // evaluateInRanges has checked the type.
	whole := *s
	// If Start equals End, Prometheus omits the warning about sort in a range query.
	s.Start, s.End = time.UnixMilli(run.Start), time.UnixMilli(min(max(run.End, run.Start+1), n.steps.End))

	running := &evaluation{cost: n.estimate(), orderSensitive: orderSensitive(s.Expr), whole: &whole}
	if err := running.cost.checkMemory(n.state.slot.memoryLimit()); err != nil {
		return &promql.Result{Err: err}, nil, used
	}
	unordered := withRandomInput(s.Expr)

	cache, rollups := n.state.cache, &n.state.attempt.Rollups
	selectors := len(rollups.Selectors)
	defer func(before resultcache.Usage) { cache.used = before }(cache.used)
	cache.used = resultcache.Usage{}
	*n.Stats().Timers = *n.stats.Timers // The timers are shared, so they add up.
	if result = n.evaluate(ctx, running); result.Err != nil {
		rollups.Selectors = rollups.Selectors[:selectors]
		return result, nil, used
	}

	samples := n.Stats().Samples
	n.stats.Samples.TotalSamples += samples.TotalSamples
	n.stats.Samples.SamplesRead += samples.SamplesRead
	n.stats.Samples.UpdatePeak(samples.PeakSamples)
	used = cache.used
	used.Samples = samples.PeakSamples
	n.used.Series, n.used.Matched = max(n.used.Series, used.Series), max(n.used.Matched, used.Matched)

	found, ok := resultcache.ExtractTimedAnnotations(result.Warnings)
	for aggregation := range running.orderSensitive {
		ok = ok && unordered[aggregation]
		cache.dependsOnRange = true
	}
	if !ok {
		return &promql.Result{Err: errIndivisible}, nil, used
	}
	return result, found, used
}
