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
	"github.com/duramendb/duramen/tenant"
)

// leaves are the subexpressions of one query that package leaf evaluates instead of the Prometheus
// engine. Each leaf is replaced by a selector, through which the engine reads the leaf's result.
type leaves struct {
	*leaf.Plan
	mint, maxt int64 // time range of the original query, including the selectors inside leaves
}

// extractLeaves replaces the leaves of a query with selectors. It must be called before the query
// is executed. It returns nil if the query has no leaves.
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

// needsFallback reports whether a failed query must be evaluated again without leaves, and returns
// the reason for the metric. This is necessary if a leaf could not be evaluated exactly. It is also
// necessary after a PromQL error, so that the message refers to the original expression.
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

// selectLeaf returns the result of a leaf as a series set. The leaf is evaluated by the first call
// of Next.
func (q *Querier) selectLeaf(ctx context.Context, l *leaf.Leaf) storage.SeriesSet {
	selectSeries := func(mint, maxt int64, matchers []*labels.Matcher) (storage.ChunkSeriesSet, int64) {
		if err := q.planSelect(ctx, &storage.SelectHints{Start: mint, End: maxt}); err != nil {
			return storage.ErrChunkSeriesSet(err), q.tiers.RetentionStart()
		}
		return q.tiers.SelectUntrimmed(ctx, mint, maxt, matchers), q.tiers.RetentionStart()
	}

	// q.use.tenantID is not set until the first plan. Planning also reports a missing tenant.
	queueKey, _ := tenant.FromContext(ctx)
	if p := q.query.slot; p != nil && p.lane == &q.query.engine.rules {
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
		rows, err := l.Evaluate(ctx, leaf.Source{Select: selectSeries, Hold: q.use.holdRow, Spend: q.use.spend, AcquireCPU: acquireCore})
		if err == context.DeadlineExceeded { //nolint:errorlint // A wrapped timeout from the storage is more informative.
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
