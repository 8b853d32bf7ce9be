// Command suites runs the test suites that are too slow for every merge. `make suites` and
// `make explore` call it.
//
// A suite is one row of the table in table.go. The command continues after a failure, and stores the
// result and the log of each suite outside the work tree. It skips a suite that has passed on the same
// commit with the same seed, so an interrupted run can be resumed. The exit code is 0 only if every
// selected suite has passed.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/duramendb/duramen/test/repo"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "suites:", err)
		os.Exit(1)
	}
}

func run() error {
	var (
		only    = flag.String("only", "", "Comma-separated names of the suites to run. The default is all suites.")
		explore = flag.Bool("explore", false, "Use a new seed, and also run the fuzzers.")
		seed    = flag.Uint64("seed", fixedSeeds, "Seed of the randomized tests, to repeat or resume a run.")
		results = flag.String("results", "", "Directory of results and logs. The default is in the user's cache.")
		status  = flag.Bool("status", false, "Print the stored results of this commit, and run nothing.")
		list    = flag.Bool("list", false, "Print the names of the suites as a JSON array, and run nothing.")
	)
	flag.Parse()
	if flag.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q: select suites with -only", flag.Arg(0))
	}

	suites, err := selectSuites(table(*explore), *only)
	if err != nil {
		return err
	}
	if *list {
		var names []string
		for _, s := range suites {
			names = append(names, s.name)
		}
		return json.NewEncoder(os.Stdout).Encode(names)
	}
	if *explore && *seed == fixedSeeds {
		*seed = 1 + rand.Uint64N(math.MaxUint32)
		fmt.Printf("To repeat or resume this run, add SEED=%d.\n", *seed)
	}
	if *results == "" {
		cache, err := os.UserCacheDir()
		if err != nil {
			return err
		}
		*results = filepath.Join(cache, "duramen", "suites")
	}
	root, err := repo.Root()
	if err != nil {
		return err
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	r, err := newRunner(ctx, root, *results, *seed, os.Stdout)
	if err != nil {
		return err
	}
	if !*status {
		err = r.runAll(ctx, suites)
	}
	return errors.Join(err, r.store.report(os.Stdout, suites))
}
