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

// leaves are the parts of one query that are evaluated below the engine. The engine selects them like series.
type leaves struct {
	*leaf.Plan
	mint, maxt int64 // of all samples that the query reads; the engine does not see those of leaves any more
}

// takeLeaves takes the leaves out of a query that has not been executed; nil when there are none.
func takeLeaves(q promql.Query, subqueryStep time.Duration) *leaves {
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

// forEngineAlone reports whether a query that failed has to be evaluated without leaves, and why: one of them could not be evaluated
// exactly, or the engine has found a fault, which it has to describe in its own words.
func forEngineAlone(err error) (reason string, alone bool) {
	if err == nil {
		return "", false
	}
	if reason, alone = leaf.FallbackReason(Cause(err)); alone {
		return reason, true
	}
	final := errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) || tooLarge(err) ||
		errors.As(Cause(err), new(*errkind.Error)) || errors.As(err, new(promql.ErrStorage)) ||
		errors.As(err, new(promql.ErrQueryTimeout)) || errors.As(err, new(promql.ErrQueryCanceled))
	return "error", !final
}

// selectLeaf returns the answer of a leaf as series, which are made when the engine asks for the first.
func (q *Querier) selectLeaf(ctx context.Context, l *leaf.Leaf) storage.SeriesSet {
	selected := func(mint, maxt int64, matchers []*labels.Matcher) (storage.ChunkSeriesSet, int64) {
		if err := q.planSelect(ctx, &storage.SelectHints{Start: mint, End: maxt}); err != nil {
			return storage.ErrChunkSeriesSet(err), q.tiers.RetentionStart()
		}
		return q.tiers.SelectUntrimmed(ctx, mint, maxt, matchers), q.tiers.RetentionStart()
	}
	whose := q.use.tenantID
	if p := q.query.permit; p != nil && p.lane == &q.query.engine.rules {
		whose = "/" + whose // which is no tenant's name: its rules take turns with its other queries
	}
	return &leafSet{evaluate: func() storage.SeriesSet {
		turn := func(ctx context.Context) (func(), error) {
			free, err := q.query.engine.cores.Acquire(ctx, admission.Request{Tenant: whose})
			if err != nil {
				return nil, err
			}
			worked := readcost.Of(ctx).Work()
			return func() { worked(); free() }, nil
		}
		rows, err := l.Evaluate(ctx, leaf.Source{Select: selected, Hold: q.use.holdRow, Spend: q.use.spend, AcquireCPU: turn})
		if err == context.DeadlineExceeded { //nolint:errorlint // what a source waited for says more
			err = promql.ErrQueryTimeout("expression evaluation") // as the engine says it
		}
		if err != nil {
			return storage.ErrSeriesSet(err)
		}
		return rows.Series()
	}}
}

// leafSet is a set that is made by its first Next.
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
