package engine

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/tenant/budget/cores"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

func TestQueriesTakeTurnsOnlyWhileWritesArrive(t *testing.T) {
	db := openPods(t)
	for _, arrays := range []bool{false, true} {
		scheduler, turns := cores.New(1), make(chan struct{}, 1)
		scheduler.Semaphore = admission.New(admission.Config{Capacity: 1, MaxWaiting: func(string) int {
			select {
			case turns <- struct{}{}:
			default:
			}
			return 0
		}})
		e := newRangeEngine(db, 0, tenant.Values{}, func(c *testSetup) {
			c.EnableArrayEvaluation, c.Cores = arrays, scheduler
		})
		run := func(ctx context.Context) (tookTurn bool) {
			state := e.NewQuery(Options{})
			require.NoError(t, state.Admit(ctx, tenantID))
			defer state.Release()
			query, err := state.NewRangeQuery(ctx, nil, `sum(`+rangeJoin+`)`, now.Add(-time.Hour), now, time.Minute)
			require.NoError(t, err)
			defer query.Close()
			require.NoError(t, query.Exec(ctx).Err)
			return len(turns) > 0
		}

		ctx, _ := readcost.New(tenantContext(t, tenantID))
		require.Equal(t, arrays, run(ctx))
		scheduler.BeginWrite()
		require.True(t, run(ctx))
		scheduler.EndWrite()
		_, free := scheduler.TryAcquire(admission.Request{})
		require.True(t, free)
	}
}
