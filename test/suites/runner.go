package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// buildTimeout is long enough to build Thanos and Cortex with empty caches on two cores.
	buildTimeout = time.Hour
	// stopTimeout is the time that a command gets to clean up before it is killed.
	stopTimeout = 15 * time.Second
)

// runner runs suites on one commit with one seed.
type runner struct {
	root     string
	commit   string
	seed     uint64
	store    resultStore
	progress *log.Logger
}

func newRunner(ctx context.Context, root, resultsDir string, seed uint64, out io.Writer) (*runner, error) {
	commit, err := currentCommit(ctx, root)
	if err != nil {
		return nil, err
	}
	return &runner{
		root: root, commit: commit, seed: seed,
		store: newResultStore(resultsDir, commit, seed), progress: log.New(out, "", log.Ltime),
	}, nil
}

// runAll runs the suites that have not passed yet. The failure of a suite is stored and is not an
// error. runAll returns an error if it is interrupted, if the code changes, or if it cannot store a result.
func (r *runner) runAll(ctx context.Context, suites []suite) error {
	var batches [][]suite
	for _, s := range suites {
		results, err := r.store.load(s.name)
		last := len(batches) - 1
		switch {
		case err != nil:
			return err
		case len(results) > 0 && results[len(results)-1].Passed:
			r.progress.Printf("%s: already passed", s.name)
		case s.mostlyIdle && last >= 0 && batches[last][0].mostlyIdle:
			batches[last] = append(batches[last], s)
		default:
			batches = append(batches, []suite{s})
		}
	}

	for _, batch := range batches {
		if err := r.runTogether(ctx, batch); err != nil {
			return err
		}
	}
	return nil
}

// runTogether runs suites concurrently. It builds all prerequisites first, because a build would
// compete with the running suites for the CPU and for the files in ./bin.
func (r *runner) runTogether(ctx context.Context, suites []suite) error {
	buildErrors := make([]error, len(suites))
	for i, s := range suites {
		buildErrors[i] = r.prepare(ctx, s)
	}

	var group errgroup.Group
	for i, s := range suites {
		group.Go(func() error {
			if buildErrors[i] != nil {
				return r.record(ctx, result{Suite: s.name}, buildErrors[i])
			}
			res, err := r.runCommands(ctx, s)
			return r.record(ctx, res, err)
		})
	}
	return group.Wait()
}

// prepare checks and builds the prerequisites of a suite.
func (r *runner) prepare(ctx context.Context, s suite) error {
	for _, program := range s.programs {
		if _, err := exec.LookPath(program); err != nil {
			return fmt.Errorf("missing prerequisite: %w", err)
		}
	}
	if len(s.targets) == 0 {
		return nil
	}

	file, err := r.store.createLog(s.name + "-build")
	if err != nil {
		return err
	}
	defer file.Close()
	ctx, cancel := context.WithTimeout(ctx, buildTimeout)
	defer cancel()

	command := "make " + strings.Join(s.targets, " ")
	r.progress.Printf("%s: %s", s.name, command)
	if err := r.execute(ctx, command, file); err != nil {
		return fmt.Errorf("missing prerequisite, see %s: %w", file.Name(), err)
	}
	return nil
}

// runCommands runs the commands of a suite, and returns their failures. The result has the name, the
// log and the duration.
func (r *runner) runCommands(ctx context.Context, s suite) (result, error) {
	file, err := r.store.createLog(s.name)
	if err != nil {
		return result{Suite: s.name}, err
	}
	defer file.Close()
	ctx, cancel := context.WithTimeoutCause(ctx, s.timeout, fmt.Errorf("timed out after %s", s.timeout))
	defer cancel()

	r.progress.Printf("%s: running, see %s", s.name, file.Name())
	start := time.Now()
	var failures []error
	for _, command := range s.commands {
		failures = append(failures, r.execute(ctx, command, file))
	}
	failures = append(failures, checkLog(file.Name()))

	res := result{Suite: s.name, Log: filepath.Base(file.Name()), Seconds: int(time.Since(start).Seconds())}
	return res, errors.Join(failures...)
}

// execute runs one command, and then kills the processes that remain in its process group.
func (r *runner) execute(ctx context.Context, command string, output *os.File) error {
	seed := ""
	if r.seed != fixedSeeds {
		seed = strconv.FormatUint(r.seed, 10)
	}

	cmd := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", command)
	cmd.Dir = r.root
	// The caller's environment must not reduce the work or hide errors. With CI, a test fails instead of
	// skipping if it lacks a program.
	cmd.Env = append(os.Environ(), "TEST_SEED="+seed, "TEST_ROUNDS=", "SCALE_FULL=", "MAKEFLAGS=", "CI=true")
	cmd.Stdout, cmd.Stderr = output, output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	// SIGQUIT makes Go programs print their goroutines, which shows where a test hangs.
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGQUIT) }
	cmd.WaitDelay = stopTimeout

	fmt.Fprintf(output, "$ TEST_SEED=%s %s\n", seed, command)
	err := cmd.Run()
	if cmd.Process != nil {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // It fails if the group is empty, as it should be.
	}
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", command, err)
	}
	return nil
}

// notRun matches the lines with which go test reports a skipped test, or a pattern that selects no test.
var notRun = regexp.MustCompile(`(?m)^\s*--- SKIP: .*|^ok .*\[no tests to run\]`)

// checkLog returns an error if a test did not run. go test reports success in that case, for example
// after a test was renamed, or if a test needs root.
func checkLog(path string) error {
	output, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if line := notRun.Find(output); line != nil {
		return fmt.Errorf("a test did not run: %s", line)
	}
	return nil
}

// record completes a result and stores it. It stores nothing for an interrupted run, and no pass if the
// code has changed during the run.
func (r *runner) record(ctx context.Context, res result, failure error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	res.Commit = r.commit
	res.Seed = r.seed

	if failure != nil {
		res.Error = failure.Error()
		r.progress.Printf("%s: FAILED: %s", res.Suite, failure)
		return r.store.add(res)
	}

	commit, err := currentCommit(ctx, r.root)
	if err != nil {
		return err
	}
	if commit != r.commit {
		return fmt.Errorf("the work tree changed while %s ran, so its result is discarded", res.Suite)
	}
	res.Passed = true
	r.progress.Printf("%s: passed", res.Suite)
	return r.store.add(res)
}
