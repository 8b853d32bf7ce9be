package querier

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/querytest"
)

// Concurrent requests with different ranges and limits share cached results. Each response must
// equal the uncached response.
func TestConcurrentRequestsShareCachedResults(t *testing.T) {
	db, start := querytest.OpenDB(t), now.Add(-5*time.Hour)
	for i := range 200 {
		app := db.AppenderV2(t.Context())
		for n := range 5 {
			lset := labels.FromStrings("__name__", "m", "i", fmt.Sprint(n))
			_, err := app.Append(0, lset, 0, start.Add(time.Duration(i)*time.Minute).UnixMilli(), float64(n*i)/7, nil,
				nil, storage.AOptions{})
			require.NoError(t, err)
		}
		require.NoError(t, app.Commit())
	}
	cfg := testConfig(t)
	cfg.ResultCacheBytes = 8 << 20
	q, err := newStack(cfg, &querytest.UnchangedRecent{TSDBRecent: querytest.TSDBRecent{DB: db}},
		nil, &querytest.Store{TB: t}, &querytest.Manifests{}, noLimits, clock, nopLog)
	require.NoError(t, err)
	h := q.Handler("")
	get := func(from, limit int, control string) string {
		begin := start.Add(time.Duration(from) * time.Minute)
		url := fmt.Sprintf("/api/v1/query_range?query=m&step=60&start=%d&end=%d&limit=%d",
			begin.Unix(), begin.Add(2*time.Hour).Unix(), limit)
		r, w := httptest.NewRequestWithContext(tenantContext(t, tenantID), http.MethodGet, url,
			nil), httptest.NewRecorder()
		r.Header.Set("Cache-Control", control)
		h.ServeHTTP(w, r)
		return w.Body.String()
	}
	var requests sync.WaitGroup
	for worker := range 4 {
		requests.Go(func() {
			for i := range 30 {
				from, limit := (i+5*worker)%40, (i+worker)%7
				if got, want := get(from, limit, ""), get(from, limit, "no-store"); got != want {
					t.Errorf("from %d, limit %d: %.500s instead of %.500s", from, limit, got, want)
				}
			}
		})
	}
	requests.Wait()
	require.NotZero(t, q.metrics(t, "range_steps_total")["cache"])
}
