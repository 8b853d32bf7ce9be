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
		require.Equal(t, 2, strings.Count(out.String(), definition.message))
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
