package cluster

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/testseed"
)

var (
	faultCount = flag.Int("e2e.faults", 0, "Number of faults in each chaos test. 0 skips these tests.")
	race       = flag.Bool("e2e.race", false, "Build the server with the race detector.")
)

// duramenBinary is the path of the server binary, which TestMain builds once for all tests.
var duramenBinary string

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests(TestThreeZones)
	fmt.Printf("e2e/cluster: TEST_SEED=%d go test ./test/e2e/cluster -args -e2e.faults=%d -e2e.race=%t\n",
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

// enterNamespace calls RunInNamespace and passes the flags of this test binary on to the child
// process.
func enterNamespace(t *testing.T) bool {
	t.Helper()
	return RunInNamespace(t, fmt.Sprint("-e2e.faults=", *faultCount), fmt.Sprintf("-e2e.race=%t", *race))
}

const startTimeout = processtest.StartTimeout
