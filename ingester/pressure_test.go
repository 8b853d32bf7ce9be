package ingester

import (
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/memory"
	"github.com/duramendb/duramen/tenant"
)

func TestPressureDefersLargestTenantsFirst(t *testing.T) {
	f, n := newFixture(t), 0
	creates := func(id string) bool {
		n++
		f.clock.advance(shareMaxAge)
		var r ingesterapi.PushResult
		require.NoError(t, f.Push(t.Context(), id, &new(batch).floats(named(strconv.Itoa(n)), 1, 0).Batch, &r))
		return r.Floats == 1
	}
	for range 10 {
		require.True(t, creates("large") && creates(tenant.System) && creates(tenant.System))
	}

	f.pressure.Store(int64(memory.HighPressure))
	require.False(t, creates("large"), "a sole tenant has an equal share")
	require.True(t, creates("small"))
	require.True(t, creates("small"))
	require.False(t, creates("large"))

	f.pressure.Store(int64(memory.CriticalPressure))
	require.False(t, creates("small"))
	require.False(t, creates("new"))
	require.True(t, creates(tenant.System))
	require.Equal(t, 4.0, testutil.ToFloat64(f.metrics.deferred))
}

func TestPressureKeepsExistingSeries(t *testing.T) {
	f, t0 := newFixture(t), ms(testStart)
	f.push(new(batch).floats(named("old"), 1, t0))
	f.pressure.Store(int64(memory.CriticalPressure))
	f.restart()

	b := new(batch).floats(named("new"), 1, ms(testStart.Add(-2*time.Hour)), t0).floats(named("old"), 1, t0-1, t0+1)
	for range 2 {
		r := f.push(b)
		require.NoError(t, r.Check(&b.Batch))
		require.Equal(t, 2, r.Floats)
		require.Len(t, r.Rejected, 1)
		require.Equal(t, ingesterapi.ReasonDeferred, r.Rejected[0].Reason)
		require.Len(t, f.read(), 1)
	}
	f.limits.change(func(l *testLimits) { l.series = 1 })
	require.Equal(t, ingesterapi.ReasonSeriesLimit, f.push(b).Rejected[0].Reason)

	f.limits.change(func(l *testLimits) { l.series = 0 })
	f.pressure.Store(int64(memory.NoPressure))
	require.Equal(t, 4, f.push(b).Floats)
	require.Len(t, f.read()[named("old").String()], 3)
}

// Only a head compaction frees series, and a sender that repeats one request never fills the head.
func TestRetriesOfDeferredSamplesDoNotPreventCompaction(t *testing.T) {
	for name, progress := range map[string]int64{"blocked sender": 0, "advancing sender": 1} {
		t.Run(name, func(t *testing.T) {
			f, t0 := newFixture(t), ms(testStart)
			f.push(new(batch).floats(named("old"), 1, t0))
			f.pressure.Store(int64(memory.CriticalPressure))
			for n := range int64(2) {
				f.clock.advance(f.Ingester.cfg.IdleTimeout / 2)
				f.push(new(batch).floats(named("new"), 1, t0+5).floats(named("old"), 1, t0+n*progress))
			}

			var idle []bool
			for inst := range f.tenants.openInstances() {
				idle = append(idle, inst.appender.idle(f.now()))
			}
			require.Equal(t, []bool{progress == 0}, idle)
		})
	}
}
