package memory

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNearKillUsesTheLimitOfTheKernel(t *testing.T) {
	require.True(t, Limit{Bytes: 1 << 50, Available: 1 << 10}.NearKill())
	require.False(t, Limit{Bytes: 1 << 10, Available: 1 << 50}.NearKill())
}

func TestPressureFollowsTheSmallerLimit(t *testing.T) {
	for live, want := range map[int64]Pressure{719: NoPressure, 720: HighPressure, 800: CriticalPressure} {
		require.Equal(t, want, Limit{Bytes: 1000, Available: 5000}.pressureAt(live))
		require.Equal(t, want, Limit{Bytes: 5000, Available: 1000}.pressureAt(live))
		require.Equal(t, NoPressure, Limit{Bytes: 1000, Available: 5000, Source: sourceAssumed}.pressureAt(live))
	}
}

func TestGaugeCountsAllocationsUntilTheNextCollection(t *testing.T) {
	g := NewGauge(Limit{Bytes: 1000, Available: 1000})
	g.Add(300)
	require.Equal(t, HighPressure, g.pressureOf(Usage{Live: 450, Held: 900}))
	require.Equal(t, NoPressure, g.pressureOf(Usage{Live: 600, Held: 900, Collections: 1}))
}
