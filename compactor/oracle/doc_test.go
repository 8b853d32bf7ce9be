// Package oracle tests that compaction never changes the samples that queries return. The tests
// read the bucket before, during and after compaction with Duramen's block reader, and at the end
// also with Prometheus' block reader. The package contains only tests, which start from newFixture
// and generate their blocks with package blockgen.
//
// To repeat a failing seed, run TEST_SEED=SEED go test ./compactor/oracle.
package oracle

import (
	"log/slog"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/testseed"
)

var nopLog = slog.New(slog.DiscardHandler)

func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m)
}

// memoryDir is a memory-backed directory for temporary files. It is empty if there is none, which
// selects the default.
var memoryDir = func() string {
	const dir = "/dev/shm"
	if f, err := os.CreateTemp(dir, ""); err == nil && f.Close() == nil && os.Remove(f.Name()) == nil {
		return dir
	}
	return ""
}()

// tempDir returns a temporary directory, backed by memory if possible.
func tempDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp(memoryDir, "") //nolint:usetesting // it is many small files, each of them synced
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	return dir
}

// eachSeed runs fn for n seeds, or more in long test runs, in parallel subtests.
func eachSeed(t *testing.T, n int, fn func(t *testing.T, seed uint64)) {
	t.Helper()
	const workers = 2
	first := testseed.New(t)
	n = testseed.Count(n)
	for w := range workers {
		t.Run("", func(t *testing.T) {
			t.Parallel()
			for i := w; i < n && !t.Failed(); i += workers {
				t.Run("", func(t *testing.T) { fn(t, first+uint64(i)) })
			}
		})
	}
}
