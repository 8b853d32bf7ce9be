// Package processtest ties the lifetime of a server process to a test. Start, Duramen and
// Prometheus start a process and wait until it is ready. When the test ends, the process is killed
// and its log is checked for data races and panics. Package process provides the operations on a
// running process.
package processtest

import (
	"context"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/process"
)

// StartTimeout is the maximum time to wait for a process to become ready. It is long because
// startup includes WAL replay, and other tests may load the machine.
const StartTimeout = 90 * time.Second

// Start starts a process and waits until it is ready. It registers Cleanup to run when the test
// ends.
func Start(t testing.TB, spec process.Spec) *process.Process {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), StartTimeout)
	defer cancel()
	p, _, err := process.StartReady(ctx, spec)
	require.NoError(t, err)
	t.Cleanup(func() { Cleanup(t, p) })
	return p
}

// Cleanup kills the process if it is still running, and fails the test if the log contains a data
// race or a panic. If the test has failed, Cleanup prints the end of the log.
func Cleanup(t testing.TB, p *process.Process) {
	t.Helper()
	p.Kill()
	for _, fault := range p.Faults() {
		t.Errorf("%s logged a data race or crash:\n%s", p.Name, fault)
	}
	if t.Failed() {
		t.Logf("last log output of %s:\n%s", p.Name, p.LogTail(4000))
	}
}

// Duramen starts a single Duramen node with its data under dir, and waits until it is ready. The
// flags in args override the defaults.
func Duramen(t testing.TB, binary, dir string, args ...string) *process.Process {
	t.Helper()
	spec, err := process.Duramen(binary, dir, args...)
	require.NoError(t, err)
	return Start(t, spec)
}

// Prometheus starts a Prometheus server with the given configuration and its data under dir, and
// waits until it is ready.
func Prometheus(t testing.TB, dir, config string, args ...string) *process.Process {
	t.Helper()
	binary, err := process.Tool("prometheus")
	require.NoError(t, err)
	spec, err := process.Prometheus(binary, dir, config, args...)
	require.NoError(t, err)
	return Start(t, spec)
}

// Installed returns the path of a program of the Prometheus project, under its Debian name or its
// upstream name. If the program is missing, the test is skipped, or fails if the variable CI is set.
func Installed(t testing.TB, program string) string {
	t.Helper()
	for _, name := range []string{"prometheus-" + program, program} {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	missing := program + " is not installed; run apt-get install -y --no-install-recommends prometheus-" + program
	if os.Getenv("CI") != "" {
		t.Fatal(missing)
	}
	t.Skip(missing)
	return ""
}
