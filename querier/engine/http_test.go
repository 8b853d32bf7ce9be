package engine_test

import (
	"log/slog"
	"net/http"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/test/querytest"
)

// newQuerier returns a querier whose ingester has 60 samples per series and calls onSelect for each Select.
func newQuerier(t *testing.T, series int, onSelect func()) *querier.Querier {
	t.Helper()
	recent := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{Points: querytest.RecentPoints(series, 60), OnSelect: onSelect},
				ingesterapi.Coverage{}, nil
		},
	}
	cfg := querier.Config{
		EnableArrayEvaluation: true,
		Timeout:               time.Minute,
		MaxSamples:            50_000_000,
		LookbackDelta:         5 * time.Minute,
		MaxConcurrent:         4,
	}
	q, err := querier.New(cfg, querier.Options{}, recent, nil, querytest.BrokenStore{}, querytest.FixedManifest{
		Manifest: &manifest.Manifest{Version: 1},
	}, tenant.StaticLimits(tenant.Values{}), querytest.Now, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	return q
}

// An aborted query returns HTTP 422 and is not retried, because it would be aborted again.
func TestAbortedQueryIsNotRetried(t *testing.T) {
	var q *querier.Querier
	selects := 0
	q = newQuerier(t, 3, func() {
		selects++
		require.True(t, q.AbortLargest(11, 10))
	})
	w := querytest.Do(t, q.Handler("/prometheus"), http.MethodGet, "query",
		querytest.Form("query=sum(m)", "time="+querytest.Ago(time.Hour)))
	require.Equal(t, http.StatusUnprocessableEntity, w.Code, w.Body)
	require.Contains(t, w.Body.String(), "query aborted: the process uses 11 bytes of memory")
	require.Equal(t, 1, selects)
	require.Zero(t, q.RunningEvaluations())
}

// The leaf times out because the test occupies all cores.
func TestLeafTimeoutMatchesEngineTimeout(t *testing.T) {
	q := newQuerier(t, 2, nil)
	h := q.Handler("/prometheus")
	for range runtime.GOMAXPROCS(0) {
		release, err := q.Cores().Acquire(t.Context(), admission.Request{Tenant: "other"})
		require.NoError(t, err)
		defer release()
	}
	w := querytest.Do(t, h, http.MethodGet, "query",
		querytest.Form("query=sum(m)", "time="+querytest.Ago(10*time.Hour), "timeout=0.1"))
	require.Equal(t, http.StatusServiceUnavailable, w.Code, w.Body)
	require.Contains(t, w.Body.String(), `"errorType":"timeout"`)
	require.Contains(t, w.Body.String(), "query timed out in expression evaluation")
}
