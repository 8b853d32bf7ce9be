package api

import (
	"context"
	"errors"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"
)

// errSearchMetadata refuses what Prometheus' API would answer from one cache for all tenants.
var errSearchMetadata = errors.New("invalid parameter \"include_metadata\": types and help texts are at /api/v1/metadata")

// SearchLabelNames returns the names of labels that hints accept.
func (q *lazyQuerier) SearchLabelNames(ctx context.Context, hints *storage.SearchHints, matchers ...*labels.Matcher) storage.SearchResultSet {
	all, warnings, err := q.LabelNames(ctx, nil, matchers...)
	return search(hints, all, warnings, err)
}

// SearchLabelValues returns the values of a label that hints accept.
func (q *lazyQuerier) SearchLabelValues(
	ctx context.Context, name string, hints *storage.SearchHints, matchers ...*labels.Matcher,
) storage.SearchResultSet {
	all, warnings, err := q.LabelValues(ctx, name, nil, matchers...)
	return search(hints, all, warnings, err)
}

// search chooses among all names or values. The tiers are not told the limit: ingesters would give any so many, and not the first.
func search(hints *storage.SearchHints, all []string, warnings annotations.Annotations, err error) storage.SearchResultSet {
	if err != nil {
		return storage.NewSearchResultSetFromSliceAndError(nil, warnings, err)
	}
	return storage.NewSearchResultSetFromSlice(storage.ApplySearchHints(all, hints), warnings)
}
