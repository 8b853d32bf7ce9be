package main

import (
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// fixture is a Git repository with one commit. Commands can use the directory $OUT, which is outside
// the repository.
type fixture struct {
	t                  *testing.T
	root, results, out string
	seed               uint64
}

const commitAll = "git add --all && git -c user.name=test -c user.email=test@example.com commit -q -m test"

func newFixture(t *testing.T) *fixture {
	f := &fixture{t: t, root: t.TempDir(), results: t.TempDir(), out: t.TempDir()}
	t.Setenv("OUT", f.out)
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	f.shell("git init -q && touch $OUT/runs && echo 'broken: ; false' >Makefile && " + commitAll)
	return f
}

func (f *fixture) shell(command string) string {
	cmd := exec.Command("bash", "-c", command)
	cmd.Dir = f.root
	out, err := cmd.CombinedOutput()
	require.NoError(f.t, err, "%s", out)
	return string(out)
}

func (f *fixture) runner() *runner {
	r, err := newRunner(f.t.Context(), f.root, f.results, f.seed, io.Discard)
	require.NoError(f.t, err)
	return r
}

// run runs the suites, and returns the error of the report.
func (f *fixture) run(suites ...suite) error {
	r := f.runner()
	require.NoError(f.t, r.runAll(f.t.Context(), suites))
	return r.store.report(io.Discard, suites)
}

func (f *fixture) load(name string) []result {
	results, err := f.runner().store.load(name)
	require.NoError(f.t, err)
	return results
}

// runs returns the words that the commands have appended to $OUT/runs.
func (f *fixture) runs() []string { return strings.Fields(f.shell("cat $OUT/runs")) }

func newSuite(name string, commands ...string) suite {
	return suite{name: name, commands: commands, timeout: time.Minute}
}

func TestRunContinuesAfterFailureAndResumes(t *testing.T) {
	f := newFixture(t)
	a := newSuite("a", "test -e $OUT/fixed | cat", "echo a >>$OUT/runs")
	b := newSuite("b", "echo b >>$OUT/runs")
	require.EqualError(t, f.run(a, b), "not passed: a")
	require.Equal(t, []string{"a", "b"}, f.runs())

	f.shell("touch $OUT/fixed")
	require.NoError(t, f.run(a, b))
	require.Equal(t, []string{"a", "b", "a"}, f.runs())
	require.Len(t, f.load("a"), 2, "the failed run must stay on record")
	require.Empty(t, f.shell("git status --porcelain"))
}

func TestPassCountsOnlyForItsCodeAndSeed(t *testing.T) {
	f := newFixture(t)
	t.Setenv("TEST_SEED", "99")
	s := newSuite("a", "echo seed=$TEST_SEED >>$OUT/runs")
	for i, change := range []string{"true", "echo 1 >untracked", "echo 2 >untracked", commitAll, "rm Makefile"} {
		f.shell(change)
		require.Error(t, f.runner().store.report(io.Discard, []suite{s}), change)
		require.NoError(t, f.run(s))
		require.Equal(t, []string{"seed="}, f.runs()[i:], change)
	}

	f.seed = 7
	require.NoError(t, f.run(s))
	require.Contains(t, f.runs(), "seed=7")
}

func TestPassIsDiscardedIfCodeChanges(t *testing.T) {
	f := newFixture(t)
	err := f.runner().runAll(t.Context(), []suite{newSuite("a", "touch new")})
	require.ErrorContains(t, err, "the work tree changed")
	f.shell("rm new")
	require.Empty(t, f.load("a"))
}

func TestSuiteFailsIfItDidNotRun(t *testing.T) {
	t.Setenv("MAKEFLAGS", "i") // The caller ignores errors, as in make -i.
	f := newFixture(t)
	f.shell(`echo 'module example' >go.mod
		echo 'package p; import "testing"; func TestA(t *testing.T) { t.Run("b", (*testing.T).SkipNow) }' >p_test.go`)
	for want, s := range map[string]suite{
		"executable file not found": {name: "program", programs: []string{"no-such-program"}},
		"make broken":               {name: "target", targets: []string{"broken"}},
		"SKIP: TestA/b":             newSuite("skipped", goTest),
		"no tests to run":           newSuite("renamed", goTestQuiet+"-run TestOldName ."),
		"timed out after 1ms":       {name: "hanging", commands: []string{"go test"}, timeout: time.Millisecond},
	} {
		require.Error(t, f.run(s))
		require.Contains(t, f.load(s.name)[0].Error, want)
	}
}

func TestShortInGOFLAGSHasNoEffect(t *testing.T) {
	f := newFixture(t)
	t.Setenv("GOFLAGS", os.Getenv("GOFLAGS")+" -short")
	f.shell(`echo 'module example' >go.mod
		echo 'package p; import "testing"; func TestA(t *testing.T) { if testing.Short() { t.Fail() } }' >p_test.go`)
	require.NoError(t, f.run(newSuite("a", goTest, goTestQuiet)))
}

func TestIdleSuitesRunConcurrently(t *testing.T) {
	f := newFixture(t)
	// Opening a named pipe blocks until its other end is opened.
	f.shell("mkfifo $OUT/pipe")
	writer, reader := newSuite("writer", "echo >$OUT/pipe"), newSuite("reader", "cat $OUT/pipe")
	writer.mostlyIdle, reader.mostlyIdle = true, true
	require.NoError(t, f.run(writer, reader))
}

func TestInterruptEndsChildProcessesAndStoresNothing(t *testing.T) {
	f := newFixture(t)
	path := filepath.Join(f.out, "pipe")
	require.NoError(t, syscall.Mkfifo(path, 0o600))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	r, done := f.runner(), make(chan error, 1)
	// The first child ignores SIGQUIT. The output of the second shows that both have started.
	s := newSuite("a", "ulimit -c 0; exec 3<>$OUT/pipe; sleep 600 & exec tail -f Makefile >&3")
	go func() { done <- r.runAll(ctx, []suite{s}) }()

	pipe, err := os.Open(path)
	require.NoError(t, err)
	defer pipe.Close()
	_, err = pipe.Read(make([]byte, 1))
	require.NoError(t, err)
	cancel()
	require.ErrorIs(t, <-done, context.Canceled)

	require.NoError(t, pipe.SetReadDeadline(time.Now().Add(time.Minute)))
	_, err = io.ReadAll(pipe)
	require.NoError(t, err, "a child process still holds the pipe")
	require.Empty(t, f.load("a"))
}
