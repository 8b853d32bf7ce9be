package e2e

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/ledger"
)

// historySpan is the time range covered by the generated samples in tests that kill the node. It
// crosses several block boundaries. It also exceeds 11 h, the age at which queries switch from the
// ingester to object storage.
const historySpan = 14 * time.Hour

// newHistoryLedger returns a ledger whose scrapes are spread evenly over the last historySpan.
func newHistoryLedger(t *testing.T, rnd *rand.Rand, scrapes, pods int) *ledger.Ledger {
	t.Helper()
	return ledger.New(t, loadplan.Config{
		Seed: rnd.Uint64(), Series: pods * seriesgen.SeriesPerPod, Histograms: true,
		Start:    time.Now().Add(-historySpan).UnixMilli(),
		Interval: (historySpan / time.Duration(scrapes)).Truncate(time.Millisecond),
		Scrapes:  scrapes, PerRequest: 8 * seriesgen.SeriesPerPod,
	})
}

// TestKillUnderLoad writes samples while the node is killed and flushed at random times. Whenever
// the node is up, an acknowledged sample must be visible to the next query. All acknowledged
// samples must be present at the end.
func TestKillUnderLoad(t *testing.T) {
	t.Parallel() // The test mostly waits.
	rnd := newRand(t)
	n := startNode(t, t.TempDir(), "-limits.out-of-order-time-window=3h")
	c := client.Duramen(n.URL, "killed")
	defer c.CloseIdle()
	l := newHistoryLedger(t, rnd, 600, 32)

	sendWithRestarts(t, l, c, rnd, n, func() error { return n.Crash() })
	l.Verify(t, c, 1)

	// Verify again with all samples in the bucket, and again after a kill.
	require.True(t, flush(t.Context(), c), "final flush")
	l.Verify(t, c, 3)
	n.killAndRestart()
	l.Verify(t, c, 3)
	if !testing.Short() { // `make test` does not build promtool.
		checkBlocks(t, n.bucketDir("killed"), l)
	}
}

// TestSIGTERMUnderLoad checks that on SIGTERM a node finishes in-flight requests, exits with code
// 0, and loses no samples.
func TestSIGTERMUnderLoad(t *testing.T) {
	t.Parallel() // The test mostly waits.
	rnd := newRand(t)
	n := startNode(t, t.TempDir())
	c := client.Duramen(n.URL, "terminated")
	defer c.CloseIdle()
	l := newHistoryLedger(t, rnd, 300, 16)

	sendWithRestarts(t, l, c, rnd, n, func() error { return n.Terminate(startTimeout) })
	l.Verify(t, c, 1)
}

// sendWithRestarts sends all requests of the ledger, and stops and restarts the node -e2e.faults
// times. It also flushes the node at random times.
func sendWithRestarts(t *testing.T, l *ledger.Ledger, c *client.Client, rnd *rand.Rand, n *node, stop func() error) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	sendRnd, flushRnd := forkRand(rnd), forkRand(rnd)
	var stops int
	var flushes requestCounts
	restart := fault{*faultCount, func(rnd *rand.Rand) error {
		if err := stop(); err != nil {
			return fmt.Errorf("stop the node: %w", err)
		}
		stops++
		time.Sleep(randomDuration(rnd, 0, 300*time.Millisecond))
		return n.start()
	}}

	var group errgroup.Group
	group.Go(func() error {
		defer cancel()
		return sendAll(ctx, l, c, sendRnd, loadDuration(), restart)
	})
	group.Go(func() error { return flushRandomly(ctx, c, flushRnd, 2*time.Second, &flushes) })
	require.NoError(t, group.Wait())
	require.Equal(t, max(1, *faultCount), stops)
	t.Logf("%d stops, %d flushes", stops, flushes.succeeded)
}

func forkRand(rnd *rand.Rand) *rand.Rand { return rand.New(rand.NewPCG(rnd.Uint64(), rnd.Uint64())) }

func randomDuration(rnd *rand.Rand, low, high time.Duration) time.Duration {
	return low + time.Duration(rnd.Int64N(int64(high-low)))
}

// promtoolBlockLine matches one block in the output of "promtool tsdb list". The first group is the
// number of samples.
var promtoolBlockLine = regexp.MustCompile(`(?m)^[0-9A-Z]{26} +\d+ +\d+ +\S+ +(\d+) +(\d+) +(\d+)`)

// checkBlocks checks that promtool can read the blocks in dir, and that they contain at least as
// many samples as were acknowledged.
func checkBlocks(t *testing.T, dir string, l *ledger.Ledger) {
	t.Helper()
	promtool := toolPath(t, "promtool")
	out, err := exec.Command(promtool, "tsdb", "list", dir).CombinedOutput()
	require.NoError(t, err, string(out))
	blocks := promtoolBlockLine.FindAllStringSubmatch(string(out), -1)
	require.NotEmpty(t, blocks, string(out))
	samples := 0
	for _, b := range blocks {
		n, err := strconv.Atoi(b[1])
		require.NoError(t, err)
		samples += n
	}
	require.GreaterOrEqual(t, samples, l.Acknowledged()*l.Config().PerRequest,
		"promtool reports fewer samples than were acknowledged")

	out, err = exec.Command(promtool, "tsdb", "analyze", dir).CombinedOutput()
	require.NoError(t, err, string(out))
	require.Contains(t, string(out), "Total Series: ")
	t.Logf("promtool: %d blocks, %d samples", len(blocks), samples)
}
