package fanout

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/querier"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/testseed"
)

// TestLeavesOverReplicas checks that the fast path of package leaf, which evaluates the lower part
// of an expression over arrays, matches Prometheus' engine. The data comes from replicas with
// missing samples and from the bucket.
func TestLeavesOverReplicas(t *testing.T) {
	compared := 0
	for seed := range testseed.Each(t, 8) {
		faketime.Test(t, func(t *testing.T) {
			w := newCluster(t, seed, 3, 3, 1+int(seed%2))
			defer w.end()
			alone := w.newQuerier(querier.Config{}, 0)
			together := w.newQuerier(querier.Config{EnableArrayEvaluation: true}, 0)
			for step := range 40 {
				w.step()
				for range 20 {
					w.retryUnacked()
				}
				// An unacknowledged sample may be in one result but not in the next.
				if step%4 != 3 || len(w.unacked) > 0 {
					continue
				}
				end := time.Now()
				for _, text := range []string{
					"sum(rate(m[20m]))", "max_over_time(m[1h]) - min_over_time(m[1h])", "avg by (i) (m) > 0",
					"sum(m offset 9h)",
					"quantile_over_time(0.9, m[2h])", "sum(increase(m[1h])) / count(m)",
				} {
					want, err := w.evaluate(alone, text, end)
					got, leafErr := w.evaluate(together, text, end)
					if err != nil || leafErr != nil {
						continue // an ingester has a fault; TestQueriesAreExactOrFail covers errors
					}
					compared++
					require.Equal(t, want, got, "seed %d, step %d: %s", seed, step, text)
				}
			}
		})
	}
	if testing.Short() {
		return // One seed does not reach every case.
	}
	require.Greater(t, compared, 20)
}

// evaluate runs a range query over the 16 hours before end, which spans the ingesters and the
// bucket.
func (w *cluster) evaluate(q *querier.Querier, text string, end time.Time) (string, error) {
	ctx := tenant.WithID(context.Background(), tenantID)
	query, err := q.NewQuery(engine.Options{}).NewRangeQuery(ctx, nil, text, end.Add(-16*time.Hour), end, 7*time.Minute)
	require.NoError(w.t, err)
	defer query.Close()
	result := query.Exec(ctx)
	return result.String(), errors.Join(result.Err, gapError(result.Warnings))
}
