package api

import (
	"context"
	"time"

	"github.com/prometheus/prometheus/promql"

	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/tenant"
)

// QuerySteps runs one query of a backtest; see engine.Query.EvaluateSteps. The query has the queue, the limits
// and the blocked_queries of the HTTP API, so it cannot delay rules. It holds its concurrency slot until use
// returns, so use must not start another query.
func (a *API) QuerySteps(
	ctx context.Context, tenantID, expr string, start, end time.Time, step time.Duration,
	use func(promql.Matrix) error,
) (warnings []string, _ error) {
	ctx, done := a.engine.Activity().Begin(tenant.WithID(ctx, tenantID), activity.Request{
		Tenant: tenantID, Kind: "query_range", Query: expr,
		Start: start.UnixMilli(), End: end.UnixMilli(), Step: step.Milliseconds(),
	})
	defer done()

	// Each tried threshold is a new expression, whose results would displace the results of dashboards.
	query := a.engine.NewQuery(engine.Options{CarriesWarnings: true, NoCache: true})
	if err := query.Admit(ctx, tenantID); err != nil {
		return nil, err
	}
	defer query.Release()
	if err := query.AdmitExpressions(ctx, expr); err != nil {
		return nil, err
	}
	if err := a.checkBlocked([]string{tenantID}, expr); err != nil {
		return nil, err
	}
	return query.EvaluateSteps(ctx, expr, start, end, step, use)
}
