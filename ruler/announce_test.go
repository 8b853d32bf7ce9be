package ruler

import (
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/timecmp"
)

// If a ruler is killed every minute, its announced progress must not fall further behind with each
// restart.
func TestRepeatedRestartsDoNotHoldBackProgress(t *testing.T) {
	dir, now := t.TempDir(), time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	for range 60 {
		var a announcedProgress
		require.NoError(t, a.load(dir, now, slog.New(slog.DiscardHandler)))
		now = now.Add(time.Minute) // The ruler has caught up.
		a.previous.Until = timecmp.Earlier(a.previous.Until, now.Add(holdTime))
		a.ownUpTo, a.upTo = now, a.applyHolds(now, now)
		require.NoError(t, a.save(dir))
	}
	var a announcedProgress
	require.NoError(t, a.load(dir, now, slog.New(slog.DiscardHandler)))
	require.Equal(t, now, a.ownUpTo)
	require.LessOrEqual(t, now.Sub(a.upTo), holdTime+2*time.Minute)
}
