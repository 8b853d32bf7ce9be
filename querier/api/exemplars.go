package api

import (
	"context"
	"slices"

	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/tombstones"

	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/querier/storage/scoped"
	"github.com/duramendb/duramen/tenant"
)

// exemplarQueryable provides exemplars to the Prometheus handlers. It captures the scope and
// context in ExemplarQuerier, because Select has no context parameter.
type exemplarQueryable struct{ api *API }

func (e exemplarQueryable) ExemplarQuerier(ctx context.Context) (storage.ExemplarQuerier, error) {
	scope, err := tenant.ScopeFromContext(ctx)
	return exemplarQuerier{ctx: ctx, api: e.api, scope: scope}, err
}

type exemplarQuerier struct {
	ctx   context.Context //nolint:containedctx // Select has no context parameter.
	api   *API
	scope tenant.Scope
}

// Select returns the exemplars in [mint, maxt] of the series that match any of the selectors.
func (e exemplarQuerier) Select(mint, maxt int64, selectors ...[]*labels.Matcher) ([]exemplar.QueryResult, error) {
	query := e.api.query(e.ctx)
	for _, selector := range selectors {
		query.RecordSelector(e.ctx, selector)
	}

	return engine.Hold(e.ctx, query, func() ([]exemplar.QueryResult, int64, error) {
		return e.selectScope(mint, maxt, selectors)
	})
}

// selectScope returns the matching exemplars of all tenants, and the memory that their response needs.
func (e exemplarQuerier) selectScope(
	mint, maxt int64, selectors [][]*labels.Matcher,
) (_ []exemplar.QueryResult, bytes int64, _ error) {
	all := []exemplar.QueryResult{}
	for _, view := range scoped.Views(e.scope) {
		var stored [][]*labels.Matcher
		for _, selector := range selectors {
			if matchers, selected := view.Matchers(selector); selected {
				stored = append(stored, matchers)
			}
		}
		if len(stored) == 0 {
			continue
		}

		found, err := e.selectTenant(view.Tenant, mint, maxt, stored)
		if err != nil {
			return nil, 0, err
		}
		for _, series := range found {
			series.SeriesLabels = view.Labels(series.SeriesLabels)
			all = append(all, series)
			bytes += engine.LabelBytes(series.SeriesLabels)
			for _, x := range series.Exemplars {
				bytes += itemBytes + engine.LabelBytes(x.Labels)
			}
		}
	}
	if e.scope.Several() {
		slices.SortFunc(all,
			func(a, b exemplar.QueryResult) int { return labels.Compare(a.SeriesLabels, b.SeriesLabels) })
	}
	return all, bytes, nil
}

// selectTenant returns the matching exemplars of one tenant. It omits exemplars that a series
// deletion covers or that are outside the tenant's retention period.
func (e exemplarQuerier) selectTenant(
	tenantID string, mint, maxt int64, matchers [][]*labels.Matcher,
) ([]exemplar.QueryResult, error) {
	if mint = max(mint, e.api.storage.RetentionStart(tenantID)); mint > maxt {
		return []exemplar.QueryResult{}, nil
	}
	deletions, err := e.api.storage.Deletions(e.ctx, tenantID, mint, maxt)
	if err != nil {
		return nil, err
	}
	found, err := e.api.extras.Exemplars(e.ctx, tenantID, mint, maxt, matchers...)
	if err != nil || deletions.Empty() {
		return found, err
	}

	shown := make([]exemplar.QueryResult, 0, len(found))
	for _, series := range found {
		gaps := deletions.Intervals(series.SeriesLabels)
		series.Exemplars = slices.DeleteFunc(slices.Clone(series.Exemplars), func(x exemplar.Exemplar) bool {
			return tombstones.Interval{Mint: x.Ts, Maxt: x.Ts}.IsSubrange(gaps)
		})
		if len(series.Exemplars) > 0 {
			shown = append(shown, series)
		}
	}
	return shown, nil
}
