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
	seedFlag = flag.Uint64("e2e.seed", testseed.Value(), "Seed for all random choices.")
	duration = flag.Duration("e2e.duration", 0, "Duration of the chaos test. 0 skips the test.")
	race     = flag.Bool("e2e.race", false, "Build the server with the race detector.")
)

// duramenBinary is the path of the server binary, which TestMain builds once for all tests.
var duramenBinary string

func TestMain(m *testing.M) {
	flag.Parse()
	if testing.Short() {
		fmt.Println("e2e/cluster: skipped in short mode")
		return
	}
	fmt.Printf("e2e/cluster: go test ./test/e2e/cluster -args -e2e.seed=%d -e2e.duration=%s -e2e.race=%t\n",
		*seedFlag, *duration, *race)
	var err error
	if duramenBinary, err = process.Build(context.Background(), *race); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	goleak.VerifyTestMain(m)
}

// newRand returns a random source derived from -e2e.seed and the test name. Each test has a
// separate source, so that tests do not affect each other's random choices.
func newRand(t *testing.T) *rand.Rand {
	var h uint64
	for _, b := range []byte(t.Name()) {
		h = h*31 + uint64(b)
	}
	return rand.New(rand.NewPCG(*seedFlag, h))
}

// enterNamespace calls RunInNamespace and passes the flags of this test binary on to the child
// process.
func enterNamespace(t *testing.T) bool {
	t.Helper()
	return RunInNamespace(t, "-e2e.seed="+fmt.Sprint(*seedFlag), "-e2e.duration="+duration.String(),
		fmt.Sprintf("-e2e.race=%t", *race))
}

const startTimeout = processtest.StartTimeout
