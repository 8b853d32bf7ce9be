package engine

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/delta"
	"github.com/duramendb/duramen/querier/eval"
	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/querier/eval/leaf"
	"github.com/duramendb/duramen/querier/split"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// minPieceSlots lets pieces over recent samples continue while other pieces wait for the bucket.
const minPieceSlots = 4

// newPieceLane returns a lane with the given memory, for the pieces of queries that have querySlots. A query
// holds its slot while it waits for its pieces, so a shared lane could deadlock. The queue needs no limit, because
// the running queries of the cluster bound its length.
func (e *Engine) newPieceLane(querySlots int, bytes int64) lane {
	m, slots := e.metrics, max(minPieceSlots, querySlots/2)
	newPool := func(n int) *slotPool {
		return &slotPool{name: "pieces of queries", rejected: m.queueFull, Semaphore: admission.New(admission.Config{
			Capacity: int64(n), Reserve: min(1, int64(n-1)), LeastHeldFirst: true,
			Held: m.pieces, Waiting: m.waitingPieces,
		})}
	}
	return e.newLane(slots, bytes, newPool(slots), newPool)
}

// EvaluatePiece implements split.Evaluator. It trusts the scope of the request, so only members of the cluster
// may reach it. Every error has an errkind.Kind, except for the errors of ctx and deliver.
func (e *Engine) EvaluatePiece(ctx context.Context, r *split.Request, deliver func(*split.Response) error) error {
	scope, err := r.Scope()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(tenant.WithScope(ctx, scope), e.cfg.Timeout)
	defer cancel()
	piece := tiered.Piece{Pins: r.Pins, Shard: r.Piece.Shard, Shards: r.Piece.Shards}
	if err := e.storage.AcceptPiece(piece); err != nil {
		return err
	}
	ctx, spent := readcost.New(ctx)

	q, pieceLane := e.NewQuery(Options{CarriesWarnings: r.CarriesWarnings, acceptsGaps: r.Rule}), &e.pieces
	q.piece, q.restarts = piece, r.Restarts
	if r.Rule {
		pieceLane = &e.rulePieces
	}
	if err := q.admit(ctx, pieceLane, r.Queue); err != nil {
		return err
	}
	defer q.Release()

	worked := spent.Work()
	response, err := q.evaluatePiece(ctx, r)
	worked()
	q.turn.End() // deliver waits for the other querier.
	if err == nil {
		response.Cost, response.Restarts = spent.Totals(), q.reached
		return deliver(response)
	}
	if rejection := split.RejectionOf(err); rejection != nil {
		return deliver(&split.Response{Rejection: rejection, Restarts: q.reached})
	}
	if errors.Is(err, ctx.Err()) {
		return err
	}

	_, exhausted := q.reached.Next(Cause(err))
	fault := &split.Failure{
		Kind: errorKind(asEngineError(err)).String(), RetryAfter: errkind.RetryAfter(err), Exhausted: exhausted != nil,
	}
	return deliver(&split.Response{Rejection: &split.Rejection{Failure: fault, Text: err.Error()}, Restarts: q.reached})
}

// evaluatePiece evaluates a piece in the same restart loop as a whole query.
func (q *Query) evaluatePiece(ctx context.Context, r *split.Request) (response *split.Response, _ error) {
	if err := q.AdmitExpressions(ctx, r.Query); err != nil {
		return nil, err
	}
	l, err := q.findLeaf(ctx, r)
	if err == nil {
		err = l.Restrict(r.Piece)
	}
	if err != nil {
		return nil, errkind.Wrap(errkind.Invalid, err)
	}

	mint, _ := l.Windows().Times()
	err = q.Retry(ctx, mint, nil, func() (err error) {
		response, err = q.readPiece(ctx, r, l)
		return err
	})
	return response, err
}

// findLeaf plans the query of a piece, and returns the leaf that the piece belongs to.
func (q *Query) findLeaf(ctx context.Context, r *split.Request) (_ *leaf.Leaf, err error) {
	promQL, opts := q.slot.lane.small[false], promql.NewPrometheusQueryOpts(false, r.Lookback)
	var query promql.Query
	if r.Step == 0 {
		query, err = promQL.NewInstantQuery(ctx, q, opts, r.Query, time.UnixMilli(r.Start))
	} else {
		whole := cmp.Or(r.Whole, &split.Bounds{Start: r.Start, End: r.End})
		start, end := time.UnixMilli(whole.Start), time.UnixMilli(whole.End)
		query, err = promQL.NewRangeQuery(ctx, q, opts, r.Query, start, end, r.Step)
	}
	if err != nil {
		return nil, err
	}
	defer query.Close()

	if s, ok := query.Statement().(*parser.EvalStmt); ok {
		if r.Whole != nil {
			s.Start, s.End = time.UnixMilli(r.Start), time.UnixMilli(r.End)
		}
		if l := eval.NewPlan(s, r.SubqueryStep).Leaf(r.Leaf); l != nil {
			if r.Recorded {
				l.DeltaGuard = delta.ForRecordingRule(s.Expr)
			}
			return l, nil
		}
	}
	return nil, errors.New("this querier plans the query differently, probably because it runs another version")
}

// readPiece makes one attempt to evaluate the restricted leaf l.
func (q *Query) readPiece(ctx context.Context, r *split.Request, l *leaf.Leaf) (_ *split.Response, err error) {
	q.evaluation = &evaluation{cost: &cost{}}
	ctx, leave := q.engine.guard.enter(ctx, q.evaluation)
	defer leave()
	if r.Cacheable {
		q.cache = &cacheInputs{}
	}
	querier := q.NewQuerier(l.Windows().Times())
	defer querier.Close() //nolint:errcheck // The result is complete.
	querier.applyLimits(ctx)

	// The response refers to the rows of the arena, so the garbage collector releases them.
	source := querier.arraySource(ctx, array.NewArena(&q.engine.pool, &querier.use))
	response := &split.Response{Days: map[string][]tiered.Days{}}
	source.OldBefore = r.BlocksBefore
	source.Observe = func(total leaf.Size) error {
		response.Read = total
		return nil
	}
	if response.Partials, err = l.EvaluatePiece(ctx, source, r.Query); err != nil {
		if aborted, ok := errors.AsType[abortedError](context.Cause(ctx)); ok {
			err = errkind.Wrap(errkind.Unavailable, aborted) // Another querier may have free memory.
		}
		return nil, err
	}

	response.Cacheable = r.Cacheable && !q.cache.incomplete && querier.tiers.Cacheable()
	for _, s := range q.attempt.Rollups.Selectors {
		response.Days[s.Tenant] = s.Days
	}
	return response, nil
}
