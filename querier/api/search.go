package api

import (
	"context"
	"errors"
	"fmt"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/querier/engine"
)

// errSearchMetadata is returned for a search request with the include_metadata parameter. The
// parameter is not supported, because Prometheus' handler would share one metadata cache among all
// tenants.
var errSearchMetadata = errors.New(
	`invalid parameter "include_metadata": not supported; use /api/v1/metadata for types and help texts`)

// maxSearchTermBytes limits the length of a search term. The time to score a value grows with the
// product of the two lengths. Prometheus limits the number of terms to 32.
const maxSearchTermBytes = 128

// checkSearchTerms returns an error if a search term is too long.
func checkSearchTerms(terms []string) error {
	for _, term := range terms {
		if len(term) > maxSearchTermBytes {
			return fmt.Errorf(`invalid parameter "search[]": a term has %d bytes; at most %d are accepted`,
				len(term), maxSearchTermBytes)
		}
	}
	return nil
}

// SearchLabelNames implements storage.Searcher. It returns the label names that match hints.
func (q *lazyQuerier) SearchLabelNames(
	ctx context.Context, hints *storage.SearchHints, matchers ...*labels.Matcher,
) storage.SearchResultSet {
	all, warnings, err := q.LabelNames(ctx, nil, matchers...)
	return search(ctx, hints, all, warnings, err)
}

// SearchLabelValues implements storage.Searcher. It returns the values of a label that match hints.
func (q *lazyQuerier) SearchLabelValues(
	ctx context.Context, name string, hints *storage.SearchHints, matchers ...*labels.Matcher,
) storage.SearchResultSet {
	all, warnings, err := q.LabelValues(ctx, name, nil, matchers...)
	return search(ctx, hints, all, warnings, err)
}

// search filters and limits a complete list of label names or values according to the search hints.
// The limit is applied here and not in the storage, because ingesters would return an arbitrary
// subset instead of the first entries.
func search(
	ctx context.Context, hints *storage.SearchHints, all []string, warnings annotations.Annotations, err error,
) storage.SearchResultSet {
	if err != nil {
		return storage.NewSearchResultSetFromSliceAndError(nil, warnings, err)
	}

	if hints != nil && hints.Filter != nil {
		cancelable := *hints
		cancelable.Filter = cancelableFilter{hints.Filter, ctx.Done()}
		hints = &cancelable
	}
	results := storage.ApplySearchHints(all, hints)
	if err := ctx.Err(); err != nil { // The filter may have skipped matching values.
		return storage.NewSearchResultSetFromSliceAndError(nil, warnings, engine.MarkStopped(ctx, err))
	}
	return storage.NewSearchResultSetFromSlice(results, warnings)
}

// cancelableFilter rejects all values without scoring them once done is closed. Fuzzy scoring can
// take minutes for many long values, and storage.ApplySearchHints has no context.
type cancelableFilter struct {
	filter storage.Filter
	done   <-chan struct{}
}

// Accept implements storage.Filter.
func (f cancelableFilter) Accept(value string) (accepted bool, score float64) {
	select {
	case <-f.done:
		return false, 0
	default:
		return f.filter.Accept(value)
	}
}
