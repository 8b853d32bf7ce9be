// Package oracle tests the block reader against Prometheus' block reader over the same blocks. It
// uses random blocks from package blockgen, random matchers and time ranges, and both intact and
// corrupt data. The package contains only tests. To reproduce a failure, run TEST_SEED=SEED go test
// ./chunkstore/oracle.
package oracle

import (
	"log/slog"
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/testseed"
)

var nopLog = slog.New(slog.DiscardHandler)

// memoryDir is an in-memory directory for the reference blocks. If it is empty, the default
// temporary directory is used.
var memoryDir = func() string {
	const dir = "/dev/shm"
	if f, err := os.CreateTemp(dir, ""); err == nil && f.Close() == nil && os.Remove(f.Name()) == nil {
		return dir
	}
	return ""
}()

func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m)
}

// eachSeed calls fn for n seeds, or more in long test runs. It distributes the seeds over parallel
// subtests.
func eachSeed(t *testing.T, n int, fn func(t *testing.T, seed uint64)) {
	t.Helper()
	const workers = 4
	first := testseed.New(t)
	n = testseed.Count(n)
	for w := range workers {
		t.Run("", func(t *testing.T) {
			t.Parallel()
			for i := w; i < n && !t.Failed(); i += workers {
				fn(t, first+uint64(i))
			}
		})
	}
}
