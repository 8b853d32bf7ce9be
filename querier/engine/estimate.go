package engine

import (
	"context"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/querier/eval"
)

// estimateTimeout limits the time to estimate how much data a query would read. The estimate may
// have to wait for a concurrency slot and for index data from object storage, and is useful only if
// it arrives before the query's result.
const estimateTimeout = 5 * time.Second

// EstimateReads estimates how much data a range query would read from blocks, excluding samples in
// ingesters. The call counts toward the query concurrency limit like a real query. A start time of
// Unix time 0 is rejected as a missing parameter.
func (e *Engine) EstimateReads(
	ctx context.Context, tenantID, expr string, start, end time.Time, step time.Duration,
) (all reader.Estimate, err error) {
	state := e.NewQuery(Options{})
	ctx, cancel := context.WithTimeout(ctx, estimateTimeout)
	defer cancel()
	if err := state.Admit(ctx, tenantID); err != nil {
		return all, err
	}
	defer state.Release()

	if err := state.AdmitExpressions(ctx, expr); err != nil {
		return all, errkind.Wrap(errkind.Invalid, err)
	}
	query, err := state.NewRangeQuery(ctx, nil, expr, start, end, step)
	if err != nil {
		return all, errkind.Wrap(errkind.Invalid, err)
	}
	defer query.Close()
	statement, ok := query.Statement().(*parser.EvalStmt)
	if !ok || start.UnixMilli() == 0 || end.Before(start) {
		return all, errkind.New(errkind.Invalid,
			"parameters start and end are required, and end must not be before start")
	}

	querier := state.NewQuerier(promql.FindMinMaxTime(statement))
	defer func() {
		if err := querier.Close(); err != nil {
			e.log.Warn("querier close failed", "tenant", tenantID, "err", err)
		}
	}()
	if err := querier.plan(ctx); err != nil {
		return all, err
	}

	plan := eval.NewPlan(statement, e.res.SubqueryStep)
	parser.Inspect(statement.Expr, func(n parser.Node, _ []parser.Node) error {
		if selector, ok := n.(*parser.VectorSelector); ok && err == nil {
			var windows *rollup.Windows
			if state.reasonAgainstArrays() == "" { // The Prometheus engine cannot read rollups.
				windows = plan.WindowsOf(selector)
			}
			var one reader.Estimate
			one, err = querier.tiers.Estimate(ctx, windows, selector.LabelMatchers...)
			all.Add(one)
		}
		return nil
	})
	return all, err
}
