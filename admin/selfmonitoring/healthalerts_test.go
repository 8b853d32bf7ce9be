package selfmonitoring

import (
	"testing"
	"time"

	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/health"
)

func TestHealthAlertsWaitAndResolve(t *testing.T) {
	var h HealthAlerts
	at := func(minute int64, state health.State) []*rules.Alert {
		return h.Update("ruler-0", []health.Result{{Name: "bucket", State: state}}, time.Unix(60*minute, 0))
	}
	require.Empty(t, at(1, health.Failing))
	require.Empty(t, at(2, health.OK))
	require.Empty(t, at(3, health.Warning))
	require.Empty(t, at(6, health.Warning))
	firing := at(7, health.Failing)
	require.Equal(t, "critical", firing[0].Labels.Get("severity"))

	resolved := at(8, health.OK)
	require.Equal(t, firing[0].Labels, resolved[0].Labels)
	require.Zero(t, firing[0].ResolvedAt)
	require.NotZero(t, resolved[0].ResolvedAt)
	require.Empty(t, at(9, health.OK))
}
