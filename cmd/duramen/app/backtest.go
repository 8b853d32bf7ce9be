package app

import (
	"cmp"
	"context"
	"time"

	"github.com/prometheus/prometheus/promql"

	"github.com/duramendb/duramen/alertmanager/amapi"
	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/distributor/pushgateway"
	"github.com/duramendb/duramen/ruler/backtest"
	"github.com/duramendb/duramen/tenant/auth"
)

// backtestRoute returns the route that evaluates an alerting rule over past data.
func (ru *rulerRole) backtestRoute() route {
	r := newRoute("POST", "/api/v1/rule_preview", ru.needs(auth.Read), backtest.New(backtest.Options{
		Query:       ru.queryBacktest,
		Limits:      ru.limits,
		Parser:      ru.read.querier.Parser(),
		Accounts:    ru.accounts,
		Interval:    ru.cfg.Ruler.Evaluation.EvaluationInterval,
		Timeout:     ru.cfg.Querier.Timeout,
		ExternalURL: func() string { return ru.notifier.ExternalURL() },
		Now:         ru.now,

		CountNotifications: ru.countNotifications,
	}))
	r.HasQueue = true
	return r
}

// queryBacktest implements backtest.QueryFunc. It changes the labels of a result as rulerStore.QueryRule does.
func (ru *rulerRole) queryBacktest(
	ctx context.Context, tenantID, expr string, start, end time.Time, step time.Duration,
	use func(promql.Matrix) error,
) ([]string, error) {
	return ru.read.querier.QuerySteps(ctx, tenantID, expr, start, end, step, func(result promql.Matrix) error {
		for i := range result {
			sample := promql.Vector{{Metric: result[i].Metric}}
			pushgateway.ExportGroupLabel(sample)
			result[i].Metric = sample[0].Metric
		}
		return use(result)
	})
}

// countNotifications returns the number of notifications per receiver that the alerts of a backtest cause.
func (ru *rulerRole) countNotifications(
	ctx context.Context, tenantID string, alerts []backtest.Alert, end time.Time,
) (map[string]int, error) {
	if len(ru.alertmanagers(tenantID)) > 0 {
		return nil, nil
	}
	past := make([]amapi.RuleAlert, len(alerts))
	for i, alert := range alerts {
		past[i].Labels = alert.Labels.Map()
		for _, p := range alert.Periods {
			past[i].Periods = append(past[i].Periods, state.Period{Start: p.FiredAt, End: cmp.Or(p.ResolvedAt, end)})
		}
	}
	return ru.alertmanagerClient.CountNotifications(ctx, tenantID, past, end)
}
