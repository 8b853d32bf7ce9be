package ctl

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

// Paths of the server and duramenctl binaries, which TestMain builds once for all tests.
var duramenBinary, ctlBinary string

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests()
	var errs [2]error
	duramenBinary, errs[0] = process.Build(context.Background(), false)
	ctlBinary, errs[1] = process.BuildCommand(context.Background(), "duramenctl", false)
	if err := errors.Join(errs[:]...); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	goleak.VerifyTestMain(m)
}

// startNode starts a Duramen server with its data under dir. The server is killed when the test
// ends.
func startNode(t *testing.T, dir string, args ...string) *process.Process {
	t.Helper()
	return processtest.Duramen(t, duramenBinary, dir, args...)
}

// result holds the exit code, standard output and standard error of a duramenctl run.
type result struct {
	code        int
	out, stderr string
}

// ctl runs duramenctl with the given arguments. Its environment contains only env and an empty home
// directory.
func ctl(t *testing.T, env []string, args ...string) result {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), ctlBinary, args...)
	cmd.Env = append([]string{"HOME=" + t.TempDir()}, env...)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); err != nil {
		exit := (*exec.ExitError)(nil)
		require.ErrorAs(t, err, &exit)
	}
	s := result{cmd.ProcessState.ExitCode(), out.String(), errs.String()}
	if t.Failed() {
		t.Logf("duramenctl %s: %d\n%s\n%s", strings.Join(args, " "), s.code, s.out, s.stderr)
	}
	return s
}

// push writes one series and requires a successful response.
func push(
	t *testing.T, c *client.Client, lset map[string]string, samples []prompb.Sample, histograms ...prompb.Histogram,
) {
	t.Helper()
	ts := prompb.TimeSeries{Samples: samples, Histograms: histograms}
	for _, name := range slices.Sorted(maps.Keys(lset)) {
		ts.Labels = append(ts.Labels, prompb.Label{Name: name, Value: lset[name]})
	}
	raw, err := (&prompb.WriteRequest{Timeseries: []prompb.TimeSeries{ts}}).Marshal()
	require.NoError(t, err)
	a, err := c.Push(t.Context(), client.V1, raw)
	require.NoError(t, err)
	require.True(t, a.OK(), a)
}
