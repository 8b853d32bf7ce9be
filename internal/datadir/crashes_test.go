package datadir

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestMarkRunningCountsStartsWithoutShutdown(t *testing.T) {
	d, log := &Dir{path: t.TempDir()}, slog.New(slog.DiscardHandler)
	minute := func(n int) time.Time { return time.Date(2026, 1, 1, 0, n, 0, 0, time.UTC) }
	require.Empty(t, d.MarkRunning(minute(0), log))
	require.Equal(t, Crashes{minute(1)}, d.MarkRunning(minute(1), log))
	require.Equal(t, Crashes{minute(1), minute(61)}, d.MarkRunning(minute(61), log))
	require.Equal(t, Crashes{minute(61), minute(62)}, d.MarkRunning(minute(62), log))

	d.MarkShutdown(log)
	require.Empty(t, d.MarkRunning(minute(63), log))
}

// A crash lies in the future if the clock was set back.
func TestRecentOmitsDistantCrashesInBothDirections(t *testing.T) {
	now := time.Unix(1e9, 0)
	crashes := Crashes{now.Add(-crashWindow - 1), now, now.Add(crashWindow + 1)}
	require.Equal(t, Crashes{now}, crashes.Recent(now))
	require.Equal(t, now, crashes[1], "Recent must not modify its receiver")
}

func TestMarkRunningReplacesCorruptRecord(t *testing.T) {
	var logged strings.Builder
	d, log := &Dir{path: t.TempDir()}, slog.New(slog.NewTextHandler(&logged, nil))
	require.NoError(t, os.WriteFile(filepath.Join(d.path, crashesName), nil, 0o644))
	require.Len(t, d.MarkRunning(time.Now(), log), 1)
	require.Len(t, d.MarkRunning(time.Now(), log), 2)
	require.Equal(t, 1, strings.Count(logged.String(), "failed to update the record of crashes"))
}

func TestInaccessibleRecordOfCrashesIsOnlyLogged(t *testing.T) {
	var logged strings.Builder
	d, log := &Dir{path: t.TempDir()}, slog.New(slog.NewTextHandler(&logged, nil))
	d.MarkShutdown(log)
	require.Empty(t, logged.String(), "a missing record is no error")

	require.NoError(t, os.MkdirAll(filepath.Join(d.path, crashesName, "obstacle"), 0o755))
	require.Empty(t, d.MarkRunning(time.Now(), log))
	d.MarkShutdown(log)
	require.Regexp(t, "(?s)failed to update.*failed to remove", logged.String())
}
