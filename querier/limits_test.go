package querier

import (
	"net/http"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

// newLimitedQuerier returns a querier with the given tenant limits and three recent series.
func newLimitedQuerier(t *testing.T, v tenant.Values) (*stack, http.Handler) {
	t.Helper()
	recent := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{Points: querytest.RecentPoints(3, 5)}, ingesterapi.Coverage{}, nil
		},
	}
	q, err := newStack(testConfig(t), recent, &tsdbExtras{t: t}, querytest.BrokenStore{}, &querytest.Manifests{},
		tenant.StaticLimits(v), clock, nopLog)
	require.NoError(t, err)
	return q, q.Handler("/prometheus")
}

func TestSeriesLimitCountsAllSelectors(t *testing.T) {
	start := querytest.Ago(11 * time.Hour)
	oneSelector, twoSelectors := querytest.Form(`query={__name__=~".+"}`,
		"time="+start), querytest.Form("query=m+m offset 1ms", "time="+start)
	for _, c := range []struct {
		limit    int
		one, two int // statuses
	}{{0, 200, 200}, {6, 200, 200}, {5, 200, 422}, {3, 200, 422}, {2, 422, 422}} {
		_, h := newLimitedQuerier(t, tenant.Values{MaxFetchedSeriesPerQuery: c.limit})
		require.Equal(t, c.one, querytest.Do(t, h, http.MethodGet, "query", oneSelector).Code, c)
		require.Equal(t, c.two, querytest.Do(t, h, http.MethodGet, "query", twoSelectors).Code, c)
		require.Equal(t, c.two, querytest.Do(t, h, http.MethodGet, "series",
			querytest.Form("match[]=m", "match[]=m", "start="+start)).Code, c)
		read1 := readRequest(t, nil, readQuery(defaultCut, now.UnixMilli(), matchAll))
		require.Equal(t, c.one, read(t, h, read1).Code, c)
		read1 = readRequest(t, []prompb.ReadRequest_ResponseType{streamed},
			readQuery(defaultCut, now.UnixMilli(), matchAll))
		if c.one == http.StatusOK {
			require.Equal(t, c.one, read(t, h, read1).Code, c)
		}
	}
	_, h := newLimitedQuerier(t, tenant.Values{MaxFetchedSeriesPerQuery: 2})
	w := querytest.Do(t, h, http.MethodGet, "query", oneSelector)
	require.JSONEq(t, `{"status":"error","errorType":"execution","error":"expanding series: tenant t1: the query `+
		`selects at least 3 series, which exceeds the limit of 2 (max_fetched_series_per_query); `+
		tenant.RaiseHint+`"}`, w.Body.String())
}

func TestLengthLimit(t *testing.T) {
	_, h := newLimitedQuerier(t, tenant.Values{MaxQueryLength: time.Hour})
	for _, c := range []struct {
		path   string
		form   []string
		status int
	}{
		{"query", []string{"query=m"}, 200},
		{"query", []string{"query=rate(m[1h])"}, 200},
		{"query", []string{"query=rate(m[66m])"}, 422},
		{"query", []string{"query=m - m offset 7h"}, 200}, // The limit applies to each selector separately.
		{"query", []string{"query=max_over_time(m[2h:1m])"}, 422},
		{
			"query_range", []string{
				"query=m", "start=" + querytest.Ago(time.Hour), "end=" + querytest.Ago(0), "step=60",
			}, 200,
		},
		{
			"query_range", []string{
				"query=m", "start=" + querytest.Ago(61*time.Minute), "end=" + querytest.Ago(0), "step=60",
			}, 422,
		},
		{"series", []string{"match[]=m", "start=" + querytest.Ago(10*time.Hour)}, 200},
		{"labels", []string{"start=" + querytest.Ago(10*time.Hour)}, 200},
	} {
		if c.path == "query" {
			c.form = append(c.form, "time="+querytest.Ago(0))
		}
		w := querytest.Do(t, h, http.MethodGet, c.path, querytest.Form(c.form...))
		require.Equal(t, c.status, w.Code, "%v: %s", c, w.Body)
	}
	w := querytest.Do(t, h, http.MethodGet, "query", querytest.Form("query=rate(m[90m])", "time="+querytest.Ago(0)))
	require.JSONEq(t,
		`{"status":"error","errorType":"execution","error":"expanding series: tenant t1: a selector of the query `+
			`spans 1h30m (2026-03-01T10:30:00Z to 2026-03-01T12:00:00Z), which exceeds the limit of 1h `+
			`(max_query_length); `+tenant.RaiseHint+`"}`, w.Body.String())
	w = read(t, h, readRequest(t, nil, readQuery(defaultCut, now.UnixMilli(), matchAll)))
	require.Equal(t, http.StatusUnprocessableEntity, w.Code, w.Body)
	require.Contains(t, w.Body.String(), "limit of 1h (max_query_length)")
}
