package engine

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/querier/metricusage"
	"github.com/duramendb/duramen/querier/storage/scoped"
	"github.com/duramendb/duramen/tenant"
)

// droppedError is the warning about a metric with dropped series.
type droppedError struct {
	tenantID, metric string
	all              bool // true if the selector can return no new sample of the metric
}

func (e droppedError) Error() string {
	return fmt.Sprintf("the result may be incomplete, because the limit drop_series of tenant %s drops "+
		"new samples of metric %q", e.tenantID, e.metric)
}

// RecordSelector records a selector as a use of its metrics, if the query has an Options.Source. The
// selectors of PromQL expressions are recorded without this call.
func (q *Query) RecordSelector(ctx context.Context, matchers []*labels.Matcher) {
	q.observeSelector(ctx, matchers, nil)
}

// observe records the selectors of a prepared query. It does not depend on the evaluation, so empty and
// cached results count too. The returned query adds a warning for each metric with dropped series.
func (q *Query) observe(ctx context.Context, query promql.Query) promql.Query {
	statement, ok := query.Statement().(*parser.EvalStmt)
	if !ok {
		return query
	}
	var warnings annotations.Annotations
	metricusage.VisitSelectors(statement.Expr, func(matchers []*labels.Matcher) {
		q.observeSelector(ctx, matchers, &warnings)
	})
	if len(warnings) == 0 {
		return query
	}
	return warningQuery{query, warnings}
}

// observeSelector records a selector for each tenant that it reads. If warnings is not nil, it adds a
// warning if the selector names a metric with dropped series.
func (q *Query) observeSelector(ctx context.Context, matchers []*labels.Matcher, warnings *annotations.Annotations) {
	source := q.opts.Source
	observe := func(tenantID string, stored, compared []*labels.Matcher) {
		if usage := q.engine.res.Usage; usage != nil && source.Kind != "" {
			usage.Record(tenantID, source, stored)
		}
		if warnings == nil {
			return
		}
		drops := q.engine.limits.For(tenantID).DropSeries
		if name := drops.AffectedMetric(compared); name != "" {
			warning := droppedError{tenantID, name, drops.DropsSelection(name, compared)}
			if _, exists := (*warnings)[warning.Error()]; !exists || warning.all {
				warnings.Add(warning)
			}
		}
	}

	if id, err := tenant.FromContext(ctx); err == nil { // This is the hot path, which must not allocate.
		observe(id, matchers, matchers)
		return
	}
	scope, _ := tenant.ScopeFromContext(ctx) // Planning reports a missing tenant.
	source.CrossTenant = source.CrossTenant || scope.Several()
	for _, view := range scoped.Views(scope) {
		switch stored, selected := view.Matchers(matchers); {
		case !selected:
		case scope.Restricted():
			observe(view.Tenant, stored, nameWithin(scope, matchers))
		default:
			observe(view.Tenant, stored, stored)
		}
	}
}

// nameWithin reduces the selector of a restricted client to its metric name and the restriction. It
// returns nil if the selector has no exact name. If the client's other matchers could affect the warning
// about dropped series, they would reveal the names and label values of hidden series in the drop list.
func nameWithin(scope tenant.Scope, matchers []*labels.Matcher) []*labels.Matcher {
	for _, m := range matchers {
		if m.Name == model.MetricNameLabel && m.Type == labels.MatchEqual {
			return append([]*labels.Matcher{m}, scope.Only...)
		}
	}
	return nil
}

// ruleSource returns the source of the queries of a rule group that reads the given tenants.
func ruleSource(owner, group string, tenants []string) metricusage.Source {
	crossTenant := slices.ContainsFunc(tenants, func(id string) bool { return id != owner })
	return metricusage.Source{Kind: metricusage.Rule, Name: group, CrossTenant: crossTenant}
}

// warningQuery adds warnings to a successful result. It wraps the result cache, so that the warnings
// always reflect the current limits.
type warningQuery struct {
	promql.Query

	warnings annotations.Annotations
}

// Exec implements promql.Query.
func (q warningQuery) Exec(ctx context.Context) *promql.Result {
	result := q.Query.Exec(ctx)
	if result.Err == nil {
		all := maps.Clone(q.warnings)
		result.Warnings = all.Merge(result.Warnings)
	}
	return result
}
