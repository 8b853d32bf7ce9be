package health

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestEventsHideTenantsAndExpire(t *testing.T) {
	for event, definition := range events {
		var e Events
		var out strings.Builder
		log, now := slog.New(slog.NewTextHandler(&out, nil)), time.Unix(1_900_000_000, 0)
		for _, id := range []string{"secret-a", "secret-b", "secret-a"} {
			e.Raise(log, now, Incident{Event: Event(event), Tenant: id}, 1, "example of "+id)
		}
		lines := 2
		if definition.anyTenant {
			lines = 1
		}
		require.Equal(t, lines, strings.Count(out.String(), definition.message))
		require.Contains(t, out.String(), "tenant=secret-a")
		require.Contains(t, out.String(), "example of secret-a")
		require.NoError(t, e.Check("writes", now))

		if definition.condition != "" {
			require.NotPanics(t, func() { NewCheck(definition.condition, nil) })
			err := e.Check(definition.condition, now.Add(definition.lasts-1))
			require.Equal(t, Warning, StateOf(err))
			require.ErrorContains(t, err, "affected tenants: 2")
			require.NotContains(t, err.Error(), "secret")
		}
		require.Empty(t, e.Current(now.Add(definition.lasts)))
	}
}

func TestRaiseForgetsEndedIncidents(t *testing.T) {
	var e Events
	log, now := slog.New(slog.DiscardHandler), time.Unix(1_900_000_000, 0)
	e.Raise(log, now, Incident{Event: SamplesDeferred, Tenant: "a"}, 1, "")
	e.Raise(log, now.Add(time.Hour), Incident{Event: SamplesDeferred, Tenant: "b"}, 1, "")
	require.Len(t, e.current, 1)
}
