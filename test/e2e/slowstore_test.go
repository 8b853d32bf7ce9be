package e2e

import (
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/ledger"
	"github.com/duramendb/duramen/test/faultproxy"
	"github.com/duramendb/duramen/test/poll"
)

// maxRSS is the memory that a node may use while many queries wait for faulty object storage.
// Measured peaks were 70 to 175 MiB, and 315 MiB on an overloaded machine.
const maxRSS = 512 << 20

// TestSlowObjectStorageKeepsMemoryBounded runs 64 concurrent queries over uncached blocks.
// Meanwhile the S3 server stalls in the middle of responses, responds very slowly, or returns large
// error pages. The node's memory must stay bounded, and every query must return a complete result
// or 503. Queries must succeed again once the faults stop.
func TestSlowObjectStorageKeepsMemoryBounded(t *testing.T) {
	store := startStore(t)
	n := startNode(t, t.TempDir(), store.args("-querier.timeout=3s", "-querier.max-concurrent=64",
		"-bucket.s3.stall-timeout=2s", "-chunkstore.disk-cache.max-bytes=0",
		"-chunkstore.memory.directories-fraction=0", "-chunkstore.memory.pages-fraction=0")...)
	c := client.Duramen(n.URL, "slow")
	defer c.CloseIdle()
	l := newHistoryLedger(t, newRand(t), 150, concurrentQueries)
	for scrape := range l.Scrapes() {
		for chunk := range l.Chunks() {
			ok, err := l.Push(t.Context(), c, scrape, chunk)
			require.NoError(t, err)
			require.True(t, ok)
		}
	}
	require.True(t, flush(t.Context(), c))
	n.killAndRestart() // Restart so that the peak RSS excludes ingestion.

	for name, plan := range map[string]faultproxy.Plan{
		"stalls in every response": faultproxy.Always(faultproxy.Cut(0.9, faultproxy.Stall(nil))),
		"responds slowly":          faultproxy.Always(faultproxy.Drip(4<<10, 20*time.Millisecond)),
		"stalls in chunk reads": func(r faultproxy.Request) faultproxy.Fault {
			if strings.Contains(r.Key, "/chunks/") {
				return faultproxy.Cut(0.5, faultproxy.Stall(nil))
			}
			return faultproxy.Pass()
		},
		"returns large error pages": faultproxy.Always(faultproxy.Respond(503,
			strings.Repeat("<p>Overload</p>\n", 1<<18))),
	} {
		store.proxy.ClearFaults()
		store.proxy.SetPlan(plan)
		var succeeded int
		poll.Until(t, func() bool { // On a busy machine, all queries can time out before they reach the fault.
			succeeded = queryConcurrently(t, l, c)
			return len(store.proxy.Faults()) > 0
		}, startTimeout, retryInterval, name)
		used, err := n.Usage()
		require.NoError(t, err)
		t.Logf("S3 server %s: %d of %d queries succeeded, %d S3 requests, peak RSS so far %d MiB",
			name, succeeded, concurrentQueries, store.proxy.Total(), used.Peak>>20)
		if !*race { // The race detector multiplies memory use. `make test` checks the bound without it.
			require.Less(t, used.Peak, int64(maxRSS))
		}
	}
	store.proxy.SetPlan(nil)
	poll.Until(t, func() bool { return store.proxy.Active() == 0 }, startTimeout, retryInterval,
		"the node must cancel its S3 requests")
	l.Verify(t, c, 8)
}

// queryConcurrently runs concurrentQueries queries at once, each for all samples of one pod, and
// returns the number that succeeded. Any error other than a 503 response fails the test.
func queryConcurrently(t *testing.T, l *ledger.Ledger, c *client.Client) (succeeded int) {
	t.Helper()
	results := make(chan error, concurrentQueries)
	var group errgroup.Group
	for i := range concurrentQueries {
		group.Go(func() error {
			err := l.CheckPod(t.Context(), c, i%l.Pods(), 0, l.Scrapes()-1)
			results <- err
			var failed *client.QueryError
			if errors.As(err, &failed) && failed.Status == http.StatusServiceUnavailable {
				return nil
			}
			return err
		})
	}
	require.NoError(t, group.Wait())
	close(results)
	for err := range results {
		if err == nil {
			succeeded++
		}
	}
	return succeeded
}
