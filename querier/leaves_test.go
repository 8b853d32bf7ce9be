package querier

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/querytest"
)

// If a leaf cannot produce the result, the Prometheus engine must evaluate the query again and
// report its own errors. A metric counts these repetitions.
func TestLeavesFallBackToPrometheusEngine(t *testing.T) {
	for _, c := range []struct {
		query, reason string
		status        int
		wantBody      string
	}{
		{"avg(m * 0 + 1e308) / 1e308", "overflow", http.StatusOK, `"1"]`},
		{"m + on() m", "error", http.StatusUnprocessableEntity, "found duplicate series for the match group {}"},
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
