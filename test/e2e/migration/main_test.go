package migration

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

var runThirdParty = flag.Bool("e2e.peers", false,
	"Run the tests that need Thanos and Cortex. Build both with 'make peers' first.")

// Paths of the duramen and duramenctl binaries, which TestMain builds once for all tests.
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

// thirdPartyBinary returns the path of the Thanos or Cortex binary. It skips the test unless
// -e2e.peers is set.
func thirdPartyBinary(t *testing.T, name string) string {
	t.Helper()
	if !*runThirdParty {
		t.Skipf("requires %s, which is slow to build; run `make suites ONLY=migration`", name)
	}
	return toolPath(t, name)
}

func toolPath(t *testing.T, name string) string {
	t.Helper()
	path, err := process.Tool(name)
	require.NoError(t, err)
	return path
}

// freeAddress returns an unused host:port on loopback.
func freeAddress(t *testing.T) string {
	t.Helper()
	port, err := process.FreePort()
	require.NoError(t, err)
	return fmt.Sprintf("127.0.0.1:%d", port)
}

// startDuramen starts a node with local data under dir and a filesystem bucket in the directory
// bucket.
func startDuramen(t *testing.T, dir, bucket string, args ...string) *process.Process {
	t.Helper()
	return processtest.Duramen(t, duramenBinary, dir, append([]string{
		"-bucket.filesystem.directory=" + bucket, "-ingester.min-free-bytes=1", "-manifest.reconcile-interval=1s",
		"-compactor.interval=0", // As documented for buckets that another system still uses.
	}, args...)...)
}

// startPrometheus starts a Prometheus that accepts remote write. If external is not empty, it is
// the YAML value of external_labels.
func startPrometheus(t *testing.T, dir, external string, args ...string) *process.Process {
	t.Helper()
	config := "scrape_configs: []\n"
	if external != "" {
		config = "global:\n  external_labels: " + external + "\n" + config
	}
	return processtest.Prometheus(t, dir, config, append([]string{
		"--web.enable-remote-write-receiver", "--storage.tsdb.min-block-duration=2h",
		"--storage.tsdb.max-block-duration=2h",
	}, args...)...)
}

// run runs a program and returns its combined output. It fails the test if the program fails.
func run(t *testing.T, binary string, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), binary, args...).CombinedOutput()
	require.NoError(t, err, "%s %s\n%s", binary, strings.Join(args, " "), out)
	return string(out)
}

// copyBlocks copies all blocks from one directory to another, as an operator would.
func copyBlocks(from, to string) error {
	found, err := filepath.Glob(filepath.Join(from, "*", "meta.json"))
	if err != nil {
		return err
	}
	for _, meta := range found {
		dir := filepath.Dir(meta)
		if err := os.CopyFS(filepath.Join(to, filepath.Base(dir)), os.DirFS(dir)); err != nil {
			return err
		}
	}
	return nil
}

const (
	// waitTimeout exceeds one minute, the interval at which Cortex reloads a bucket index.
	waitTimeout  = 2 * time.Minute
	pollInterval = 50 * time.Millisecond
)

// newClient returns a client for the Prometheus API at url. If tenant is not empty, the client
// sends it in the tenant header.
func newClient(t *testing.T, url, tenant string) *client.Client {
	t.Helper()
	c := client.Prometheus(url)
	c.Tenant = tenant
	t.Cleanup(c.CloseIdle)
	return c
}
