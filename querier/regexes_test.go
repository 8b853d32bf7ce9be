package querier

import (
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

func TestExpensiveRegexesAreRejected(t *testing.T) {
	q := newQuerier(t, &querytest.TSDBRecent{DB: querytest.OpenDB(t)}, querytest.BrokenStore{},
		&querytest.Manifests{Latest: &manifest.Manifest{Version: 1}})
	h := q.Handler("/prometheus")
	long := strings.Repeat("a{1000}", 60) + "." + strings.Repeat("b{1000}", 60)
	hosts := strings.Repeat("some-host.example.net:9100|", 10_000) + "x"
	start := "start=" + strconv.FormatInt(now.Unix(), 10)
	for text, wantErr := range map[string]string{
		"m{a=~`(a.){1000}`}":                            "",
		"m{a=~`" + hosts + "`}":                         "",
		"m{a=~`" + long + "`}":                          "instructions; at most 100000 are accepted",
		"m{a!~`" + long + "`}":                          "instructions; at most 100000 are accepted",
		"{a=~`" + strings.Repeat(hosts, 8) + "`,b=`x`}": "bytes; at most 2097152 are accepted",
		"m{a=~`" + long[:400] + "`,b=~`" + long + "`}":  "at most 100000 are accepted",
		"m{a=~`" + strings.Repeat(".", 300_000) + "`}":  "operators; at most 250000 are accepted",
		"m{a=~`(`}": "error parsing regexp",
		"{a=~`" + strings.Repeat("(a{900}|", 70) + "b`}": "error parsing regexp",
	} {
		for _, path := range []string{"query", "parse_query", "series"} {
			parameter := map[bool]string{true: "match[]=", false: "query="}[path == "series"]
			r := httptest.NewRequestWithContext(tenantContext(t, tenantID), http.MethodPost, "/prometheus/api/v1/"+path,
				strings.NewReader(querytest.Form(parameter+text, start).Encode()))
			r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
			w := httptest.NewRecorder()
			h.ServeHTTP(w, r)
			if wantErr == "" {
				require.Equal(t, http.StatusOK, w.Code, "%s %s", path, w.Body)
				continue
			}
			require.Equal(t, http.StatusBadRequest, w.Code, path)
			require.Contains(t, w.Body.String(), wantErr, path)
		}
	}
	replace := querytest.Form("query=label_replace(m, `a`, `$1`, `b`, `"+long+"`)", "time="+querytest.Ago(0))
	require.Equal(t, http.StatusBadRequest, querytest.Do(t, h, http.MethodGet, "query", replace).Code)

	matcher := &prompb.LabelMatcher{Type: prompb.LabelMatcher_RE, Name: labels.MetricName, Value: long}
	w := read(t, h, readRequest(t, nil, &prompb.Query{EndTimestampMs: 1, Matchers: []*prompb.LabelMatcher{matcher}}))
	require.Equal(t, http.StatusBadRequest, w.Code, w.Body)
	require.Contains(t, w.Body.String(), "at most 100000 are accepted")

	r := httptest.NewRequestWithContext(tenant.WithID(t.Context(), tenantID), http.MethodGet,
		"/federate?"+querytest.Form("match[]=m{a=~`"+long+"`}").Encode(), nil)
	rec := httptest.NewRecorder()
	q.Federate().ServeHTTP(rec, r)
	require.Equal(t, http.StatusBadRequest, rec.Code, rec.Body)
}
