package engine

import (
	"context"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/budget/memory"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/querytest"
)

func TestProcessMemoryNearLimit(t *testing.T) {
	require.False(t, nearLimit(memory.Usage{Held: 1001, Live: 899}, 1000), "the excess is garbage")
	require.True(t, nearLimit(memory.Usage{Held: 1100, Live: 500}, 1000), "allocation outpaces garbage collection")
	require.True(t, nearLimit(memory.Usage{Held: 1000, Live: 901}, 1000))
	m := memory.ReadUsage()
	require.Positive(t, m.Live)
	require.Greater(t, m.Held, m.Live)
}

func TestGuardAbortsLargestQuery(t *testing.T) {
	q := newEngine(t, nil, querytest.BrokenStore{}, nil)
	q.guard.minWeight = 1 << 20
	enter := func(text string, held int64) context.Context {
		e := &evaluation{cost: parseCost(t, text, 1000)}
		ctx, leave := q.guard.enter(tenantContext(t, tenantID), e)
		t.Cleanup(leave)
		e.held.Store(held)
		return ctx
	}
	small, wide := enter("sum(up)", 2000), enter("sum(up)", 200_000)
	values := enter(`count_values("v", up)`, 2000)
	require.True(t, q.guard.abortLargest(11, 10))
	require.ErrorContains(t, context.Cause(values), "the process uses 11 bytes of memory, its limit is 10")
	require.NoError(t, wide.Err())
	require.True(t, q.guard.abortLargest(11, 10))
	require.Error(t, wide.Err())
	require.False(t, q.guard.abortLargest(11, 10), "small queries must not be aborted")
	require.NoError(t, small.Err())
	require.InDelta(t, 2, testutil.ToFloat64(q.metrics.memoryAborts), 0)
}

func TestGuardAbortsOnlyQueryThatExplainsGrowth(t *testing.T) {
	q := newEngine(t, nil, querytest.BrokenStore{}, nil)
	q.guard.budget = 100 << 20
	enter := func(text string) context.Context {
		e := &evaluation{cost: parseCost(t, text, 5000)}
		ctx, leave := q.guard.enter(tenantContext(t, tenantID), e)
		t.Cleanup(leave)
		return ctx
	}
	abortsAt := func(mib int64) bool { return q.guard.abortRunaway(memory.Usage{Live: mib << 20}, 1<<40) }

	small, values := enter("sum(up)"), enter(`count_values("v", up)`)
	require.False(t, abortsAt(1000))
	require.False(t, abortsAt(1040))
	later := enter(`count_values("v", up)`)
	require.True(t, abortsAt(1500))
	require.False(t, abortsAt(1500))
	require.Error(t, values.Err())
	require.NoError(t, small.Err())
	require.NoError(t, later.Err())
}

// The guard must stop whether or not an evaluation is running.
func TestGuardStopsWhenContextIsDone(t *testing.T) {
	for _, busy := range []bool{false, true} {
		faketime.Test(t, func(t *testing.T) {
			q := newEngine(t, nil, querytest.BrokenStore{}, nil)
			if busy {
				_, leave := q.guard.enter(tenantContext(t, tenantID), &evaluation{cost: &cost{}})
				defer leave()
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			require.ErrorIs(t, q.guard.run(ctx), context.DeadlineExceeded)
		})
	}
}
