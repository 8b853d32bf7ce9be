// Package model tests the storage features of a real server in random combinations.
//
// A story is a list of steps, and a step is an operation with its own seed. The ledger holds the samples that
// the server must return. After each step, the test compares generated queries with Prometheus' engine over
// the ledger.
package model

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

var (
	seedCount = flag.Int("model.seeds", 3, "Number of random stories.")
	stepCount = flag.Int("model.steps", 16, "Number of steps in a random story.")
	replay    = flag.String("model.story", "", `Story for TestStories, such as "late:1 kill:2".`)
	binDir    = flag.String("model.bin", "", "Directory with duramen and duramenctl. By default, the test builds them.")
	omitted   = flag.String("model.omit", "", "Comma-separated operations that random stories do not use.")
	noLabels  = flag.Bool("model.no-labels", false, "Ignore label lists, to find other faults of old binaries.")
)

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests()
	if *binDir == "" {
		for _, name := range []string{"duramen", "duramenctl"} {
			path, err := process.BuildCommand(context.Background(), name, false)
			if err != nil {
				fmt.Println(err)
				os.Exit(1)
			}
			*binDir = filepath.Dir(path)
		}
	}
	m.Run()
}
