package engine

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/querytest"
)

// Each query needs minutes for its only series, and advances the iterator in its first step only.
func TestLongWindowsStop(t *testing.T) {
	start := now.Add(-time.Hour)
	var dense []querytest.Point
	for i := range int64(100_000) {
		dense = append(dense, querytest.Point{Time: start.UnixMilli() - 100_000 + i, Value: float64(i * 7919 % 10_007)})
	}
	withGap := append(slices.Clip(dense), querytest.Point{Time: now.UnixMilli()})

	for name, c := range map[string]struct {
		query, want string
		points      []querytest.Point
		timeout     time.Duration
	}{
		"after the last sample": {"quantile_over_time(0.5, m[2h])", "timed out", dense, time.Second},
		"in a gap":              {"quantile_over_time(0.5, m[2h])", "timed out", withGap, time.Second},
		"fixed window":          {"quantile_over_time(time() % 1, m[2h] @ end())", "@ modifier", dense, time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			e, recent := newEngineWithRecentSamples(t)
			e.cfg.EnableArrayEvaluation = false
			recent.Respond = func(ingesterapi.PinnedManifest, int64, int64) (
				*querytest.ListQuerier, ingesterapi.Coverage, error,
			) {
				return &querytest.ListQuerier{Points: c.points}, ingesterapi.Coverage{}, nil
			}
			ctx, cancel := context.WithTimeout(tenantContext(t, tenantID), c.timeout)
			defer cancel()
			state := e.NewQuery(Options{})
			query, err := state.NewRangeQuery(ctx, nil, c.query, start, now, 100*time.Millisecond)
			require.NoError(t, err)

			done := make(chan *promql.Result, 1)
			go func() { done <- query.Exec(ctx) }()
			select {
			case result := <-done:
				require.ErrorContains(t, result.Err, c.want)
				query.Close()
			case <-time.After(20 * time.Second):
				t.Fatal("the query is still running")
			}
		})
	}
}
