package querier

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/querytest"
)

// The responses must have the format and order of Mimir's cardinality API, without an envelope.
func TestCardinality(t *testing.T) {
	extras := &tsdbExtras{t: t}
	q, err := newStack(testConfig(t), nil, extras, nil, &querytest.Manifests{}, noLimits, clock, nopLog)
	require.NoError(t, err)
	h := q.Handler("/prometheus")
	extras.cardinality = ingesterapi.Cardinality{Series: 9, Labels: []ingesterapi.LabelCardinality{
		{Name: "a", ValueCount: 1}, {Name: "b", ValueCount: 2, Approximate: true}, {Name: "c", ValueCount: 2},
	}}
	for _, method := range []string{http.MethodGet, http.MethodPost} {
		w := querytest.Do(t, h, method, "cardinality/label_names", querytest.Form("limit=2", `selector={job="x"}`))
		require.Equal(t, http.StatusOK, w.Code, w.Body)
		require.JSONEq(t, `{"label_values_count_total":5,"label_names_count":3,"cardinality":[
			{"label_name":"b","label_values_count":2,"approximate":true},{"label_name":"c","label_values_count":2}]}`,
			w.Body.String())
		require.Equal(t, `[] 100000 [job="x"]`, extras.lastArgs)
	}
	heavy := q.Activity().Heavy(tenantID)
	require.Len(t, heavy, 1, "a cardinality request must be tracked as a query")
	require.Equal(t, `{job="x"}`, heavy[0].Query)
	require.Equal(t, int64(2), heavy[0].Count)

	extras.cardinality = ingesterapi.Cardinality{Series: 9, Labels: []ingesterapi.LabelCardinality{
		{
			Name:       "a",
			ValueCount: 3,
			Series:     7,
			Values:     []ingesterapi.Count{{Name: "y", Value: 1}, {Name: "x", Value: 1}, {Name: "z", Value: 5}},
		},
		{Name: "b"},
		{Name: "c", ValueCount: 1, Series: 9, Values: []ingesterapi.Count{{Name: "v", Value: 9}}},
	}}
	w := querytest.Do(t, h, http.MethodGet, "cardinality/label_values",
		querytest.Form("label_names[]=a", "label_names[]=c", "limit=2"))
	require.Equal(t, http.StatusOK, w.Code, w.Body)
	require.JSONEq(t, `{"series_count_total":9,"labels":[
		{"label_name":"c","label_values_count":1,"series_count":9,"cardinality":[{"label_value":"v","series_count":9}]},
		{"label_name":"a","label_values_count":3,"series_count":7,"cardinality":[
			{"label_value":"z","series_count":5},{"label_value":"x","series_count":1}]}]}`, w.Body.String())

	for _, wrong := range [][]string{
		{"label_names"},
		{"label_names[]=a", "limit=501"},
		{"label_names[]=a", "limit=-1"},
		{"label_names[]=a", "selector={"},
		{"label_names[]=a", "count_method=active"},
		{"label_names[]="},
	} {
		w := querytest.Do(t, h, http.MethodGet, "cardinality/label_values", querytest.Form(wrong...))
		require.Equal(t, http.StatusBadRequest, w.Code, "%v: %s", wrong, w.Body)
	}
}
