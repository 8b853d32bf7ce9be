package querier

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/test/querytest"
)

// Without the limit, each of these expressions takes between seconds and hours, and no timeout
// interrupts it.
func TestDeepExpressionsAreRejectedQuickly(t *testing.T) {
	q := newQuerier(t, &querytest.TSDBRecent{DB: querytest.OpenDB(t)}, querytest.BrokenStore{},
		&querytest.Manifests{Latest: &manifest.Manifest{Version: 1}})
	h := q.Handler("/prometheus")
	const n = 400_000
	deep := []string{
		strings.Repeat("(", n) + "1" + strings.Repeat(")", n),
		strings.Repeat("-", n) + "x",
		"1" + strings.Repeat("+1", n),
		"x" + strings.Repeat("[5m:1m]", n),
		strings.Repeat("sum(", engine.MaxOperators+1) + "x" + strings.Repeat(")", engine.MaxOperators+1),
	}
	for _, path := range []string{"query", "query_range", "format_query", "parse_query", "query_exemplars"} {
		for _, query := range deep {
			r := httptest.NewRequestWithContext(tenantContext(t, tenantID), http.MethodPost, "/prometheus/api/v1/"+path,
				strings.NewReader(querytest.Form("query="+query, "start=0", "end=1", "step=1").Encode()))
			r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
			w := httptest.NewRecorder()
			begin := time.Now()
			h.ServeHTTP(w, r)
			require.Less(t, time.Since(begin), 20*time.Second)
			require.Equal(t, http.StatusBadRequest, w.Code, path)
			require.Contains(t, w.Body.String(), `"errorType":"bad_data"`)
			require.Contains(t, w.Body.String(), "operators, parentheses and square brackets; at most ")
		}
	}
}

// The limits must also apply to callers that do not use HTTP, such as rules.
func TestEngineAppliesLimitsWithoutHTTP(t *testing.T) {
	q := newQuerier(t, nil, querytest.BrokenStore{}, nil)
	for query, wantErr := range map[string]string{
		strings.Repeat("-",
			engine.MaxOperators+1) + "x": "operators, parentheses and square brackets; at most 2000 are accepted",
		`x{a=~"(b.){1000}", c=~"(b.){1000}", ` + strings.Repeat(`d=~"(b.){1000}",`,
			70) + `}`: "too large: repetitions",
	} {
		_, err := q.NewQuery(engine.Options{}).NewInstantQuery(t.Context(), nil, query, now)
		require.ErrorContains(t, err, wantErr)
		_, err = q.NewQuery(engine.Options{}).NewRangeQuery(t.Context(), nil, query, now, now, time.Minute)
		require.ErrorContains(t, err, wantErr)
	}
	query, err := q.NewQuery(engine.Options{}).NewInstantQuery(tenantContext(t, tenantID), nil,
		"max_over_time(vector(1)[40d:1ms])", now)
	require.NoError(t, err)
	defer query.Close()
	require.ErrorContains(t, query.Exec(tenantContext(t, tenantID)).Err, "is evaluated at 3456000002 steps")
}

func TestMalformedParametersAreReported(t *testing.T) {
	q := newQuerier(t, &querytest.TSDBRecent{DB: querytest.OpenDB(t)}, querytest.BrokenStore{},
		&querytest.Manifests{Latest: &manifest.Manifest{Version: 1}})
	h := q.Handler("/prometheus")
	post := func(contentType, path, body string) *httptest.ResponseRecorder {
		r := httptest.NewRequestWithContext(tenantContext(t, tenantID), http.MethodPost, "/prometheus/api/v1/"+path,
			strings.NewReader(body))
		r.Header.Set("Content-Type", contentType)
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		return w
	}
	const urlencoded = "application/x-www-form-urlencoded"
	for _, tc := range []struct{ contentType, path, body, want string }{
		{urlencoded, "query", "query=%zz", "no expression found"}, // same as Prometheus
		{urlencoded, "series", "match[]=%zz", "parse request parameters"},
		{urlencoded, "query", "query=" + strings.Repeat("a", maxFormBytes+1), "too large"},
		{
			"multipart/form-data; boundary=B", "query",
			"--B\r\nContent-Disposition: form-data; name=\"query\"\r\n\r\n" + strings.Repeat("(",
				maxFormBytes), "too large",
		},
		{urlencoded, "query_range", "query=1&start=0&end=0&step=0.0001", "step"},
	} {
		w := post(tc.contentType, tc.path, tc.body)
		require.Equal(t, http.StatusBadRequest, w.Code, "%.40s: %.300s", tc.body, w.Body)
		require.Contains(t, w.Body.String(), tc.want)
	}
	w := post("multipart/form-data; boundary=B", "query",
		"--B\r\nContent-Disposition: form-data; name=\"query\"\r\n\r\n1+1\r\n--B--\r\n")
	require.Equal(t, http.StatusOK, w.Code, w.Body)
}

// These queries must be rejected based on their expression, before or while series are selected.
func TestExpensiveExpressionsAreRejected(t *testing.T) {
	q, h := withMemory(t, 50, 64<<20)
	replace := func(pattern string) string { return "label_replace(vector(1), `a`, ``, `b`, `" + pattern + "`)" }
	for _, pattern := range []string{strings.Repeat("(.?)", 8000), ")(?:" + strings.Repeat("(a?)", 2000)} {
		w := querytest.Do(t, h, http.MethodGet, "query", querytest.Form("query="+replace(pattern)))
		require.Equal(t, http.StatusBadRequest, w.Code, w.Body)
		require.Contains(t, w.Body.String(), "capture groups")
	}

	large := strings.Repeat("(.?)", 16) + strings.Repeat("a", 270_000)
	for query, wantErr := range map[string]string{
		"max_over_time(m[1s:0.0001])":     "must be at least 1ms",
		"max_over_time(m[40d:1ms])":       "m[40d:1ms] is evaluated at 3456000002 steps",
		"sum_over_time(vector(1)[2y:1s])": "vector(1)[2y:1s] is evaluated at 63072002 steps",
		// Only the Prometheus engine evaluates absent_over_time, timestamp and a varying parameter.
		"sum_over_time(absent_over_time(vector(1)[1h:1s])[1d:1s])":       "querier.max_subquery_reads",
		"sum_over_time(predict_linear(vector(1)[1h:1s], time())[1d:1s])": "querier.max_subquery_reads",
		"sum_over_time(max_over_time(timestamp(m)[1d:1s])[1d:1s])":       "(m)[1d:1s]) reads 14973466102 subquery",
		"count_over_time(histogram_quantile(time(), vector(1))[3d:1s])":  "bytes of memory, which exceeds the limit",
		// The limit applies only to the part that the Prometheus engine evaluates.
		"sum_over_time(quantile_over_time(0.5, vector(1)[1h:1s])[10m:1s])":         "",
		"absent(sum_over_time(quantile_over_time(0.5, vector(1)[1h:1s])[10m:1s]))": "",
		replace(large):               "which exceeds the limit of 4194304; use (?:…) for groups",
		replace(")(?:" + large):      "use (?:…) for groups",
		doubleLabel(40, "vector(1)"): "bytes of memory, which exceeds the limit",
		doubleLabel(20, "m"):         "bytes of memory, which exceeds the limit",
		"topk by (a) (1e9, label_join(m, \"a\", \"\", \"n\"))": "",
	} {
		w := querytest.Do(t, h, http.MethodGet, "query",
			querytest.Form("query="+query, "time="+querytest.Ago(10*time.Hour+30*time.Minute)))
		if wantErr == "" {
			require.Equal(t, http.StatusOK, w.Code, w.Body)
			continue
		}
		require.Equal(t, http.StatusUnprocessableEntity, w.Code, w.Body)
		require.Contains(t, w.Body.String(), wantErr)
		require.Contains(t, w.Body.String(), `"errorType":"execution"`)
	}
	requireNoneRunning(t, q)
}

// doubleLabel returns an expression that adds a label to expr and doubles its length n times.
func doubleLabel(n int, expr string) string {
	expr = `label_replace(` + expr + `, "a", "some text", "", "")`
	return strings.Repeat("label_join(", n) + expr + strings.Repeat(`, "a", "", "a", "a")`, n)
}
