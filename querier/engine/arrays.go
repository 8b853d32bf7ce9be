package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/promql/parser/posrange"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/querier/eval"
	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/querier/eval/leaf"
	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// reasonMemory is the reason of the array.FallbackError that asMemoryFallback returns.
const reasonMemory = "memory"

// evaluateArrays executes the statement s of the query. It evaluates as much as possible over arrays,
// and lets the Prometheus engine evaluate the remainder, if there is one.
func (r *retryingQuery) evaluateArrays(ctx context.Context, s *parser.EvalStmt, running *evaluation) *promql.Result {
	e := r.state.engine
	ctx, cancel := context.WithTimeout(ctx, e.cfg.Timeout)
	defer cancel()

	// The Prometheus engine uses the same querier, so that the query has one set of blocks and limits.
	querier := r.state.NewQuerier(promql.FindMinMaxTime(s))
	defer querier.Close() //nolint:errcheck // The result is complete. The Prometheus engine also ignores this error.
	querier.applyLimits(ctx)
	arena := array.NewArena(&e.pool, &querier.use)
	defer arena.Release()

	plan := eval.NewPlan(s, e.res.SubqueryStep)
	plan.OrderSensitive, running.plan, running.querier = running.orderSensitive, plan, querier
	plan.MaxPadding = r.state.slot.lane.memoryClasses.large / 4
	source := querier.withSplitting(ctx, querier.arraySource(ctx, arena), r.String(), s)
	matrix, err := plan.Evaluate(ctx, source, e.cfg.MaxSamples)
	if fallback, _ := errors.AsType[array.FallbackError](err); fallback.Reason == array.ReasonPanic {
		// Prometheus' functions also panic for some invalid arguments, so this is not always a bug.
		e.log.WarnContext(ctx, "array evaluation panicked, repeating the query in the Prometheus engine",
			"tenant", running.tenant, "query", truncate(r.String()), "err", fallback.Cause)
	}
	if err != nil {
		return &promql.Result{Err: asEngineError(r.asMemoryFallback(err))}
	}
	r.Stats().Samples.UpdatePeak(plan.PeakSamples)
	if r.parts = plan.Parts; matrix == nil {
		running.remainder = estimateCost(s, e.res.SubqueryStep)
		if running.remainder.checkVisits(e.cfg.MaxSubqueryReads) != nil {
			// The next attempt returns visitsErr, which quotes the user's text instead of placeholders.
			return &promql.Result{Err: asEngineError(array.FallbackError{Reason: "long subquery"})}
		}
		r.useArrays = slices.ContainsFunc(plan.Parts, eval.Part.OverArrays)
		result := r.Query.Exec(ctx)
		result.Err = r.asMemoryFallback(result.Err)
		return result
	}

	floats, samples := matrix.Count()
	if samples > sampleLimit(r.state.slot.memoryLimit(), e.cfg.MaxSamples) {
		r.resultTooLarge = r.state.slot.large
		return &promql.Result{Err: eval.ErrTooManySamples}
	}
	if s.Interval == 0 {
		return &promql.Result{Value: matrix.InstantResult(), Warnings: matrix.Warnings}
	}
	var points []promql.FPoint
	points, r.releaseResult = e.pool.Points(floats)
	return &promql.Result{Value: matrix.RangeResult(points), Warnings: matrix.Warnings}
}

// asMemoryFallback returns an array.FallbackError if err means that a query that uses arrays has
// exceeded the large memory limit. It returns any other error unchanged.
//
// Arrays need memory for every step in the lifetime of a series, and keep it until the query ends.
// The Prometheus engine alone needs less if the series have long gaps.
func (r *retryingQuery) asMemoryFallback(err error) error {
	if r.useArrays && r.state.slot.large && errors.As(Cause(err), new(memoryLimitError)) {
		return array.FallbackError{Reason: reasonMemory}
	}
	return err
}

// asEngineError returns the error that the Prometheus engine reports in the same situation. The
// Prometheus API derives its status codes from these errors.
func asEngineError(err error) error {
	//nolint:errorlint // A wrapped timeout from the storage is more informative.
	switch err {
	case context.DeadlineExceeded:
		return promql.ErrQueryTimeout("expression evaluation")
	case eval.ErrTooManySamples:
		return err
	}
	return fmt.Errorf("%s%w", readErrorPrefix, err)
}

// needsFallback reports whether a query that failed after it used arrays must be rerun in the
// Prometheus engine alone. If so, it also returns a reason for use as a metric label value.
//
// A rerun is needed if the evaluation over arrays could not compute the exact result. It is also
// needed after a PromQL error, so that the error message quotes the user's original expression.
func needsFallback(err error) (reason string, fallback bool) {
	if err == nil {
		return "", false
	}
	if reason, fallback = array.FallbackReason(Cause(err)); fallback {
		return reason, true
	}
	final := errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) || isTooLarge(err) ||
		errors.As(Cause(err), new(*errkind.Error)) || errors.As(err, new(promql.ErrStorage)) ||
		errors.As(err, new(promql.ErrQueryTimeout)) || errors.As(err, new(promql.ErrQueryCanceled))
	return "error", !final
}

// arraySource returns the series, memory and cores for an evaluation over arrays.
func (q *Querier) arraySource(ctx context.Context, arena *array.Arena) leaf.Source {
	selectSeries := func(w *rollup.Windows, matchers []*labels.Matcher) (storage.ChunkSeriesSet, int64) {
		mint, maxt := w.Times()
		if err := q.planSelect(ctx, &storage.SelectHints{Start: mint, End: maxt}); err != nil {
			return storage.ErrChunkSeriesSet(err), q.tiers.RetentionStart()
		}
		return q.tiers.SelectWindows(ctx, w, matchers), q.tiers.RetentionStart()
	}

	queueKey := q.query.slot.coreQueue() // Every evaluation has a slot.
	acquireCore := func(ctx context.Context) (func(), error) {
		free, err := q.query.engine.res.Cores.Acquire(ctx, admission.Request{Tenant: queueKey})
		if err != nil {
			return nil, err
		}
		worked := readcost.Of(ctx).Work()
		return func() { worked(); free() }, nil
	}
	source := leaf.Source{Select: selectSeries, Arena: arena, AcquireCPU: acquireCore, Buffers: &q.query.engine.buffers}
	if limit := q.query.slot.memoryLimit(); limit > 0 {
		source.Working = workingBudget{limit: limit, held: q.use.total}
	}
	return source
}

// workingBudget implements leaf.WorkingBudget with the memory that the results of a query leave.
type workingBudget struct {
	limit int64
	held  *atomic.Int64
}

func (b workingBudget) Free() int64 { return max(b.limit-b.held.Load(), minWorkingBytes) }

func (b workingBudget) Exceeded(bytes int64) error {
	return memoryLimitError{needs: b.held.Load() + bytes, limit: b.limit}
}

// withoutArrays makes the Prometheus engine evaluate the whole query, and records the reason.
func (r *retryingQuery) withoutArrays(reason string) {
	r.useArrays = false
	r.parts = []eval.Part{{Position: posrange.PositionRange{End: posrange.Pos(len(r.String()))}, Reason: reason}}
}

// recordParts reports how the query was evaluated, in a metric and to Query.Evaluation.
func (r *retryingQuery) recordParts() {
	r.state.text, r.state.parts = r.String(), r.parts
	share, reason := summarizeParts(r.parts)
	r.state.engine.metrics.evaluations.WithLabelValues(share, reason).Inc()
}

// summarizeParts returns the share of a query that was evaluated over arrays, which is "all", "part"
// or "none". Unless it is "all", summarizeParts also returns the first reason.
func summarizeParts(parts []eval.Part) (share, reason string) {
	first := slices.IndexFunc(parts, func(p eval.Part) bool { return !p.OverArrays() })
	switch {
	case len(parts) == 0:
		return "none", "constant"
	case first < 0:
		return "all", ""
	case slices.ContainsFunc(parts, eval.Part.OverArrays):
		return "part", parts[first].Reason
	}
	return "none", parts[first].Reason
}

// Evaluation describes which parts of a PromQL query were evaluated over arrays.
type Evaluation struct {
	// Arrays lists the largest subexpressions that were evaluated over arrays.
	Arrays []EvaluatedPart `json:"arrays,omitempty"`
	// Engine lists the subexpressions that could not be evaluated over arrays. The Prometheus engine
	// evaluated them, and all expressions that enclose them.
	Engine []EvaluatedPart `json:"engine,omitempty"`
}

// EvaluatedPart is a subexpression in an Evaluation.
type EvaluatedPart struct {
	// Expression is truncated to about 200 bytes.
	Expression string `json:"expression"`
	Reason     string `json:"reason,omitempty"`
}

// Evaluation describes the latest successful evaluation of the query. It is empty if there was none,
// as with a result that came entirely from the result cache.
func (q *Query) Evaluation() (e Evaluation) {
	for _, p := range q.parts {
		end := min(max(int(p.Position.End), 0), len(q.text))
		part := EvaluatedPart{truncate(q.text[min(max(int(p.Position.Start), 0), end):end]), p.Reason}
		if p.OverArrays() {
			e.Arrays = append(e.Arrays, part)
		} else {
			e.Engine = append(e.Engine, part)
		}
	}
	return e
}
