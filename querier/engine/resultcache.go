package engine

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/bits"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/querier/resultcache"
	"github.com/duramendb/duramen/tenant"
)

// errNotRefreshed is the reason for evaluating all steps of a query that has a cached result.
var errNotRefreshed = errors.New("failed to update the cached result")

// cachedQuery is a range query that uses the result cache. It evaluates only the steps that are not
// cached or whose samples have changed. Its result equals that of a full evaluation.
type cachedQuery struct {
	promql.Query // the query for the whole range

	state *Query
	key   resultcache.Key // Exec adds the tenant and the restriction.
	steps resultcache.Steps
	// back and ahead are how far a step reads samples before and after its own time, in
	// milliseconds.
	back, ahead          int64
	mergeableAnnotations bool // true if annotations that carry step times can be merged across sub-ranges
	// sort is the only call of a sort function, or nil. It causes a warning in every range query.
	sort *parser.Call
	// part prepares the query for a sub-range.
	part func(start, end time.Time) (promql.Query, error)
}

// withCache wraps a range query so that it uses the result cache. It returns the query unchanged if
// the cache is disabled, or if splitting the time range could change the result.
//
// The "part" function must create the same query for a shorter time range.
func (q *Query) withCache(whole promql.Query, part func(start, end time.Time) (promql.Query, error)) promql.Query {
	e := q.engine
	s, ok := whole.Statement().(*parser.EvalStmt)
	// The cache does not notice if a block lacks start timestamps that the ingesters had. It
	// therefore holds only results that do not depend on them. These stay valid when the limit changes.
	if e.results == nil || q.startTimestamps || !ok {
		return whole
	}
	steps, ok := stepsOf(s)
	if !ok || !isSplittable(whole.String(), s.Expr) {
		return whole
	}
	c := estimateCost(s, e.res.SubqueryStep)
	if c.check(int64(e.maxSamples(q.lane()))) != nil || c.checkVisits(e.cfg.MaxSubqueryReads) != nil ||
		c.checkMemory(q.lane().memoryClasses.large) != nil {
		return whole // The limits apply to the whole query, even if its parts would be accepted.
	}

	r := &cachedQuery{
		Query: whole, state: q, part: part, steps: steps,
		mergeableAnnotations: onlyCall(s.Expr, "histogram_quantile") != nil,
	}
	if r.steps.Count() > 1 {
		r.sort = onlyCall(s.Expr, "sort")
	}

	firstStep := *s
	firstStep.End = s.Start
	mint, maxt := promql.FindMinMaxTime(&firstStep)
	r.back, r.ahead = r.steps.Start-mint, maxt-r.steps.Start
	r.key = resultcache.Key{
		Query:    whole.String(),
		Step:     r.steps.Step,
		Phase:    r.steps.Start % r.steps.Step,
		Lookback: s.LookbackDelta.Milliseconds(),
		Length:   bits.Len64(uint64(r.steps.Count())),
	}
	return r
}

// Exec implements promql.Query.
func (r *cachedQuery) Exec(ctx context.Context) *promql.Result {
	scope, err := tenant.ScopeFromContext(ctx)
	if scope.Several() { // The cache validates a result against the data of one tenant.
		return r.Query.Exec(ctx)
	}

	s := &cacheInputs{}
	// Set this even if the cache is bypassed. Series are then read in the same order, so sums are
	// rounded identically.
	r.state.cache = s
	defer func() { r.state.cache = nil }()
	if err != nil || r.state.opts.EngineStats || r.state.opts.NoCache {
		return r.Query.Exec(ctx)
	}

	r.key.Tenant = scope.First()
	if scope.Restricted() {
		r.key.Only = fmt.Sprint(scope.Only)
	}
	if old := r.state.engine.results.Get(r.key); old != nil {
		if result := r.refresh(ctx, s, old); result != nil {
			return result
		}
		*s = cacheInputs{}
		if r.state.restarts, err = r.state.reached.Next(errNotRefreshed); err != nil {
			return &promql.Result{Err: err}
		}
	}

	result := s.evaluate(ctx, r.Query)
	r.state.engine.metrics.steps.WithLabelValues(stepEvaluated).Add(float64(r.steps.Count()))
	if matrix, ok := result.Value.(promql.Matrix); ok && result.Err == nil && r.isCacheable(s, matrix) {
		empty := &resultcache.Result{}
		warnings := maps.Clone(result.Warnings)
		if dated, ok := r.extractTimedAnnotations(warnings); ok {
			matrix = empty.Join(r.steps, []resultcache.Piece{{Steps: r.steps, Matrix: matrix}})
			result.Value = r.store(s, empty, matrix, warnings, dated)
		}
	}
	return result
}

// refresh brings a cached query result up to date by evaluating only the steps that are missing or
// outdated. It returns nil if the caller must evaluate the whole query instead. This happens if
// reusing the cached result would save too little work, or if an error or a limit requires a full
// evaluation.
func (r *cachedQuery) refresh(ctx context.Context, s *cacheInputs, old *resultcache.Result) *promql.Result {
	mint, maxt := r.steps.Start-r.back, r.steps.End+r.ahead
	if limit := r.state.engine.limits.For(r.key.Tenant).MaxQueryLength; limit > 0 &&
		maxt-mint > (limit+r.state.engine.cfg.LookbackDelta).Milliseconds() {
		return nil // The whole query must be rejected, even if its parts are within the limit.
	}

	probe := r.state.NewQuerier(mint, maxt)
	err := probe.plan(ctx)
	if err = errors.Join(err, probe.Close(), ctx.Err()); err != nil || s.incomplete {
		return nil
	}

	runs, dated := old.Outdated(r.steps, s.content)
	evaluated, used := int64(0), old.Used // used becomes an upper bound that includes all runs.
	for _, run := range runs {
		evaluated += run.Count()
		used.Add(old.Used)
	}
	if evaluated > r.steps.Count()/2 &&
		!(old.SplitsLongRanges(r.steps) && r.state.withinLimits(r.key.Tenant, used)) {
		return nil
	}

	n := &partialEvaluation{query: r, inputs: s, notes: runAnnotations{dated: dated}}
	defer n.close()
	for _, run := range runs {
		if !n.add(ctx, run) {
			return nil
		}
	}
	for _, note := range old.Notes {
		// The annotation may have referred to steps that are no longer in the range.
		if _, again := n.notes.plain[note]; !again {
			return nil
		}
	}

	if r.sort != nil { // A part that has only one step lacks the warning.
		n.notes.plain.Add(annotations.NewSortInRangeQueryWarning(r.sort.PositionRange()))
	}

	s.used.Add(old.Used)
	matrix := old.Join(r.steps, n.pieces)
	if !r.state.withinLimits(r.key.Tenant, s.used) || !r.isSmall(matrix) {
		return nil // The whole query may exceed a limit or need a large slot.
	}
	r.state.engine.metrics.steps.WithLabelValues(stepEvaluated).Add(float64(evaluated))
	r.state.engine.metrics.steps.WithLabelValues(stepCached).Add(float64(r.steps.Count() - evaluated))
	return &promql.Result{Value: r.store(s, old, matrix, n.notes.plain, n.notes.dated), Warnings: n.notes.all()}
}

// partialEvaluation evaluates the parts of a range query that cannot be served from the result
// cache, and collects their results.
type partialEvaluation struct {
	query  *cachedQuery
	inputs *cacheInputs
	parts  []promql.Query // Their matrices are valid until close.
	pieces []resultcache.Piece
	notes  runAnnotations
}

// add evaluates the range query for the given consecutive steps, and appends the result to
// n.pieces. It returns false if the evaluation fails.
func (n *partialEvaluation) add(ctx context.Context, run resultcache.Steps) bool {
	result, found := n.evaluate(ctx, run.Start, run.End)
	if result == nil {
		return false
	}
	n.notes.add(result.Warnings, found)
	matrix, err := result.Matrix()
	n.pieces = append(n.pieces, resultcache.Piece{Steps: run, Matrix: matrix})
	return err == nil
}

// evaluate runs a range query for only the steps from start to end. It returns the query result
// and, separately, the PromQL info messages that refer to specific steps. The caller must merge
// these messages across all sub-ranges of the query. Both results are nil if the evaluation fails,
// if its result may depend on the range, or if a message cannot be merged.
func (n *partialEvaluation) evaluate(
	ctx context.Context, start, end int64,
) (*promql.Result, []resultcache.TimedAnnotation) {
	part, err := n.query.part(time.UnixMilli(start), time.UnixMilli(end))
	if err != nil {
		return nil, nil
	}
	n.parts = append(n.parts, part)
	result := n.inputs.evaluate(ctx, part)
	dated, ok := n.query.extractTimedAnnotations(result.Warnings)
	if !ok || result.Err != nil || n.inputs.dependsOnRange {
		return nil, nil
	}
	return result, dated
}

func (n *partialEvaluation) close() {
	for _, part := range n.parts {
		part.Close()
	}
}

// extractTimedAnnotations moves the PromQL annotations that contain timestamps out of the
// "warnings" argument and into its first result. The second result is false if these annotations
// prevent splitting the query by time range, because they cannot be merged across ranges.
func (r *cachedQuery) extractTimedAnnotations(warnings annotations.Annotations) ([]resultcache.TimedAnnotation, bool) {
	dated, ok := resultcache.ExtractTimedAnnotations(warnings)
	return dated, ok && (r.mergeableAnnotations || len(dated) == 0)
}

// isSmall reports whether a query result fits within the memory limit for small queries, which is
// the lowest of the engine's per-query limits.
func (r *cachedQuery) isSmall(matrix promql.Matrix) bool {
	limit := r.state.lane().memoryClasses.small
	return limit == 0 || int64(matrix.TotalSamples())*sampleBytes <= limit && checkResponseSize(matrix, limit) == nil
}

// isCacheable reports whether a result is known to be complete, is valid for other ranges, and is
// small enough to be cached.
func (r *cachedQuery) isCacheable(s *cacheInputs, matrix promql.Matrix) bool {
	return !s.incomplete && len(r.state.gaps) == 0 && !s.dependsOnRange && s.content != nil && r.isSmall(matrix)
}

// store adds a range query result to the cache if it is cacheable. It returns the value to send to
// the client: either the given matrix, or a version of it whose samples are already encoded as
// JSON. The "old" argument is the query's previous cache entry, whose JSON is reused where
// possible.
func (r *cachedQuery) store(
	s *cacheInputs, old *resultcache.Result, matrix promql.Matrix, warnings annotations.Annotations,
	dated []resultcache.TimedAnnotation,
) parser.Value {
	if !r.isCacheable(s, matrix) {
		return matrix
	}
	entry := &resultcache.Result{
		Steps:            r.steps,
		Back:             r.back,
		Ahead:            r.ahead,
		Matrix:           matrix,
		Used:             s.used,
		Content:          s.content,
		Changed:          s.changed,
		TimedAnnotations: dated,
	}
	for text, note := range warnings {
		if r.sort != nil && errors.Is(note, annotations.SortInRangeQueryWarning) {
			continue // refresh adds it again.
		}
		if !errors.Is(note, annotations.PromQLInfo) {
			return matrix
		}
		entry.Notes = append(entry.Notes, text)
	}
	// The API can truncate only a plain matrix to the series limit.
	if limit := r.state.opts.SeriesLimit; r.state.slot != nil && (limit == 0 || len(matrix) <= limit) {
		entry.Texts = resultcache.EncodePoints(matrix, old)
	}
	r.state.engine.results.Put(r.key, entry)
	if entry.Texts != nil {
		return resultcache.EncodedMatrix{Matrix: matrix, Texts: entry.Texts}
	}
	return matrix
}

// cacheInputs describes the data that a range query read. The result cache uses it to decide
// whether the result may be cached, and when it becomes outdated.
type cacheInputs struct {
	content    resultcache.Content // fingerprint of the first plan; nil until then
	changed    []resultcache.Times // time ranges in which the content of a later plan differed
	incomplete bool                // true if samples may be missing, or content does not describe them
	used       resultcache.Usage   // usage of all successful evaluations
	// dependsOnRange is true if the order of series, and therefore the range, may have changed a value.
	dependsOnRange bool
}

// addPlan records a fingerprint of the blocks and ingester data that q reads in the given time
// range. The result cache later compares fingerprints to detect changed samples.
func (s *cacheInputs) addPlan(q tierReader, times resultcache.Times) {
	content := q.Content()
	s.incomplete = s.incomplete || q.HasWarnings() || content == nil
	if s.content == nil {
		s.content = content
		return
	}
	s.changed = append(s.changed, s.content.Changed(content, times)...)
}

// evaluate executes a query and records its peak number of samples.
func (s *cacheInputs) evaluate(ctx context.Context, q promql.Query) *promql.Result {
	result := q.Exec(ctx)
	s.used.Samples += q.Stats().Samples.PeakSamples
	return result
}
