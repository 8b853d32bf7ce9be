package stalering

import (
	"context"
	"flag"
	"fmt"
	"os"
	"strconv"
	"testing"

	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

var (
	scenarioCount = flag.Int("e2e.stories", 0, "Number of random scenarios, with consecutive seeds from TEST_SEED.")
	keep          = flag.String("e2e.keep", "", "Directory in which to keep the logs and data of all members.")
)

// duramenBinary is the path of the server binary, which TestMain builds once for all tests.
var duramenBinary string

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests()
	if *scenarioCount == 0 {
		// The fixed scenarios mostly wait, so more of them can run in parallel.
		if err := flag.Set("test.parallel", "6"); err != nil {
			panic("BUG: set flag test.parallel: " + err.Error())
		}
	}
	var err error
	if duramenBinary, err = process.Build(context.Background(), false); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	goleak.VerifyTestMain(m)
}

// enterNamespace reruns the calling test in its own network namespace, and reports whether the
// caller is that rerun (see cluster.RunInNamespace). The tests run in parallel because they mostly
// wait.
func enterNamespace(t *testing.T) bool {
	t.Helper()
	if !cluster.InNamespace() {
		t.Parallel()
	}
	return cluster.RunInNamespace(t, "-e2e.stories="+strconv.Itoa(*scenarioCount), "-e2e.keep="+*keep)
}
