package main

import (
	"bytes"
	"flag"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/tenant"
)

// TestMain runs main instead of the tests if BE_DURAMENCTL is set. This lets a test run its own
// binary as duramenctl.
func TestMain(m *testing.M) {
	if os.Getenv("BE_DURAMENCTL") != "" {
		main()
	}
	goleak.VerifyTestMain(m)
}

// command returns a function that runs a command in this process, and returns its exit code and output.
//
// Tests that need only the command line belong in this package, because each further test binary takes
// seconds to link. A subpackage has tests only if they need its internals.
func command(path ...string) func(t *testing.T, args ...string) (code int, stdout, stderr string) {
	return func(t *testing.T, args ...string) (int, string, string) {
		var out, errs bytes.Buffer
		code := cli.Main(t.Context(), root(), slices.Concat(path, args), cli.Env{Stdout: &out, Stderr: &errs})
		return code, out.String(), errs.String()
	}
}

// runProcess runs duramenctl as a child process and returns its exit code and output.
func runProcess(t *testing.T, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), os.Args[0], args...)
	cmd.Env = []string{"BE_DURAMENCTL=1"}
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	err := cmd.Run()
	if exit := (*exec.ExitError)(nil); err != nil {
		require.ErrorAs(t, err, &exit)
	}
	return cmd.ProcessState.ExitCode(), out.String(), errs.String()
}

func TestVersion(t *testing.T) {
	code, out, errs := runProcess(t, "version")
	require.Equal(t, cli.ExitOK, code, errs)
	require.Contains(t, out, "duramenctl ")
	_, alias, _ := runProcess(t, "--version")
	require.Equal(t, out, alias)
	code, _, errs = runProcess(t, "version", "please")
	require.Equal(t, cli.ExitUsage, code)
	require.Contains(t, errs, "this command takes no arguments")
	code, _, errs = runProcess(t, "versoin")
	require.Equal(t, cli.ExitUsage, code)
	require.Contains(t, errs, "did you mean version?")
}

// TestEveryCommandHasHelp checks that each command has a summary and an example.
func TestEveryCommandHasHelp(t *testing.T) {
	var walk func(c cli.Command, path []string)
	walk = func(c cli.Command, path []string) {
		require.NotEmpty(t, c.Summary, path)
		require.Contains(t, c.Example, "duramenctl", path)
		require.NotEqual(t, c.Run == nil, len(c.Commands) == 0, "%q must be either a group or a runnable command", path)
		var out bytes.Buffer
		args := append([]string{"help"}, path...)
		require.Equal(t, cli.ExitOK, cli.Main(t.Context(), root(), args, cli.Env{Stdout: &out, Stderr: &out}))
		require.Contains(t, out.String(), "Example:\n", path)
		for _, next := range c.Commands {
			walk(next, append(slices.Clip(path), next.Name))
		}
	}
	walk(root(), nil)
}

// A command with both flags is assumed to add data to the tenant, unless this test lists it with nil arguments.
func TestNoCommandWritesIntoReservedTenant(t *testing.T) {
	arguments := map[string][]string{
		"blocks upload":  {t.TempDir()},
		"import":         {"-from=http://127.0.0.1:1", "-start=-48h"},
		"rules backfill": {"node", "up"},
		"rules import":   nil, // It reads the bucket, and writes through the server.
		"verify":         nil,
		"tenants":        nil,
	}
	var walk func(c cli.Command, path []string)
	walk = func(c cli.Command, path []string) {
		for _, next := range c.Commands {
			walk(next, append(slices.Clip(path), next.Name))
		}
		f := flag.NewFlagSet("", flag.ContinueOnError)
		if c.Flags != nil {
			c.Flags(f)
		}
		args, known := arguments[strings.Join(path, " ")]
		if f.Lookup("bucket") == nil || f.Lookup("tenant") == nil || known && args == nil {
			return
		}
		args = append([]string{"-bucket=" + t.TempDir(), "-tenant=" + tenant.System}, args...)
		_, _, errs := command(path...)(t, args...)
		require.Contains(t, errs, "is reserved", path)
	}
	walk(root(), nil)
}

// An unset variable in a script must not select the default tenant, or all tenants.
func TestEmptyTenantArgumentIsRejected(t *testing.T) {
	for _, args := range [][]string{{"tenant", "health", ""}, {"token", "list", ""}, {"flush", ""}} {
		code, _, errs := runProcess(t, append(args, "-url=http://127.0.0.1:1")...)
		require.Equal(t, cli.ExitUsage, code, errs)
	}
}

func TestCompletionOffersFlagsOfDefaultCommand(t *testing.T) {
	_, out, _ := command("completion")(t, "bash")
	require.Regexp(t, `show convert .*-tenant`, out)
}
