package engine

import (
	"context"
	"fmt"
	"testing"

	"github.com/prometheus/prometheus/promql"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/test/querytest"
)

func TestEachInterruptedReadOfQuerierIsRetried(t *testing.T) {
	q, rec := newEngineWithRecentSamples(t)
	sq, err := q.Queryable().Querier(0, now.UnixMilli())
	require.NoError(t, err)
	for range 3 {
		last := len(rec.Views)
		rec.Respond = func(
			ingesterapi.PinnedManifest, int64, int64,
		) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{Points: querytest.Points(0, 10, 1)}, ingesterapi.Coverage{}, nil
		}
		if len(rec.Opened) > 0 {
			rec.Opened[len(rec.Opened)-1].Err = tiered.ErrRetry
		}
		values, _, err := sq.LabelValues(tenantContext(t, tenantID), "i", nil)
		require.NoError(t, err)
		require.Len(t, values, 3)
		require.Len(t, rec.Views, last+1)
	}
	require.NoError(t, sq.Close())
	for _, o := range rec.Opened {
		require.Equal(t, 1, o.Closed)
	}
}

func TestNoRetryAfterCancellation(t *testing.T) {
	q, _ := newEngineWithRecentSamples(t)
	ctx, cancel := context.WithCancel(tenantContext(t, tenantID))
	calls := 0
	err := q.NewQuery(Options{}).Retry(ctx, 0, nil, func() error {
		calls++
		cancel()
		return fmt.Errorf("late: %w", tiered.ErrRetry)
	})
	require.ErrorIs(t, err, tiered.ErrRetry)
	require.Equal(t, 1, calls)
}

// A query that starts with a large slot is prepared again before it has any result. Exec must still
// return the error of that step.
func TestExecReturnsPrepareError(t *testing.T) {
	q, _ := newEngineWithRecentSamples(t)
	first, err := q.NewQuery(Options{}).NewInstantQuery(t.Context(), nil, "m", now)
	require.NoError(t, err)
	state := q.NewQuery(Options{})
	state.slot = &slot{engine: q, lane: &q.lane, tenantID: tenantID, large: true}
	r := &retryingQuery{Query: first, state: state, prepare: func(*promql.Engine, string) (promql.Query, error) {
		return nil, errkind.New(errkind.Unprocessable, "no such query")
	}}
	defer r.Close()
	result := r.Exec(tenantContext(t, tenantID))
	require.EqualError(t, result.Err, "no such query")
}

func TestNoRetryAfterResponseHasStarted(t *testing.T) {
	q, _ := newEngineWithRecentSamples(t)
	calls := 0
	err := q.NewQuery(Options{}).Retry(tenantContext(t, tenantID), 0, func() bool { return false }, func() error {
		calls++
		return reader.ErrGone
	})
	require.ErrorIs(t, err, reader.ErrGone)
	require.Equal(t, 1, calls)
}

// newEngineWithRecentSamples returns an engine whose ingester has two hours of samples.
func newEngineWithRecentSamples(t *testing.T) (*Engine, *querytest.Recent) {
	t.Helper()
	rec := &querytest.Recent{TB: t}
	rec.Respond = func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
		return &querytest.ListQuerier{Points: querytest.Points(now.UnixMilli()-2*hour, now.UnixMilli(), hour/60)},
			ingesterapi.Coverage{}, nil
	}
	m := &manifest.Manifest{Version: 1}
	return newEngine(t, rec, &querytest.Store{TB: t}, &querytest.Manifests{Latest: m, Fresh: m}), rec
}
