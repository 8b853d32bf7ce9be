package e2e

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/testseed"
)

var (
	faultCount = flag.Int("e2e.faults", 3, "Number of faults in each test that repeatedly stops the server.")
	race       = flag.Bool("e2e.race", false, "Build the server with the race detector.")
)

// loadDuration returns the time over which a test with -e2e.faults faults spreads its writes.
func loadDuration() time.Duration { return time.Duration(*faultCount) * 2700 * time.Millisecond }

// duramenBinary is the path of the server binary, which TestMain builds once for all tests.
var duramenBinary string

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests(TestKillUnderLoad)
	if loadDuration() < time.Minute {
		// With a short duration the tests mostly wait, so more of them can run in parallel.
		if err := flag.Set("test.parallel", "3"); err != nil {
			panic("BUG: set flag test.parallel: " + err.Error())
		}
	}
	fmt.Printf("e2e: TEST_SEED=%d go test ./test/e2e -args -e2e.faults=%d -e2e.race=%t\n",
		testseed.Value(), *faultCount, *race)
	var err error
	if duramenBinary, err = process.Build(context.Background(), *race); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	goleak.VerifyTestMain(m)
}

// newRand returns a random source derived from TEST_SEED and the test name. Each test has a
// separate source, so that tests do not affect each other's random choices.
func newRand(t *testing.T) *rand.Rand {
	var h uint64
	for _, b := range []byte(t.Name()) {
		h = h*31 + uint64(b)
	}
	return rand.New(rand.NewPCG(testseed.Value(), h))
}

// node is a Duramen process that a test can kill and restart with the same address and data
// directory.
type node struct {
	*process.Process
	spec process.Spec
	t    *testing.T
}

// startNode starts a node that stores its data under dir. The node is stopped at the end of the
// test.
func startNode(t *testing.T, dir string, args ...string) *node {
	t.Helper()
	spec, err := process.Duramen(duramenBinary, dir, args...)
	require.NoError(t, err)
	n := &node{spec: spec, t: t}
	require.NoError(t, n.start())
	t.Cleanup(func() { processtest.Cleanup(t, n.Process) })
	return n
}

const startTimeout = processtest.StartTimeout

func (n *node) start() error {
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	p, _, err := process.StartReady(ctx, n.spec)
	if err == nil {
		n.Process = p
	}
	return err
}

// killAndRestart kills the node with SIGKILL and starts it again.
func (n *node) killAndRestart() {
	n.t.Helper()
	require.NoError(n.t, n.Crash())
	require.NoError(n.t, n.start())
}

// bucketDir returns the tenant's directory in the node's filesystem bucket.
func (n *node) bucketDir(tenant string) string { return filepath.Join(n.Dir, "data", "bucket", tenant) }

func toolPath(t *testing.T, name string) string {
	t.Helper()
	path, err := process.Tool(name)
	require.NoError(t, err)
	return path
}
