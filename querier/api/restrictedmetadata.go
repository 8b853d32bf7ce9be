package api

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/timestamp"
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/internal/metricfamily"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// restrictMetadata returns the part of a tenant's metadata that a token with the given matchers may see.
//
// Metadata does not record its writer. The help text and the unit are free text, so they are removed
// if there is any sign of a hidden writer. See docs/decisions/0081-restricted-tokens-read-metadata.md.
func (a *API) restrictMetadata(
	ctx context.Context, tenantID string, only []*labels.Matcher, all []ingesterapi.Metadata,
) (shown []ingesterapi.Metadata, _ error) {
	ctx = tenant.WithScope(ctx, tenant.Scope{Tenants: []string{tenantID}})
	visible, err := a.metricNames(ctx, only...)
	if err != nil {
		return nil, err
	}
	var hidden []string
	for _, m := range only {
		inverse, err := m.Inverse()
		if err != nil {
			return nil, fmt.Errorf("invert the restriction of the token: %w", err)
		}
		names, err := a.metricNames(ctx, inverse)
		if err != nil {
			return nil, err
		}
		hidden = append(hidden, names...)
	}
	slices.Sort(hidden)

	stored, err := a.storage.NewestManifest(ctx, tenantID)
	if err != nil {
		return nil, err
	}
	limits := a.limits.For(tenantID)
	changesSeries := limits.DropSeries != nil || len(limits.MetricRelabelConfigs) > 0
	mayLackSeries := changesSeries || len(stored.Deletions)+len(a.query(ctx).Gaps()) > 0

	versions := make(map[string]int, len(all))
	for _, m := range all {
		versions[m.Family]++
	}
	for _, m := range all {
		listed, shared := familyVisibility(m, visible, hidden)
		if shared || mayLackSeries || versions[m.Family] > 1 {
			m.Help, m.Unit = "", ""
		}
		if listed {
			shown = append(shown, m)
		}
	}
	return shown, nil
}

// familyVisibility reports whether a token may see a family, and whether the family has hidden series.
// visible and hidden are sorted metric names. A visible gauge x_count does not reveal a hidden histogram x.
func familyVisibility(m ingesterapi.Metadata, visible, hidden []string) (listed, shared bool) {
	_, exact := slices.BinarySearch(visible, m.Family)
	for _, suffix := range append([]string{""}, metricfamily.Suffixes(model.MetricType(m.Type))...) {
		_, isVisible := slices.BinarySearch(visible, m.Family+suffix)
		_, isHidden := slices.BinarySearch(hidden, m.Family+suffix)
		if isHidden && !isVisible && suffix != "_created" { // Only some writers of a family send _created.
			return exact, true
		}
		listed = listed || isVisible
		shared = shared || isHidden
	}
	return listed, shared
}

// metricNames returns the sorted names of the matching series of any age. The query records the gaps.
func (a *API) metricNames(ctx context.Context, matchers ...*labels.Matcher) ([]string, error) {
	q := a.query(ctx).NewQuerier(timestamp.FromTime(v1.MinTime), timestamp.FromTime(v1.MaxTime))
	names, _, err := q.LabelValues(ctx, model.MetricNameLabel, nil, slices.Clone(matchers)...)
	return names, errors.Join(err, q.Close())
}
