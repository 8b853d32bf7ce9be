package fanout

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/testseed"
)

// This test is like TestQueriesAreExactOrFail, but for a dashboard query whose results are cached.
// While ingesters fail, leave, and lose disks and samples, each acknowledged sample must be in the
// next result.
func TestCachedResultsAreExact(t *testing.T) {
	for seed := range testseed.Each(t, 12) {
		faketime.Test(t, func(t *testing.T) {
			shapes := [][3]int{{3, 3, 1}, {3, 3, 2}, {3, 4, 1}, {1, 3, 1}, {5, 5, 1}}
			shape := shapes[seed%uint64(len(shapes))]
			w := newCluster(t, seed, shape[0], shape[1], shape[2])
			w.late = 300
			defer w.end()
			for step := range 100 {
				w.step()
				w.retryUnacked()
				w.checkDashboard(fmt.Sprintf("seed %d, step %d", seed, step))
			}
		})
	}
}

// retryUnacked resends some unacknowledged samples, like a remote-write client. Some ingesters may
// already have them.
func (w *cluster) retryUnacked() {
	w.mu.Lock()
	defer w.mu.Unlock()
	unacked := slices.SortedFunc(maps.Keys(w.unacked), func(a, b key) int {
		return cmp.Or(cmp.Compare(a.t, b.t), cmp.Compare(a.series, b.series))
	})
	for _, k := range unacked {
		if w.r.IntN(3) == 0 {
			w.write(k, w.unacked[k], func(*node) bool { return false })
		}
	}
}

// checkDashboard queries the last 16 hours like a refreshing dashboard, so that most steps are
// cached. It checks the sample count at each step.
func (w *cluster) checkDashboard(desc string) {
	w.t.Helper()
	const window, step = 10 * time.Minute, 5 * time.Minute
	end := time.Now().Truncate(step)
	ctx := tenant.WithID(context.Background(), tenantID)
	q, err := w.querier.NewQuery(engine.Options{}).NewRangeQuery(ctx, nil, "count_over_time(m[10m])",
		end.Add(-16*time.Hour), end, step)
	require.NoError(w.t, err)
	defer q.Close()
	result := q.Exec(ctx)
	if result.Err != nil || gapError(result.Warnings) != nil {
		return // TestQueriesAreExactOrFail covers errors
	}
	got := map[key]int{}
	for _, s := range result.Value.(promql.Matrix) {
		var i int
		_, err := fmt.Sscan(s.Metric.Get("i"), &i)
		require.NoError(w.t, err)
		for _, p := range s.Floats {
			got[key{i, p.T}] = int(p.F)
		}
	}
	for at := end.Add(-16 * time.Hour); !at.After(end); at = at.Add(step) {
		acked := w.acked.within(at.Add(-window).UnixMilli()+1, at.UnixMilli())
		unacked := w.unacked.within(at.Add(-window).UnixMilli()+1, at.UnixMilli())
		for i := range 6 {
			minCount, maxCount := 0, 0
			for k := range acked {
				if k.series == i {
					minCount, maxCount = minCount+1, maxCount+1
				}
			}
			for k := range unacked {
				if k.series == i {
					maxCount++
				}
			}
			if n := got[key{i, at.UnixMilli()}]; n < minCount || n > maxCount {
				require.Failf(w.t, "wrong sample count", "%s: series %d has %d samples, want %d to %d, before %s",
					desc, i, n, minCount, maxCount, at)
			}
		}
	}
}
