package api

import (
	"context"
	"errors"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"
)

// errSearchMetadata is returned for a search request with the include_metadata parameter. The
// parameter is not supported, because Prometheus' handler would share one metadata cache among all
// tenants.
var errSearchMetadata = errors.New(
	`invalid parameter "include_metadata": not supported; use /api/v1/metadata for types and help texts`)

// SearchLabelNames implements storage.Searcher. It returns the label names that match hints.
func (q *lazyQuerier) SearchLabelNames(
	ctx context.Context, hints *storage.SearchHints, matchers ...*labels.Matcher,
) storage.SearchResultSet {
	all, warnings, err := q.LabelNames(ctx, nil, matchers...)
	return search(hints, all, warnings, err)
}

// SearchLabelValues implements storage.Searcher. It returns the values of a label that match hints.
func (q *lazyQuerier) SearchLabelValues(
	ctx context.Context, name string, hints *storage.SearchHints, matchers ...*labels.Matcher,
) storage.SearchResultSet {
	all, warnings, err := q.LabelValues(ctx, name, nil, matchers...)
	return search(hints, all, warnings, err)
}

// search filters and limits a complete list of label names or values according to the search hints.
// The limit is applied here and not in the storage, because ingesters would return an arbitrary
// subset instead of the first entries.
func search(
	hints *storage.SearchHints, all []string, warnings annotations.Annotations, err error,
) storage.SearchResultSet {
	if err != nil {
		return storage.NewSearchResultSetFromSliceAndError(nil, warnings, err)
	}
	return storage.NewSearchResultSetFromSlice(storage.ApplySearchHints(all, hints), warnings)
}
