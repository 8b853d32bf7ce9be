package ingester

import (
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

func TestProbe(t *testing.T) {
	f, at, series := newFixture(t), ms(testStart), labels.FromStrings("__name__", "m", "job", "j")
	f.push(new(batch).floats(series, 1, at-10, at))
	probes := []ingesterapi.Probe{
		{Labels: series, MinTime: at, MaxTime: at},
		{Labels: series, MinTime: at - 9, MaxTime: at - 1},
		{Labels: named("m"), MaxTime: at},
		{Labels: named("m"), MaxTime: at, Partial: true},
	}
	for id, want := range map[string][]bool{"a": {true, false, false, true}, "unknown": make([]bool, 4)} {
		found, err := f.Probe(t.Context(), id, probes)
		require.NoError(t, err)
		require.Equal(t, want, found)
	}
}

func TestProbeFindsRejectedSeries(t *testing.T) {
	f, at := newFixture(t), ms(testStart)
	f.limits.change(func(l *tenant.Limits) { l.MaxGlobalSeriesPerUser = 1 })
	f.push(new(batch).floats(named("stored"), 1, at).floats(named("rejected"), 1, at))
	found, err := f.Probe(t.Context(), "a",
		[]ingesterapi.Probe{{Labels: named("rejected"), MaxTime: at}, {Labels: named("never_sent"), MaxTime: at}})
	require.NoError(t, err)
	require.Equal(t, []bool{true, false}, found)

	tenant, err := f.tenants.forRead("a")
	require.NoError(t, err)
	require.True(t, tenant.rejected.mayHave(named("rejected"), f.now().Add(rejectedPeriod)))
	require.False(t, tenant.rejected.mayHave(named("rejected"), f.now().Add(2*rejectedPeriod)))
}
