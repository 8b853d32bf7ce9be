package processtest

import (
	"flag"
	"fmt"
	"os"
	"path"
	"reflect"
	"runtime"
	"strings"
	"testing"
)

// SelectSmokeTests restricts a run with -short to the given tests. Without tests,
// it ends such a run. An explicit -run flag overrides the selection. TestMain must call it after flag.Parse.
//
// A smoke test must need no program that `make test` does not build. Its package must be listed in the
// variable SMOKE of the Makefile.
func SelectSmokeTests(tests ...func(*testing.T)) {
	run := flag.Lookup("test.run").Value
	if !testing.Short() || run.String() != "" {
		return
	}
	if len(tests) == 0 {
		fmt.Println("skipped with -short")
		os.Exit(0)
	}

	// The arguments are functions instead of names, so that a renamed test cannot drop out unnoticed.
	var names []string
	for _, test := range tests {
		qualified := runtime.FuncForPC(reflect.ValueOf(test).Pointer()).Name()
		names = append(names, strings.TrimPrefix(path.Ext(qualified), "."))
	}
	if err := run.Set("^(" + strings.Join(names, "|") + ")$"); err != nil {
		panic("BUG: set flag test.run: " + err.Error())
	}
}
