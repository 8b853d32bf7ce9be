package ingester

import (
	"strconv"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

func newMemoryFixture(t *testing.T) *fixture {
	f := newStoppedFixture(t)
	f.seriesBudget = memory.SeriesBudget{Reserved: 150 << 10, Max: 600 << 10}
	f.start()
	return f
}

// grow sends a tenant's series from 0 to n, and returns how many were stored.
func (f *fixture) grow(tenantID string, n int) (stored int) {
	f.t.Helper()
	f.clock.advance(shareMaxAge)
	b, r := new(batch), &ingesterapi.PushResult{}
	for i := range n {
		b.floats(labels.FromStrings("__name__", "m", "i", strconv.Itoa(i)), 1, ms(f.now()))
	}
	require.NoError(f.t, f.Push(f.t.Context(), tenantID, &b.Batch, r))
	for _, rejection := range r.Rejected {
		require.Equal(f.t, ingesterapi.ReasonSeriesLimit, rejection.Reason)
		require.Contains(f.t, rejection.Detail, "short of memory")
	}
	return r.Floats
}

func TestShortMemoryRejectsOnlyNewSeriesAboveTheShare(t *testing.T) {
	f := newMemoryFixture(t)
	require.Equal(t, 10, f.grow("small", 10))
	spike := f.grow("spike", 5000)
	require.InDelta(t, 500, spike, 50)
	require.Equal(t, 150, f.grow("small", 150), "the largest tenant has not taken the share of another")

	for _, pressure := range []memory.Pressure{memory.HighPressure, memory.CriticalPressure} {
		f.pressure.Store(int64(pressure))
		f.restart()
		require.Equal(t, spike, f.grow("spike", 5000), "existing series continue")
		require.Equal(t, 20, f.grow("new"+strconv.Itoa(int(pressure)), 20))
		require.Equal(t, 1000*int(pressure), f.grow(tenant.System, 1000*int(pressure)))
	}
	require.Equal(t, 150, f.grow("small", 200))
	require.Zero(t, testutil.ToFloat64(f.metrics.deferred))
}

func TestPressureOfOtherConsumersRejectsNoSeriesWithinBudget(t *testing.T) {
	f := newMemoryFixture(t)
	f.pressure.Store(int64(memory.CriticalPressure))
	require.Equal(t, 100, f.grow("a", 100))
}

func TestFairShare(t *testing.T) {
	require.EqualValues(t, 100, fairShare(nil, 100))
	require.EqualValues(t, 97, fairShare([]int64{5, 1, 2}, 100))
	require.EqualValues(t, 45, fairShare([]int64{500, 10, 60}, 100))
	require.EqualValues(t, 1, fairShare([]int64{5, 5}, 1))
}

// Only a head compaction frees memory, and rejected samples never fill the head.
func TestRejectedWritesDoNotKeepTenantBusy(t *testing.T) {
	for name, accepted := range map[string]bool{"only new series": false, "also an existing series": true} {
		t.Run(name, func(t *testing.T) {
			f := newMemoryFixture(t)
			f.grow("a", 5000)
			for range 2 {
				f.clock.advance(f.Ingester.cfg.IdleTimeout / 2)
				require.Len(t, f.push(new(batch).floats(named("new"), 1, ms(f.now()))).Rejected, 1)
				if accepted {
					f.grow("a", 1)
				}
			}
			require.Equal(t, !accepted, f.openInstance().appender.idle(f.now()))
		})
	}
}
