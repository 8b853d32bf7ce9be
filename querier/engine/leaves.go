package engine

import (
	"context"
	"errors"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/internal/admission"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/readcost"
	"github.com/duramendb/duramen/querier/leaf"
)

// leaves holds the subexpressions of one query, such as sum(rate(x[5m])), that the optimized
// evaluator in package leaf computes instead of the Prometheus engine. Each is replaced by a
// placeholder selector, through which the engine reads its result.
type leaves struct {
	*leaf.Plan
	mint, maxt int64 // time range of the original query, including the selectors inside leaves
}

// extractLeaves finds the subexpressions of a query that the optimized evaluator (package leaf)
// supports, and replaces them with placeholder selectors. It must be called before the query is
// executed. It returns nil if there are no such subexpressions.
func extractLeaves(q promql.Query, subqueryStep time.Duration) *leaves {
	s, ok := q.Statement().(*parser.EvalStmt)
	if !ok {
		return nil
	}
	mint, maxt := promql.FindMinMaxTime(s)
	plan := leaf.NewPlan(s, subqueryStep.Milliseconds())
	if plan == nil {
		return nil
	}
	return &leaves{plan, mint, maxt}
}

// needsFallback reports whether a query that failed in the optimized evaluator (package leaf) must
// be rerun in the standard Prometheus engine. If so, it also returns a reason for use as a metric
// label value.
//
// A rerun is needed if the optimized evaluator could not compute the exact result. It is also
// needed after a PromQL error, so that the error message quotes the user's original expression.
func needsFallback(err error) (reason string, fallback bool) {
	if err == nil {
		return "", false
	}
	if reason, fallback = leaf.FallbackReason(Cause(err)); fallback {
		return reason, true
	}
	final := errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) || isTooLarge(err) ||
		errors.As(Cause(err), new(*errkind.Error)) || errors.As(err, new(promql.ErrStorage)) ||
		errors.As(err, new(promql.ErrQueryTimeout)) || errors.As(err, new(promql.ErrQueryCanceled))
	return "error", !final
}

// selectLeaf returns the result of the subexpression l, computed by the optimized evaluator, as a
// series set for the Prometheus engine. The first call of Next starts the computation.
func (q *Querier) selectLeaf(ctx context.Context, l *leaf.Leaf) storage.SeriesSet {
	selectSeries := func(mint, maxt int64, matchers []*labels.Matcher) (storage.ChunkSeriesSet, int64) {
		if err := q.planSelect(ctx, &storage.SelectHints{Start: mint, End: maxt}); err != nil {
			return storage.ErrChunkSeriesSet(err), q.tiers.RetentionStart()
		}
		return q.tiers.SelectUntrimmed(ctx, mint, maxt, matchers), q.tiers.RetentionStart()
	}

	queueKey := q.query.slot.tenantID // Every evaluation has a slot.
	if q.query.slot.lane == &q.query.engine.rules {
		// No tenant ID starts with a slash, so a tenant's rules are scheduled separately from its
		// API queries.
		queueKey = "/" + queueKey
	}

	return &leafSet{evaluate: func() storage.SeriesSet {
		acquireCore := func(ctx context.Context) (func(), error) {
			free, err := q.query.engine.cores.Acquire(ctx, admission.Request{Tenant: queueKey})
			if err != nil {
				return nil, err
			}
			worked := readcost.Of(ctx).Work()
			return func() { worked(); free() }, nil
		}
		rows, err := l.Evaluate(ctx, leaf.Source{
			Select: selectSeries, Hold: q.use.holdRow, Spend: q.use.spend, AcquireCPU: acquireCore,
			Buffers: &q.query.engine.buffers,
		})
		//nolint:errorlint // A wrapped timeout from the storage is more informative.
		if err == context.DeadlineExceeded {
			err = promql.ErrQueryTimeout("expression evaluation") // Use the error of the Prometheus engine.
		}
		if err != nil {
			return storage.ErrSeriesSet(err)
		}
		return rows.Series()
	}}
}

// leafSet is a series set that is evaluated lazily, by the first call of Next.
type leafSet struct {
	storage.SeriesSet
	evaluate func() storage.SeriesSet
}

func (s *leafSet) Next() bool {
	if s.SeriesSet == nil {
		s.SeriesSet = s.evaluate()
	}
	return s.SeriesSet.Next()
}
