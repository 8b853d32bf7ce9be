package querier

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/querytest"
)

// These routes read no samples, but they can use much CPU time.
func TestExpensiveRoutesWaitForSlot(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		manifests := querytest.FixedManifest{Manifest: &manifest.Manifest{Tenant: tenantID, Version: 1}}
		q := newQuerier(t, querytest.EmptyRecent{TB: t}, querytest.BrokenStore{}, manifests)
		for range testConfig(t).MaxConcurrent {
			release, err := q.takeSlot(t.Context(), tenantID)
			require.NoError(t, err)
			defer release()
		}

		h := q.Handler("/prometheus")
		for _, path := range []string{"format_query", "parse_query", "query_exemplars", "status/tsdb", "metadata"} {
			w := querytest.Do(t, h, http.MethodGet, path, querytest.Form("query=up"))
			require.Contains(t, w.Body.String(), "timed out in the queue", path)
		}
	})
}

// observedWriter calls onWrite before each write of the response.
type observedWriter struct {
	http.ResponseWriter

	onWrite func()
}

func (w observedWriter) Write(p []byte) (int, error) {
	w.onWrite()
	return w.ResponseWriter.Write(p)
}

func TestFederationHoldsSlotUntilResponseIsSent(t *testing.T) {
	h, _, q := newFederationHandler(t, func(*testSetup) {})
	running := 0.0
	w := observedWriter{httptest.NewRecorder(), func() { running = q.metric(t, "running_queries") }}
	r := httptest.NewRequestWithContext(tenantContext(t, tenantID), http.MethodGet, "/federate?match[]=up", nil)
	h.ServeHTTP(w, r)
	require.InDelta(t, 1, running, 0)
	requireNoneRunning(t, q)
}
