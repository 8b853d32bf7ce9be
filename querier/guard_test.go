package querier

import (
	"context"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/test/querytest"
)

func TestShortOfMemory(t *testing.T) {
	require.False(t, processMemory{used: 1001, live: 899}.nearLimit(1000), "the rest is garbage")
	require.True(t, processMemory{used: 1100, live: 500}.nearLimit(1000), "it grows faster than garbage is collected")
	require.True(t, processMemory{used: 1000, live: 901}.nearLimit(1000))
	m := readProcessMemory()
	require.Positive(t, m.live)
	require.Greater(t, m.used, m.live)
	require.Positive(t, processLimit())
}

func TestGuardEndsTheLargest(t *testing.T) {
	q := newQuerier(t, nil, querytest.BrokenStore{}, nil)
	q.guard.spared = 1 << 20
	enter := func(text string, held int64) context.Context {
		ctx, leave := q.guard.enter(as(t, tenantID), estimated(t, text, 1000), nil)
		t.Cleanup(leave)
		fromContext[evaluation](ctx).held.Store(held)
		return ctx
	}
	small, wide := enter("sum(up)", 2000), enter("sum(up)", 200_000)
	values := enter(`count_values("v", up)`, 2000)
	require.True(t, q.guard.endLargest(11, 10))
	require.ErrorContains(t, context.Cause(values), "the process has 11 bytes of memory in use, its memory limit is 10")
	require.NoError(t, wide.Err())
	require.True(t, q.guard.endLargest(11, 10))
	require.Error(t, wide.Err())
	require.False(t, q.guard.endLargest(11, 10), "each query may have so little")
	require.NoError(t, small.Err())
	require.InDelta(t, 2, testutil.ToFloat64(q.metrics.ended), 0)
}

// TestQueryEndedForMemory is 422, for it would end again, and is not carried out again.
func TestQueryEndedForMemory(t *testing.T) {
	var q *Querier
	selects := 0
	recent := &querytest.Recent{TB: t, Answer: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Held, error) {
		return &querytest.ListQuerier{Points: querytest.RecentPoints(3, 60), OnSelect: func() {
			selects++
			require.True(t, q.guard.endLargest(11, 10))
		}}, ingesterapi.Held{}, nil
	}}
	q = newQuerier(t, recent, querytest.BrokenStore{}, &querytest.Manifests{Latest: &manifest.Manifest{Version: 1}})
	w := querytest.Do(t, q.Handler("/prometheus"), http.MethodGet, "query", querytest.Form("query=sum(m)", "time="+querytest.Ago(time.Hour)))
	require.Equal(t, http.StatusUnprocessableEntity, w.Code, w.Body)
	require.Contains(t, w.Body.String(), "the query was ended because the process has 11 bytes of memory in use")
	require.Equal(t, 1, selects)
	require.Empty(t, q.guard.running)
}

// TestGuardRunsUntilItsContextEnds, whether queries are evaluated or not.
func TestGuardRunsUntilItsContextEnds(t *testing.T) {
	for _, busy := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			q := newQuerier(t, nil, querytest.BrokenStore{}, nil)
			if busy {
				_, leave := q.guard.enter(as(t, tenantID), &cost{}, nil)
				defer leave()
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			require.ErrorIs(t, q.guard.run(ctx), context.DeadlineExceeded)
		})
	}
}

// TestLongWindowsEndWithTheirContext: the engine itself looks at it between two series only.
func TestLongWindowsEndWithTheirContext(t *testing.T) {
	require.False(t, estimated(t, "quantile_over_time(0.9, up[1d])", 60).longWindow)
	require.True(t, estimated(t, "quantile_over_time(0.9, up[1y])", 1000).longWindow)
	ctx, cancel := context.WithCancel(t.Context())
	set := watchedSet{&querytest.ListSet{Series: (&querytest.ListQuerier{Points: querytest.RecentPoints(1, 3), Maxt: now.UnixMilli()}).Series()}, ctx, nil}
	require.True(t, set.Next())
	it := set.At().Iterator(nil)
	require.Equal(t, chunkenc.ValFloat, it.Next())
	cancel()
	require.Equal(t, chunkenc.ValNone, it.Next())
	require.ErrorIs(t, it.Err(), context.Canceled)
}
