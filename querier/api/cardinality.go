package api

import (
	"cmp"
	"net/http"
	"slices"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/engine"
)

// defaultCardinalityLimit and maxCardinalityLimit are the default and maximum length of the lists
// in the cardinality API, as in Mimir.
const defaultCardinalityLimit, maxCardinalityLimit = 20, 500

// maxValuesPerLabel is the maximum number of values per label that an ingester returns for a
// cardinality request. Above this limit, the label's distinct values cannot be counted exactly, so
// the count is an estimate with a standard error of 0.3%.
const maxValuesPerLabel = 100_000

// cardinality runs a request to the Mimir-compatible cardinality API.
//
// Only count_method=inmemory is supported. Counting just the series that still receive samples
// would require reading every series.
func (a *API) cardinality(
	r *http.Request, tenantID string, names []string,
) (found ingesterapi.Cardinality, limit int, err error) {
	limit, err = intParam(r, "limit", defaultCardinalityLimit)
	var matchers []*labels.Matcher
	if selector := r.FormValue("selector"); err == nil && selector != "" {
		if matchers, err = a.parser.ParseMetricSelector(selector); err != nil {
			err = invalidParameter("selector", err)
		}
	}
	switch method := cmp.Or(r.FormValue("count_method"), "inmemory"); {
	case err != nil:
	case limit < 0 || limit > maxCardinalityLimit:
		err = errkind.New(errkind.Invalid, "limit must be between 0 and %d", maxCardinalityLimit)
	case method != "inmemory":
		err = errkind.New(errkind.Invalid, "count_method %q is not supported; use inmemory", method)
	}
	if err != nil {
		return found, 0, err
	}

	ctx := r.Context()
	if err := a.checkBlocked([]string{tenantID}, r.FormValue("selector")); err != nil {
		return found, 0, err
	}
	found, err = engine.Hold(ctx, a.query(ctx), func() (_ ingesterapi.Cardinality, bytes int64, _ error) {
		c, err := a.extras.Cardinality(ctx, tenantID, names, maxValuesPerLabel, matchers...)
		for i := range c.Labels {
			l := &c.Labels[i]
			if names == nil {
				l.Values = nil // The response lists only label names.
			}
			l.Values = largestCounts(l.Values, max(limit, 1))
			bytes += itemBytes + engine.TextBytes(l.Name) + countBytes(l.Values)
		}
		return c, bytes, err
	})
	return found, limit, err
}

// largestCounts returns a copy of the n largest counts, in descending order. It sorts its argument.
func largestCounts(counts []ingesterapi.Count, n int) []ingesterapi.Count {
	slices.SortFunc(counts, func(a, b ingesterapi.Count) int {
		return cmp.Or(cmp.Compare(b.Value, a.Value), cmp.Compare(a.Name, b.Name))
	})
	return slices.Clone(counts[:min(n, len(counts))])
}

type labelCount struct {
	Name   string `json:"label_name"`
	Values uint64 `json:"label_values_count"`
	// Approximate is not part of Mimir's API.
	Approximate bool `json:"approximate,omitempty"`
}

func labelCountOf(l *ingesterapi.LabelCardinality) labelCount {
	return labelCount{Name: l.Name, Values: l.ValueCount, Approximate: l.Approximate}
}

// labelNamesCardinality handles cardinality/label_names. It returns the number of values of each
// label.
func (a *API) labelNamesCardinality(r *http.Request, tenantID string) (any, error) {
	found, limit, err := a.cardinality(r, tenantID, nil)
	if err != nil {
		return nil, err
	}

	response := struct {
		Total uint64       `json:"label_values_count_total"`
		Names int          `json:"label_names_count"`
		List  []labelCount `json:"cardinality"`
	}{Names: len(found.Labels), List: []labelCount{}}
	for _, l := range found.Labels {
		response.Total += l.ValueCount
		response.List = append(response.List, labelCountOf(&l))
	}
	// The stable sort keeps ties ordered by name.
	slices.SortStableFunc(response.List, func(a, b labelCount) int { return cmp.Compare(b.Values, a.Values) })
	response.List = response.List[:min(limit, len(response.List))]
	return unwrapped{response}, nil
}

type valueCount struct {
	Value  string `json:"label_value"`
	Series uint64 `json:"series_count"`
}

type labelSeries struct {
	labelCount

	Series uint64       `json:"series_count"`
	List   []valueCount `json:"cardinality"`
}

// labelValuesCardinality handles cardinality/label_values. It returns the number of series for each
// value of the requested labels.
func (a *API) labelValuesCardinality(r *http.Request, tenantID string) (any, error) {
	names := r.Form["label_names[]"]
	if len(names) == 0 || slices.Contains(names, "") {
		return nil, errkind.New(errkind.Invalid,
			"label_names[] must not be empty; repeat the parameter for several labels")
	}
	found, limit, err := a.cardinality(r, tenantID, names)
	if err != nil {
		return nil, err
	}

	response := struct {
		Total  uint64        `json:"series_count_total"`
		Labels []labelSeries `json:"labels"`
	}{found.Series, []labelSeries{}}
	for _, l := range found.Labels {
		if len(l.Values) == 0 {
			continue
		}
		label := labelSeries{labelCount: labelCountOf(&l), Series: l.Series, List: []valueCount{}}
		for _, v := range l.Values[:min(limit, len(l.Values))] {
			label.List = append(label.List, valueCount{v.Name, v.Value})
		}
		response.Labels = append(response.Labels, label)
	}
	// The stable sort keeps ties ordered by name.
	slices.SortStableFunc(response.Labels, func(a, b labelSeries) int { return cmp.Compare(b.Series, a.Series) })
	return unwrapped{response}, nil
}
