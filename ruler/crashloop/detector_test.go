package crashloop

import (
	"log/slog"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/test/faketime"
)

func open(t *testing.T, dir string, process Process) *Detector {
	t.Helper()
	d := New(dir, process, slog.New(slog.DiscardHandler))
	d.Open()
	t.Cleanup(d.Close)
	return d
}

func TestCrashOfRealProcessCountsButKillDoesNot(t *testing.T) {
	work := Work{Tenant: strings.Repeat("t", 150), Group: math.MaxUint64, Rule: Loading, Isolated: true}
	if dir := os.Getenv("CRASH_DIR"); dir != "" {
		setOutput := func(f *os.File) error { return debug.SetCrashOutput(f, debug.CrashOptions{}) }
		d := open(t, dir, Process{SetCrashOutput: setOutput})
		go d.Track(work, func() bool {
			switch os.Getenv("CRASH_BY") {
			case "kill":
				_ = syscall.Kill(os.Getpid(), syscall.SIGKILL) // A failure makes the test time out.
				select {}
			case "fatal error":
				debug.SetMaxStack(1 << 16)
				var recurse func(int) bool
				recurse = func(n int) bool { return n == 0 || recurse(n-1) }
				return recurse(math.MaxInt)
			}
			panic("injected")
		})
		select {}
	}

	for by, want := range map[string]error{"panic": ErrGroupSkipped, "fatal error": ErrGroupSkipped, "kill": nil} {
		dir := t.TempDir()
		for range skipAfter {
			require.NoError(t, open(t, dir, Process{}).Skipped(work.Tenant, work.Group), by)
			child := exec.CommandContext(t.Context(), os.Args[0], "-test.run="+t.Name())
			child.Env = append(os.Environ(), "CRASH_DIR="+dir, "CRASH_BY="+by)
			require.Error(t, child.Run())
		}
		d := open(t, dir, Process{})
		require.Equal(t, want, d.Skipped(work.Tenant, work.Group), by)
		require.NoError(t, d.Skipped("other", work.Group))
	}
}

func TestOnlyTheCrashedEvaluationOrALaterOneClearsASuspect(t *testing.T) {
	var h history
	h.recordCrash([]Work{{Rule: 1, EvalTime: 10}})
	require.False(t, h.recordCompletion(Work{Rule: 1, EvalTime: 9}))
	require.False(t, h.recordCompletion(Work{Rule: 0, EvalTime: 10}))
	require.False(t, h.recordCompletion(Work{Group: 1, Rule: 1, EvalTime: 10}))
	require.True(t, h.recordCompletion(Work{Rule: 1, EvalTime: 10}))
	require.Zero(t, h.Crashes)
}

func TestManyCrashingGroupsSkipTheTenant(t *testing.T) {
	var h history
	for group := range uint64(isolateAfter + skipTenantAfter) {
		require.False(t, h.skipsAll())
		h.recordCrash([]Work{{Group: group, Isolated: h.isolated()}})
	}
	require.True(t, h.skipsAll())
}

func TestStableProcessEndsIsolationButKeepsSkippedGroups(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		d := open(t, t.TempDir(), Process{})
		d.tenants["a"] = &history{Crashes: isolateAfter, Skipped: []uint64{1}}
		go func() { _ = d.Run(t.Context()) }() // Run ends with the test.
		release, err := d.Admit(t.Context(), &Work{Tenant: "a"})
		require.NoError(t, err)
		defer release()

		for _, id := range []string{"b", "a"} {
			w := Work{Tenant: id}
			_, err = d.Admit(t.Context(), &w)
			require.NoError(t, err)
			require.False(t, w.Isolated)
			require.Equal(t, id == "a", time.Since(d.openedAt) >= stableAfter)
		}
		require.NoError(t, service.Wait(t.Context(), time.Second))
		require.ErrorIs(t, open(t, d.dir, Process{}).Skipped("a", 1), ErrGroupSkipped)
	})
}

func TestDiskFaultsDoNotStopRules(t *testing.T) {
	corrupt := t.TempDir()
	for _, name := range []string{historyFile, journalFile, outputFile} {
		require.NoError(t, os.WriteFile(filepath.Join(corrupt, name), []byte("{"), 0o600))
	}
	for _, dir := range []string{corrupt, filepath.Join(corrupt, "missing")} {
		var log strings.Builder
		d := New(dir, Process{}, slog.New(slog.NewTextHandler(&log, nil)))
		d.Open()
		ran := false
		d.Track(Work{}, func() bool { ran = true; return true })
		d.Close()
		require.True(t, ran)
		require.Contains(t, log.String(), "crash loops may not be detected")
	}
}

func BenchmarkTrack(b *testing.B) {
	d := New(b.TempDir(), Process{}, slog.New(slog.DiscardHandler))
	d.Open()
	defer d.Close()
	for b.Loop() {
		d.Track(Work{Tenant: "team-a"}, func() bool { return true })
	}
}

// The first suspect is never cleared, because its group was deleted. The tenant therefore stays isolated.
func TestCrashesDuringRulesThatLaterCompleteDoNotSkipTheTenant(t *testing.T) {
	var h history
	h.recordCrash([]Work{{Group: 1}})
	for range 3 * skipTenantAfter {
		w := Work{Group: 2, Isolated: h.isolated()}
		h.recordCrash([]Work{w})
		require.False(t, h.skipsAll())
		h.recordCompletion(w)
	}
}
