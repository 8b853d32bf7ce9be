package querier

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

func newBlockingQuerier(t *testing.T) (*stack, http.Handler) {
	return newLimitedQuerier(t, tenant.Values{BlockedQueries: `[
		{pattern: 'big{b="2", a="1"}', regex: false, reason: use small instead},
		{pattern: '.*rate\(m\[1d\]\).*', regex: true}]`})
}

func TestBlockedQueryMatchesAnySpelling(t *testing.T) {
	_, h := newBlockingQuerier(t)
	for query, status := range map[string]int{
		`big{a="1",b="2"}`:                       422,
		`big { b = '2', a = "\x31", }`:           422,
		`{__name__="big",a="1",b="2"}`:           422,
		"sum(rate( # comment\n{\"m\"} [ 24h ]))": 422,
		`big{a="1"}`:                             200,
		`sum(big{a="1",b="2"})`:                  200,
		`rate(m[`:                                400,
	} {
		w := querytest.Do(t, h, http.MethodPost, "query", querytest.Form("query="+query))
		require.Equal(t, status, w.Code, "%s: %s", query, w.Body)
	}
}

func TestBlockedSelectorIsRejectedOnEveryRoute(t *testing.T) {
	const blocked = `big{a="1",b="2"}`
	q, h := newBlockingQuerier(t)
	responses := map[string]*httptest.ResponseRecorder{
		"federate": getFederate(t.Context(), q.Federate(), http.Header{}, "m", blocked),
	}
	for path, parameter := range map[string]string{
		"query": "query", "query_range": "query", "query_exemplars": "query",
		"series": "match[]", "labels": "match[]", "label/a/values": "match[]",
		"search/metric_names": "match[]", "search/label_names": "match[]", "search/label_values": "match[]",
		"cardinality/label_names": "selector", "cardinality/label_values": "selector",
	} {
		responses[path] = querytest.Do(t, h, http.MethodGet, path, querytest.Form(parameter+"="+blocked, "match[]=m",
			"start="+querytest.Ago(0), "end="+querytest.Ago(0), "step=1", "label=a", "label_names[]=a"))
	}
	equal := func(name, value string) *labels.Matcher { return labels.MustNewMatcher(labels.MatchEqual, name, value) }
	queries := []*prompb.Query{
		readQuery(defaultCut, now.UnixMilli(), matchAll),
		readQuery(defaultCut, now.UnixMilli(), equal("b", "2"), equal("__name__", "big"), equal("a", "1")),
	}
	responses["read"] = read(t, h, readRequest(t, nil, queries...))
	responses["streamed read"] = read(t, h, readRequest(t, []prompb.ReadRequest_ResponseType{streamed}, queries...))

	for route, w := range responses {
		require.Equal(t, http.StatusUnprocessableEntity, w.Code, "%s: %s", route, w.Body)
		require.Contains(t, w.Body.String(), "query blocked: use small instead", route)
	}
	require.InDelta(t, len(responses), q.metric(t, "blocked_queries_total"), 0)
	requireNoneRunning(t, q)
}

func TestRulesAreNotBlocked(t *testing.T) {
	q, _ := newBlockingQuerier(t)
	_, _, err := q.QueryRule(t.Context(), tenantID, nil, `big{a="1",b="2"}`, now)
	require.NoError(t, err)
}
