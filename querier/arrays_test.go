package querier

import (
	"encoding/json"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/querytest"
)

// If arrays cannot produce the result, the Prometheus engine must evaluate the query again and
// report its own errors. A metric counts these repetitions.
func TestArraysFallBackToPrometheusEngine(t *testing.T) {
	for _, c := range []struct {
		query, reason string
		status        int
		wantBody      string
	}{
		{"avg(m * 0 + 1e308) / 1e308", "overflow", http.StatusOK, `"1"]`},
		{"m + on() m", "duplicate series", http.StatusUnprocessableEntity, "duplicate series for the match group {}"},
		{`label_replace(m, "a", "", "", "(")`, "error", http.StatusUnprocessableEntity, "invalid regular expression"},
		{"avg(m * 0 + 1)", "", http.StatusOK, `"1"]`},
	} {
		q, h := withMemory(t, 2, 0)
		w := querytest.Do(t, h, http.MethodGet, "query",
			querytest.Form("query="+c.query, "time="+querytest.Ago(10*time.Hour)))
		require.Equal(t, c.status, w.Code, w.Body)
		require.Contains(t, w.Body.String(), c.wantBody)
		repeated := 0
		if c.reason != "" {
			repeated = 1
			require.InDelta(t, 1, q.metrics(t, "repeated_evaluations_total")[c.reason], 0, c.query)
		}
		require.Len(t, q.metrics(t, "repeated_evaluations_total"), repeated, c.query)
	}
}

// The statistics and a metric show which part of a query was evaluated over arrays, and why the rest
// was not.
func TestEvaluationIsReported(t *testing.T) {
	for _, c := range []struct{ query, share, reason, want string }{
		{"max(m) / min(m)", "all", "", `{"arrays":[{"expression":"max(m) / min(m)"}]}`},
		{
			"1 - quantile(0.5, m * 2)", "part", "aggregation quantile",
			`{"arrays":[{"expression":"m * 2"}],
			  "engine":[{"expression":"quantile(0.5, m * 2)","reason":"aggregation quantile"}]}`,
		},
		{"absent(m)", "none", "function absent", `{"engine":[{"expression":"absent(m)","reason":"function absent"}]}`},
		{
			"avg(m * 0 + 1e308)", "none", "overflow",
			`{"engine":[{"expression":"avg(m * 0 + 1e308)","reason":"overflow"}]}`,
		},
		{"1 + 1", "none", "constant", `{}`},
	} {
		q, h := withMemory(t, 2, 0)
		w := querytest.Do(t, h, http.MethodGet, "query",
			querytest.Form("query="+c.query, "stats=storage", "time="+querytest.Ago(10*time.Hour)))
		require.Equal(t, http.StatusOK, w.Code, w.Body)
		var response struct {
			Data struct {
				Stats struct{ Evaluation json.RawMessage }
			}
		}
		require.NoError(t, json.Unmarshal(w.Body.Bytes(), &response))
		require.JSONEq(t, c.want, string(response.Data.Stats.Evaluation), c.query)
		require.Equal(t, map[string]float64{c.share + c.reason: 1}, q.metrics(t, "evaluations_total"), c.query)
	}
}
