package querier

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/budget/memory"
	"github.com/duramendb/duramen/test/querytest"
)

func TestMemoryPressureRejectsOnlyLargeQueries(t *testing.T) {
	cfg, pressure := testConfig(t), memory.HighPressure
	cfg.MemoryBytes, cfg.Pressure = 8<<20, func() memory.Pressure { return pressure }
	q := stackOver(t, cfg, querytest.OpenDB(t))
	get := func(expr string) (status int, retryAfter string) {
		w := querytest.Do(t, q.Handler("/prometheus"), http.MethodGet, "query", querytest.Form("query="+expr))
		return w.Code, w.Header().Get("Retry-After")
	}
	const large, largeRule = "max_over_time(vector(1)[12h:1s])", "max_over_time(vector(1)[3h:1s])"

	status, retryAfter := get(large)
	require.Equal(t, http.StatusServiceUnavailable, status)
	require.NotEmpty(t, retryAfter)
	_, _, err := q.QueryRule(t.Context(), tenantID, nil, largeRule, now)
	require.NoError(t, err, "rules are rejected last")

	pressure = memory.CriticalPressure
	_, _, err = q.QueryRule(t.Context(), tenantID, nil, largeRule, now)
	require.ErrorContains(t, err, "near its memory limit")
	status, _ = get("vector(1)")
	require.Equal(t, http.StatusOK, status)

	pressure = memory.NoPressure
	status, _ = get(large)
	require.Equal(t, http.StatusOK, status)
	require.InDelta(t, 2, q.metric(t, "memory_pressure_rejections_total"), 0)
	requireNoneRunning(t, q)
}
