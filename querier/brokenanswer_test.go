package querier

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/test/querytest"
)

// breaking is a node whose answers about recent samples break off so many times.
func breaking(t *testing.T, times int) (*Querier, *querytest.Recent) {
	t.Helper()
	rec := &querytest.Recent{TB: t}
	rec.Answer = func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Held, error) {
		q := &querytest.ListQuerier{Points: querytest.Points(now.UnixMilli()-2*hour, now.UnixMilli(), hour/60)}
		if len(rec.Views) <= times {
			q.Err = errkind.New(errkind.Unavailable, "ingester-1 does not answer any more: %w", ErrRetry)
		}
		return q, ingesterapi.Held{}, nil
	}
	m := &manifest.Manifest{Version: 1}
	return newQuerier(t, rec, &querytest.Store{TB: t}, &querytest.Manifests{Latest: m, Fresh: m}), rec
}

func TestAnswerThatBreaksOffIsAskedForAgain(t *testing.T) {
	whole, _ := breaking(t, 0)
	want := whole.Handler("/prometheus")
	times := 0
	q, rec := breaking(t, 0)
	answer := rec.Answer
	rec.Answer = func(v ingesterapi.PinnedManifest, mint, maxt int64) (*querytest.ListQuerier, ingesterapi.Held, error) {
		list, held, err := answer(v, mint, maxt)
		if len(rec.Views) <= times {
			list.Err = errkind.New(errkind.Unavailable, "ingester-1 does not answer any more: %w", ErrRetry)
		}
		return list, held, err
	}
	h := q.Handler("/prometheus") // one for all: Prometheus writes its OpenAPI documents for each
	for name, request := range sweptRequests(t, false) {
		again := func(n int) *httptest.ResponseRecorder {
			times, rec.Views, rec.Opened = n, nil, nil
			return request(h)
		}
		again(0)
		plans := len(rec.Views)
		for _, n := range []int{1, maxAttempts - 1} {
			w := again(n)
			require.Equal(t, http.StatusOK, w.Code, "%s: %s", name, w.Body)
			require.Equal(t, request(want).Body.Bytes(), w.Body.Bytes(), name)
			require.LessOrEqual(t, len(rec.Views), plans*(n+1), name)
			for _, o := range rec.Opened {
				require.Equal(t, 1, o.Closed, name)
			}
		}
		w := again(1000)
		require.Equal(t, http.StatusServiceUnavailable, w.Code, "%s: %s", name, w.Body)
		require.Contains(t, w.Body.String(), "ingester-1 does not answer any more", name)
	}
}

func TestBrokenAnswersOfOneQuerierAreEachAskedForAgain(t *testing.T) {
	q, rec := breaking(t, 0)
	sq, err := q.Queryable().Querier(0, now.UnixMilli())
	require.NoError(t, err)
	for range 3 {
		last := len(rec.Views)
		rec.Answer = func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Held, error) {
			return &querytest.ListQuerier{Points: querytest.Points(0, 10, 1)}, ingesterapi.Held{}, nil
		}
		if len(rec.Opened) > 0 {
			rec.Opened[len(rec.Opened)-1].Err = ErrRetry
		}
		values, _, err := sq.LabelValues(as(t, tenantID), "i", nil)
		require.NoError(t, err)
		require.Len(t, values, 3)
		require.Len(t, rec.Views, last+1)
	}
	require.NoError(t, sq.Close())
	for _, o := range rec.Opened {
		require.Equal(t, 1, o.Closed)
	}
}

func TestNothingIsBegunAnewWhenTheTimeIsUp(t *testing.T) {
	q, _ := breaking(t, 0)
	ctx, cancel := context.WithCancel(as(t, tenantID))
	calls := 0
	err := q.retry(ctx, 0, nothingSent, func(context.Context) error {
		calls++
		cancel()
		return fmt.Errorf("late: %w", ErrRetry)
	})
	require.ErrorIs(t, err, ErrRetry)
	require.Equal(t, 1, calls)
}

// TestQueryThatCannotBeMadeHasAResult: a query that is enlarged at once never had a result of its own.
func TestQueryThatCannotBeMadeHasAResult(t *testing.T) {
	q, _ := breaking(t, 0)
	first, err := q.Engine().NewInstantQuery(t.Context(), noSeries{}, nil, "m", now)
	require.NoError(t, err)
	ctx := withValue(as(t, tenantID), &permit{lane: &q.lane, tenantID: tenantID, large: true})
	r := &query{Query: first, q: q, prepare: func(*promql.Engine) (promql.Query, error) {
		return nil, errkind.New(errkind.Unprocessable, "no such query")
	}}
	defer r.Close()
	result := r.Exec(ctx)
	require.EqualError(t, result.Err, "no such query")
}

type noSeries struct{}

func (noSeries) Querier(int64, int64) (storage.Querier, error) { return storage.NoopQuerier(), nil }
