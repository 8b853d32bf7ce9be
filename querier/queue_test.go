package querier

import (
	"context"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/querytest"
)

// Every route must set Retry-After with status 503, unless the query's own timeout has expired.
func TestUnavailableSetsRetryAfter(t *testing.T) {
	unavailable := func(
		ingesterapi.PinnedManifest, int64, int64,
	) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
		return nil, ingesterapi.Coverage{}, errkind.New(errkind.Unavailable, "no quorum of ingesters")
	}
	q := newQuerier(t, &querytest.Recent{TB: t, Respond: unavailable}, querytest.BrokenStore{}, &querytest.Manifests{})
	h := q.Handler("/prometheus")
	for _, w := range []*httptest.ResponseRecorder{
		querytest.Do(t, h, http.MethodGet, "query", querytest.Form("query=up", "time="+querytest.Ago(0))),
		querytest.Do(t, h, http.MethodGet, "query", querytest.Form("query=up", "time="+querytest.Ago(0), "timeout=1h")),
		querytest.Do(t, h, http.MethodGet, "series", querytest.Form("match[]=up", "start="+querytest.Ago(time.Hour))),
		getFederate(t.Context(), q.Federate(), nil, "up"),
		read(t, h, readRequest(t, nil, readQuery(defaultCut, now.UnixMilli(), matchAll))),
	} {
		require.Equal(t, http.StatusServiceUnavailable, w.Code, w.Body)
		require.Equal(t, "2", w.Header().Get("Retry-After"))
	}
	for _, timeout := range []string{"0", "-1", "NaN", "0s"} {
		w := querytest.Do(t, h, http.MethodGet, "query",
			querytest.Form("query=up", "time="+querytest.Ago(0), "timeout="+timeout))
		require.Equal(t, http.StatusServiceUnavailable, w.Code, w.Body)
		require.Empty(t, w.Header().Get("Retry-After"), timeout)
	}
}

// All queries arrive before the first query finishes.
func TestDefaultQueueHoldsSimultaneousDashboards(t *testing.T) {
	const viewers, panels = 12, 57
	faketime.Test(t, func(t *testing.T) {
		recent := &querytest.Recent{TB: t, Respond: func(
			ingesterapi.PinnedManifest, int64, int64,
		) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{}, ingesterapi.Coverage{}, nil
		}}
		cfg := testConfig(t)
		cfg.MaxConcurrent = 1
		q, err := newStack(cfg, recent, &tsdbExtras{t: t}, querytest.BrokenStore{}, &querytest.Manifests{},
			tenant.StaticLimits(tenant.DefaultValues()), clock, nopLog)
		require.NoError(t, err)
		release, err := q.takeSlot(t.Context(), tenantID)
		require.NoError(t, err)

		h, codes := q.Handler("/prometheus"), make(chan int)
		for range viewers * panels {
			go func() {
				form := querytest.Form("query=up", "time="+querytest.Ago(0))
				codes <- querytest.Do(t, h, http.MethodGet, "query", form).Code
			}()
		}
		synctest.Wait()
		release()

		got := map[int]int{}
		for range viewers * panels {
			got[<-codes]++
		}
		require.Equal(t, map[int]int{http.StatusOK: viewers * panels}, got)
	})
}

func TestTenantQueueIsLimited(t *testing.T) {
	recent := &querytest.Recent{TB: t}
	cfg := testConfig(t)
	cfg.MaxConcurrent, cfg.RemoteReadConcurrentLimit = 1, 1
	q, err := newStack(cfg, recent, &tsdbExtras{t: t}, querytest.BrokenStore{}, &querytest.Manifests{},
		tenant.StaticLimits(tenant.Values{MaxQueuedQueries: 2}), clock, nopLog)
	require.NoError(t, err)
	h := q.Handler("/prometheus")
	recent.Respond = func(
		ingesterapi.PinnedManifest, int64, int64,
	) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
		return &querytest.ListQuerier{}, ingesterapi.Coverage{}, nil
	}
	for i, acquire := range []func(context.Context, string) (func(), error){q.takeSlot, q.takeRemoteReadSlot} {
		release, err := acquire(t.Context(), tenantID)
		require.NoError(t, err)
		defer release()
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel()
		for range 2 {
			wg.Go(func() {
				if _, err := acquire(ctx, tenantID); err == nil {
					t.Error("acquired a slot although all slots are taken")
				}
			})
		}
		require.Eventually(t, func() bool {
			return q.metric(t, "queued_queries") == float64(2*(i+1))
		}, time.Minute, time.Millisecond)
	}
	for _, r := range []request{
		{"query", querytest.Form("query=up", "time="+querytest.Ago(0))},
		{
			"query_range", querytest.Form("query=up", "start="+querytest.Ago(time.Hour),
				"end="+querytest.Ago(0), "step=60"),
		},
		{"series", querytest.Form("match[]=up", "start="+querytest.Ago(time.Hour))},
		{"labels", querytest.Form("start=" + querytest.Ago(time.Hour))},
		{"label/job/values", querytest.Form("start=" + querytest.Ago(time.Hour))},
	} {
		w := querytest.Do(t, h, http.MethodGet, r.path, r.form)
		require.Equal(t, http.StatusTooManyRequests, w.Code, r.path)
		require.Equal(t, "5", w.Header().Get("Retry-After"))
		require.JSONEq(t, `{"status":"error","errorType":"execution","error":"queue is full: `+
			`tenant t1 has 2 queries in the queue, and the limit is 2 (max_queued_queries); `+tenant.RaiseHint+`"}`,
			w.Body.String())
	}
	w := getFederate(t.Context(), q.Federate(), nil, "up")
	require.Equal(t, http.StatusTooManyRequests, w.Code)
	require.Equal(t, "5", w.Header().Get("Retry-After"))
	w = read(t, h, readRequest(t, nil, readQuery(defaultCut, now.UnixMilli(), matchAll)))
	require.Equal(t, http.StatusTooManyRequests, w.Code)
	require.Equal(t, "5", w.Header().Get("Retry-After"))
	require.Contains(t, w.Body.String(),
		"tenant t1 has 2 remote reads in the queue, and the limit is 2 (max_queued_queries)")
	require.Equal(t, http.StatusOK, querytest.Do(t, h, http.MethodGet, "status/buildinfo", nil).Code,
		"status/buildinfo needs no slot")
}
