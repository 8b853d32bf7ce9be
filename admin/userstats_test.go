package admin

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

type statsFunc func(tenantID string) (ingesterapi.UserStats, error)

func (f statsFunc) UserStats(_ context.Context, tenantID string) (ingesterapi.UserStats, error) {
	return f(tenantID)
}

// TestUserStats checks the Cortex-compatible JSON keys and the error response.
func TestUserStats(t *testing.T) {
	h := UserStatsHandler(statsFunc(func(id string) (ingesterapi.UserStats, error) {
		if id == "b" {
			return ingesterapi.UserStats{}, &errkind.Error{
				Kind: errkind.Unavailable, RetryAfter: 3 * time.Second, Err: context.DeadlineExceeded,
			}
		}
		return ingesterapi.UserStats{Series: 2, SamplesPerSecond: 0.5, ResultsPerSecond: 0.25}, nil
	}))
	get := func(id string) *httptest.ResponseRecorder {
		w := httptest.NewRecorder()
		h.ServeHTTP(w,
			httptest.NewRequestWithContext(tenant.WithID(t.Context(), id), http.MethodGet, "/api/v1/user_stats", nil))
		return w
	}
	a := get("a")
	require.Equal(t, http.StatusOK, a.Code)
	require.JSONEq(t, `{"ingestionRate":0.75,"numSeries":2,"APIIngestionRate":0.5,"RuleIngestionRate":0.25}`,
		a.Body.String())
	b := get("b")
	require.Equal(t, http.StatusServiceUnavailable, b.Code)
	require.Equal(t, "3", b.Header().Get("Retry-After"))
	require.JSONEq(t, `{"error":"context deadline exceeded"}`, b.Body.String())
}
