package compaction

import (
	"context"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/testseed"
)

var faultCount = flag.Int("e2e.faults", 0, "Number of faults in each chaos test. 0 skips these tests.")

// waitTimeout is a generous timeout for operations that normally take seconds.
const waitTimeout = 2 * time.Minute

var duramenBinary string

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests()
	fmt.Printf("e2e/compaction: TEST_SEED=%d go test ./test/e2e/compaction -args -e2e.faults=%d\n",
		testseed.Value(), *faultCount)
	var err error
	if duramenBinary, err = process.Build(context.Background(), false); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	goleak.VerifyTestMain(m)
}

// start starts a Duramen process that stores its data under dir. The process is killed at the end
// of the test if it is still running.
func start(t *testing.T, dir string, args ...string) *process.Process {
	t.Helper()
	return processtest.Duramen(t, duramenBinary, dir, args...)
}

// toolPath returns the path of a tool in ./bin.
func toolPath(t *testing.T, name string) string {
	t.Helper()
	path, err := process.Tool(name)
	require.NoError(t, err)
	return path
}

// countLines returns the number of non-blank lines in text.
func countLines(text string) (n int) {
	for line := range strings.Lines(text) {
		if strings.TrimSpace(line) != "" {
			n++
		}
	}
	return n
}
