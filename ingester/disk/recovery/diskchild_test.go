package recovery_test

import (
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ingester/disk/recovery"
	"github.com/duramendb/duramen/test/tsdbtest"
)

const (
	diskChildTask = "DURAMEN_TEST_DISK_CHILD"
	diskChildOut  = "DURAMEN_TEST_DISK_CHILD_OUT"
)

// TestDiskChild runs in the child processes that other tests start, in order to measure them or to
// let them crash.
func TestDiskChild(t *testing.T) {
	task := strings.Split(os.Getenv(diskChildTask), "\n")
	var result string
	switch task[0] {
	case "":
		t.Skip("runs only as a child process of other tests")
	case "fill":
		seed, err := strconv.ParseUint(task[2], 10, 64)
		require.NoError(t, err)
		result = fillVolume(t, task[1], seed)
	case "open":
		_, err := recovery.Open(t.Context(),
			recovery.Options{Dir: task[1], TSDB: tsdbtest.Options(), Log: slog.New(slog.DiscardHandler)})
		result = fmt.Sprint(err)
	case "churn":
		result = churn(t, task[1])
	case "replay":
		result = replayAndMeasure(t, task[1])
	default:
		t.Fatalf("unknown task %q", task)
	}
	require.NoError(t, os.WriteFile(os.Getenv(diskChildOut), []byte(result), 0o666))
	os.Exit(0) // Exit without closing anything, as in a crash.
}

// runDiskChild runs a task of TestDiskChild in a child process and returns its result. If the
// process fails, it returns the first line of its output.
func runDiskChild(t *testing.T, task ...string) (string, error) {
	t.Helper()
	out := filepath.Join(t.TempDir(), "result")
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestDiskChild$", "-test.count=1")
	cmd.Env = append(os.Environ(), diskChildTask+"="+strings.Join(task, "\n"), diskChildOut+"="+out)
	if printed, err := cmd.CombinedOutput(); err != nil {
		first, _, _ := strings.Cut(string(printed), "\n")
		return first, err
	}
	result, err := os.ReadFile(out)
	return string(result), err
}
