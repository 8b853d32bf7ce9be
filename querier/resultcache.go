package querier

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
	"github.com/duramendb/duramen/tenant"
)

// rangeQuery is a range query of which only those steps are evaluated that no earlier one has left, or whose samples have changed.
// What it answers is what the whole query would.
type rangeQuery struct {
	promql.Query // the whole

	q     *Querier
	key   resultcache.Key // but for the tenant
	steps resultcache.Steps
	// back and ahead are how far before and after a step samples are read for it, in milliseconds.
	back, ahead int64
	dated       bool // notes that say at which steps can be put together from those of parts
	// part prepares the query for some of the steps.
	part func(start, end time.Time) (promql.Query, error)
	// permit is that of the execution; nil when the caller has none.
	permit *permit
}

// withCache returns a query that uses the cache of results, or whole itself when its parts need not be what the whole is.
func (q *Querier) withCache(whole promql.Query, part func(start, end time.Time) (promql.Query, error)) promql.Query {
	s, ok := whole.Statement().(*parser.EvalStmt)
	if q.results == nil || !ok || s.Interval < time.Millisecond || s.End.UnixMilli()-s.Start.UnixMilli() < 0 || // or too much to count
		!evaluatedByStep(whole.String(), s.Expr) {
		return whole
	}
	if c := costOf(s, q.cfg.subqueryStep()); c.check(int64(q.mostSamples(&q.lane))) != nil ||
		c.fits(q.memoryClasses.large) != nil {
		return whole // which is refused, and a part may not be
	}
	r := &rangeQuery{Query: whole, q: q, part: part, steps: resultcache.Steps{
		Start: s.Start.UnixMilli(), End: s.End.UnixMilli(), Step: s.Interval.Milliseconds(),
	}, dated: notesByStep(s.Expr) && !q.cfg.EnablePromQLDelayedNameRemoval}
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
	r.permit = fromContext[permit](ctx)
	id, err := tenant.FromContext(ctx)
	s := &seen{}
	ctx = withValue(ctx, s) // also when nothing is kept: series come in the same order then, and sums have the same last bits
	if p := r.permit; err != nil || p != nil && (p.ofEngine() || p.noStore) {
		return r.Query.Exec(ctx)
	}
	r.key.Tenant = id
	if old := r.q.results.Get(r.key); old != nil {
		if result := r.renew(ctx, s, old); result != nil {
			return result
		}
		*s = seen{}
	}
	result := s.evaluate(ctx, r.Query)
	r.q.metrics.steps.WithLabelValues(stepEvaluated).Add(float64(r.steps.Count()))
	if matrix, ok := result.Value.(promql.Matrix); ok && result.Err == nil && r.mayKeep(s, matrix) {
		none := &resultcache.Answer{}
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
func (r *rangeQuery) renew(ctx context.Context, s *seen, old *resultcache.Answer) *promql.Result {
	mint, maxt := r.steps.Start-r.back, r.steps.End+r.ahead
	if most := r.q.limits.MaxQueryLength(r.key.Tenant); most > 0 && maxt-mint > (most+r.q.cfg.LookbackDelta).Milliseconds() {
		return nil // a part may be within the limit that the whole is not
	}
	look := tiered{q: r.q, mint: mint, maxt: maxt}
	_, err := look.plan(ctx)
	if err = errors.Join(err, look.Close(), ctx.Err()); err != nil || s.doubt {
		return nil
	}
	runs, dated := old.Outdated(r.steps, s.content)
	evaluated, used := int64(0), old.Used // with what the runs take at most
	for _, run := range runs {
		evaluated += run.Count()
		used.Add(old.Used)
	}
	if evaluated > r.steps.Count()/2 && !(old.InParts(r.steps) && r.q.mayUse(r.key.Tenant, used)) {
		return nil
	}
	n := &renewal{of: r, seen: s, dated: dated}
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
	if !r.q.mayUse(r.key.Tenant, s.used) || !r.isSmall(matrix) {
		return nil // the whole may be over a limit, or need the permit of a large query
	}
	r.q.metrics.steps.WithLabelValues(stepEvaluated).Add(float64(evaluated))
	r.q.metrics.steps.WithLabelValues(stepCached).Add(float64(r.steps.Count() - evaluated))
	return &promql.Result{Value: r.keep(s, old, matrix, n.notes, n.dated), Warnings: n.notes.Merge(n.merged)}
}

// renewal evaluates a query at some of its steps, and gathers what comes out.
type renewal struct {
	of     *rangeQuery
	seen   *seen
	parts  []promql.Query // their matrices are valid until close
	pieces []resultcache.Piece
	notes  annotations.Annotations // but for the dated ones
	dated  []resultcache.Dated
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
		if d.LacksFirst(n.of.steps, n.dated) {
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
func (n *renewal) evaluate(ctx context.Context, start, end int64) (*promql.Result, []resultcache.Dated) {
	part, err := n.of.part(time.UnixMilli(start), time.UnixMilli(end))
	if err != nil {
		return nil, nil
	}
	n.parts = append(n.parts, part)
	result := n.seen.evaluate(ctx, part)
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
func (r *rangeQuery) takeDated(notes annotations.Annotations) ([]resultcache.Dated, bool) {
	dated, ok := resultcache.TakeDated(notes)
	return dated, ok && (r.dated || len(dated) == 0)
}

// isSmall reports whether an answer takes no more than a small query may hold.
func (r *rangeQuery) isSmall(matrix promql.Matrix) bool {
	most := r.q.memoryClasses.small
	return most == 0 || int64(matrix.TotalSamples())*sampleBytes <= most && answerFits(matrix, most) == nil
}

// mayKeep reports whether an answer is certain to be whole, and small.
func (r *rangeQuery) mayKeep(s *seen, matrix promql.Matrix) bool {
	return !s.doubt && s.content != nil && r.isSmall(matrix)
}

// keep puts an answer into the cache if it may be kept, and returns it, written when there is use for that. What the old one has of it is
// not written again.
func (r *rangeQuery) keep(
	s *seen, old *resultcache.Answer, matrix promql.Matrix, notes annotations.Annotations, dated []resultcache.Dated,
) parser.Value {
	if !r.mayKeep(s, matrix) {
		return matrix
	}
	answer := &resultcache.Answer{
		Steps: r.steps, Back: r.back, Ahead: r.ahead, Matrix: matrix, Used: s.used, Content: s.content, Changed: s.changed,
		Dated: dated,
	}
	for text, note := range notes {
		if !errors.Is(note, annotations.PromQLInfo) {
			return matrix
		}
		answer.Notes = append(answer.Notes, text)
	}
	if p := r.permit; p != nil && (p.limit == 0 || len(matrix) <= p.limit) { // else the API cuts it
		answer.Texts = resultcache.EncodePoints(matrix, old)
	}
	r.q.results.Put(r.key, answer)
	if answer.Texts != nil {
		return resultcache.EncodedMatrix{Matrix: matrix, Texts: answer.Texts}
	}
	return matrix
}
