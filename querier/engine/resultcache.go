package engine

import (
	"context"
	"errors"
	"maps"
	"math/bits"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/querier/resultcache"
	"github.com/duramendb/duramen/querier/tiered"
	"github.com/duramendb/duramen/tenant"
)

// rangeQuery is a range query of which only those steps are evaluated that no earlier one has left, or whose samples have changed.
// What it answers is what the whole query would.
type rangeQuery struct {
	promql.Query // the whole

	state *Query
	key   resultcache.Key // but for the tenant
	steps resultcache.Steps
	// back and ahead are how far before and after a step samples are read for it, in milliseconds.
	back, ahead int64
	dated       bool // notes that say at which steps can be put together from those of parts
	// part prepares the query for some of the steps.
	part func(start, end time.Time) (promql.Query, error)
}

// withCache returns a query that uses the cache of results, or whole itself when its parts need not be what the whole is.
func (q *Query) withCache(whole promql.Query, part func(start, end time.Time) (promql.Query, error)) promql.Query {
	e := q.engine
	s, ok := whole.Statement().(*parser.EvalStmt)
	if e.results == nil || !ok || s.Interval < time.Millisecond || s.End.UnixMilli()-s.Start.UnixMilli() < 0 || // or too much to count
		!evaluatedByStep(whole.String(), s.Expr) {
		return whole
	}
	if c := costOf(s, e.cfg.SubqueryStep); c.check(int64(e.mostSamples(&e.lane))) != nil ||
		c.fits(e.memoryClasses.large) != nil {
		return whole // which is refused, and a part may not be
	}
	r := &rangeQuery{Query: whole, state: q, part: part, steps: resultcache.Steps{
		Start: s.Start.UnixMilli(), End: s.End.UnixMilli(), Step: s.Interval.Milliseconds(),
	}, dated: notesByStep(s.Expr) && !e.cfg.EnablePromQLDelayedNameRemoval}
	r.steps.End -= (r.steps.End - r.steps.Start) % r.steps.Step
	one := *s
	one.End = s.Start
	mint, maxt := promql.FindMinMaxTime(&one)
	r.back, r.ahead = r.steps.Start-mint, maxt-r.steps.Start
	r.key = resultcache.Key{
		Query: whole.String(), Step: r.steps.Step, Phase: r.steps.Start % r.steps.Step, Lookback: s.LookbackDelta.Milliseconds(),
		Length: bits.Len64(uint64(r.steps.Count())),
	}
	return r
}

// Exec implements promql.Query.
func (r *rangeQuery) Exec(ctx context.Context) *promql.Result {
	id, err := tenant.FromContext(ctx)
	s := &cacheInputs{}
	r.state.cache = s // also when nothing is kept: series come in the same order then, and sums have the same last bits
	defer func() { r.state.cache = nil }()
	if err != nil || r.state.opts.EngineStats || r.state.opts.NoCache {
		return r.Query.Exec(ctx)
	}
	r.key.Tenant = id
	if old := r.state.engine.results.Get(r.key); old != nil {
		if result := r.renew(ctx, s, old); result != nil {
			return result
		}
		*s = cacheInputs{}
	}
	result := s.evaluate(ctx, r.Query)
	r.state.engine.metrics.steps.WithLabelValues(stepEvaluated).Add(float64(r.steps.Count()))
	if matrix, ok := result.Value.(promql.Matrix); ok && result.Err == nil && r.mayKeep(s, matrix) {
		none := &resultcache.Result{}
		notes := maps.Clone(result.Warnings)
		if dated, ok := r.takeDated(notes); ok {
			matrix = none.Join(r.steps, []resultcache.Piece{{Steps: r.steps, Matrix: matrix}})
			result.Value = r.keep(s, none, matrix, notes, dated)
		}
	}
	return result
}

// renew evaluates what has changed of an answer. It returns nil when the whole query has to be evaluated: because that is no more
// work, or because something is wrong, which is for the whole query to say.
func (r *rangeQuery) renew(ctx context.Context, s *cacheInputs, old *resultcache.Result) *promql.Result {
	mint, maxt := r.steps.Start-r.back, r.steps.End+r.ahead
	if most := r.state.engine.limits.MaxQueryLength(r.key.Tenant); most > 0 && maxt-mint > (most+r.state.engine.cfg.LookbackDelta).Milliseconds() {
		return nil // a part may be within the limit that the whole is not
	}
	look := r.state.NewQuerier(mint, maxt)
	err := look.plan(ctx)
	if err = errors.Join(err, look.Close(), ctx.Err()); err != nil || s.incomplete {
		return nil
	}
	runs, dated := old.Outdated(r.steps, s.content)
	evaluated, used := int64(0), old.Used // with what the runs take at most
	for _, run := range runs {
		evaluated += run.Count()
		used.Add(old.Used)
	}
	if evaluated > r.steps.Count()/2 && !(old.SplitsLongRanges(r.steps) && r.state.engine.mayUse(r.key.Tenant, used)) {
		return nil
	}
	n := &renewal{of: r, inputs: s, dated: dated}
	defer n.close()
	for _, d := range dated {
		d.AddTo(&n.merged, d.Maxt, r.steps)
	}
	for _, run := range runs {
		if !n.add(ctx, run) {
			return nil
		}
	}
	for _, note := range old.Notes {
		if _, again := n.notes[note]; !again { // it may have been about steps that are not asked for any more
			return nil
		}
	}
	s.used.Add(old.Used)
	matrix := old.Join(r.steps, n.pieces)
	if !r.state.engine.mayUse(r.key.Tenant, s.used) || !r.isSmall(matrix) {
		return nil // the whole may be over a limit, or need the permit of a large query
	}
	r.state.engine.metrics.steps.WithLabelValues(stepEvaluated).Add(float64(evaluated))
	r.state.engine.metrics.steps.WithLabelValues(stepCached).Add(float64(r.steps.Count() - evaluated))
	return &promql.Result{Value: r.keep(s, old, matrix, n.notes, n.dated), Warnings: n.notes.Merge(n.merged)}
}

// renewal evaluates a query at some of its steps, and gathers what comes out.
type renewal struct {
	of     *rangeQuery
	inputs *cacheInputs
	parts  []promql.Query // their matrices are valid until close
	pieces []resultcache.Piece
	notes  annotations.Annotations // but for the dated ones
	dated  []resultcache.TimedAnnotation
	merged annotations.Annotations // the dated ones, as the whole query has them
}

// add evaluates a run of steps. It returns false when that fails.
func (n *renewal) add(ctx context.Context, run resultcache.Steps) bool {
	result, found := n.evaluate(ctx, run.Start, run.End)
	if result == nil {
		return false
	}
	for _, d := range found {
		d.AddTo(&n.merged, run.End, n.of.steps)
		if d.NeedsFirstStep(n.of.steps, n.dated) {
			first, again := n.evaluate(ctx, d.Mint, d.Mint)
			if first == nil {
				return false
			}
			for _, d := range again {
				d.AddTo(&n.merged, d.Mint, n.of.steps)
			}
		}
		n.dated = append(n.dated, d)
	}
	n.notes.Merge(result.Warnings)
	matrix, err := result.Matrix()
	n.pieces = append(n.pieces, resultcache.Piece{Steps: run, Matrix: matrix})
	return err == nil
}

// evaluate returns the result at the steps from start to end, and the dated notes, which are not among its warnings. The result is nil
// when there is an error, or when the notes cannot be put together with those of other steps.
func (n *renewal) evaluate(ctx context.Context, start, end int64) (*promql.Result, []resultcache.TimedAnnotation) {
	part, err := n.of.part(time.UnixMilli(start), time.UnixMilli(end))
	if err != nil {
		return nil, nil
	}
	n.parts = append(n.parts, part)
	result := n.inputs.evaluate(ctx, part)
	dated, ok := n.of.takeDated(result.Warnings)
	if !ok || result.Err != nil {
		return nil, nil
	}
	return result, dated
}

func (n *renewal) close() {
	for _, part := range n.parts {
		part.Close()
	}
}

// takeDated takes those out of notes that say at which steps they were. It returns false when there are such, and they cannot be put
// together with those of other steps.
func (r *rangeQuery) takeDated(notes annotations.Annotations) ([]resultcache.TimedAnnotation, bool) {
	dated, ok := resultcache.ExtractTimedAnnotations(notes)
	return dated, ok && (r.dated || len(dated) == 0)
}

// isSmall reports whether an answer takes no more than a small query may hold.
func (r *rangeQuery) isSmall(matrix promql.Matrix) bool {
	most := r.state.engine.memoryClasses.small
	return most == 0 || int64(matrix.TotalSamples())*sampleBytes <= most && answerFits(matrix, most) == nil
}

// mayKeep reports whether an answer is certain to be whole, and small.
func (r *rangeQuery) mayKeep(s *cacheInputs, matrix promql.Matrix) bool {
	return !s.incomplete && s.content != nil && r.isSmall(matrix)
}

// keep puts an answer into the cache if it may be kept, and returns it, written when there is use for that. What the old one has of it is
// not written again.
func (r *rangeQuery) keep(
	s *cacheInputs, old *resultcache.Result, matrix promql.Matrix, notes annotations.Annotations, dated []resultcache.TimedAnnotation,
) parser.Value {
	if !r.mayKeep(s, matrix) {
		return matrix
	}
	answer := &resultcache.Result{
		Steps: r.steps, Back: r.back, Ahead: r.ahead, Matrix: matrix, Used: s.used, Content: s.content, Changed: s.changed,
		TimedAnnotations: dated,
	}
	for text, note := range notes {
		if !errors.Is(note, annotations.PromQLInfo) {
			return matrix
		}
		answer.Notes = append(answer.Notes, text)
	}
	if limit := r.state.opts.SeriesLimit; r.state.permit != nil && (limit == 0 || len(matrix) <= limit) { // else the API cuts it
		answer.Texts = resultcache.EncodePoints(matrix, old)
	}
	r.state.engine.results.Put(r.key, answer)
	if answer.Texts != nil {
		return resultcache.EncodedMatrix{Matrix: matrix, Texts: answer.Texts}
	}
	return matrix
}

// cacheInputs collects what the result cache needs to know about the data that a range query read.
type cacheInputs struct {
	content    resultcache.Content // of the first plan; nil until then
	changed    []resultcache.Times // where the content of a later plan differed
	incomplete bool                // true if samples may be missing, or content does not describe them
	used       resultcache.Usage   // by all evaluations, including failed attempts
}

// addPlan records the latest plan of a querier that covers times.
func (s *cacheInputs) addPlan(q *tiered.Querier, times resultcache.Times) {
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
