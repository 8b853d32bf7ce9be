package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/ledger"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/poll"
)

// startWithGateways starts a node that reads a filesystem bucket through store-gateways. The returned function
// starts a store-gateway, and waits until the node knows it.
func startWithGateways(t *testing.T, bucket string, args ...string) (*node, func(id string, args ...string) *node) {
	t.Helper()
	nodeFlags, gatewayFlags, err := process.GatewayRing()
	require.NoError(t, err)
	bucketFlag := "-bucket.filesystem.directory=" + bucket
	n := startNode(t, t.TempDir(), slices.Concat(nodeFlags, args, []string{bucketFlag})...)

	return n, func(id string, args ...string) *node {
		port, err := process.FreePort()
		require.NoError(t, err)
		gateway := startNode(t, t.TempDir(), slices.Concat(gatewayFlags, args, []string{
			bucketFlag, "-ring.instance-id=" + id, "-server.grpc-listen-address=127.0.0.1:" + strconv.Itoa(port),
		})...)
		awaitGateway(t, n, id)
		return gateway
	}
}

// awaitGateway waits until the node can use a store-gateway.
func awaitGateway(t *testing.T, n *node, id string) {
	t.Helper()
	c := client.Duramen(n.URL, "")
	defer c.CloseIdle()
	require.Eventually(t, func() bool {
		status, err := c.Get(t.Context(), "/store-gateway/status")
		return err == nil && strings.Contains(status.Body, id)
	}, startTimeout, retryInterval)
}

// TestStoreGateways runs a node that reads blocks through two store-gateways. First one and then
// both are killed while queries run. Every query must return the correct result or fail with 503. A
// restarted store-gateway must be used again.
func TestStoreGateways(t *testing.T) {
	t.Parallel() // The test mostly waits.
	bucket := filepath.Join(t.TempDir(), "bucket")
	// Compaction is disabled so that there are enough blocks for both store-gateways at any time of
	// day.
	noCompaction := "-compactor.interval=0"
	n, startGateway := startWithGateways(t, bucket, noCompaction)
	a, b := startGateway("gateway-a"), startGateway("gateway-b")
	c := client.Duramen(n.URL, "far")
	defer c.CloseIdle()

	const scrapes, pods = 100, 16
	start := time.Now().Add(-30 * time.Hour) // All samples are too old to be queried from ingesters.
	l := ledger.New(t, loadplan.Config{
		Seed: newRand(t).Uint64(), Series: pods * seriesgen.SeriesPerPod, Histograms: true,
		Start: start.UnixMilli(), Interval: 17 * time.Hour / scrapes,
		Scrapes: scrapes, PerRequest: 8 * seriesgen.SeriesPerPod,
	})
	for scrape := range l.Scrapes() {
		for chunk := range l.Chunks() {
			ok, err := l.Push(t.Context(), c, scrape, chunk)
			require.NoError(t, err)
			require.True(t, ok)
		}
	}
	require.True(t, flush(t.Context(), c))
	l.Verify(t, c, 1)

	// A single node reads the same blocks without store-gateways. It would warn in the bucket of a cluster.
	var copied string
	poll.Until(t, func() error { // The copy fails if the node renames a file meanwhile.
		copied = t.TempDir()
		return os.CopyFS(filepath.Join(copied, "far"), os.DirFS(filepath.Join(bucket, "far")))
	}, startTimeout, retryInterval)
	standalone := startNode(t, t.TempDir(), "-bucket.filesystem.directory="+copied, noCompaction)
	direct := client.Duramen(standalone.URL, "far")
	defer direct.CloseIdle()
	requireSameResponses(t, c, direct, start, start.Add(17*time.Hour))
	require.Positive(t, sentSeries(t, a))
	require.Positive(t, sentSeries(t, b))

	load := startQueryLoad(t, l, c)
	load.awaitSuccesses(12)
	a.Kill()
	load.awaitSuccesses(12) // Only b serves these queries.
	require.NoError(t, a.start())
	load.awaitSuccesses(12)
	require.Zero(t, load.unavailable.Load(), "one store-gateway must be enough, even for queries in flight")
	b.Kill()
	a.Kill()
	load.awaitFailures()
	require.NoError(t, b.start())
	load.awaitSuccesses(12)
	require.NoError(t, a.start())
	load.stop()
	t.Logf("%d queries returned correct results, %d failed with 503", load.succeeded.Load(), load.unavailable.Load())

	poll.Until(t, func() bool {
		requireSameResponses(t, c, direct, start, start.Add(17*time.Hour))
		return sentSeries(t, a) > 0 && sentSeries(t, b) > 0
	}, startTimeout, retryInterval, "both store-gateways must be used again")
	l.Verify(t, c, 2)
}

func sentSeries(t *testing.T, gateway *node) float64 {
	t.Helper()
	c := client.Duramen(gateway.URL, "")
	defer c.CloseIdle()
	v, err := c.Metric(t.Context(), "duramen_storegateway_sent_series_total")
	require.NoError(t, err)
	return v
}

// requireSameResponses sends the same API requests to two nodes and requires equal responses.
func requireSameResponses(t *testing.T, actual, reference *client.Client, mint, maxt time.Time) {
	t.Helper()
	span := fmt.Sprintf("start=%d&end=%d", mint.Unix(), maxt.Unix())
	for _, path := range []string{
		"/api/v1/query_range?step=900&query=count+by(job)(last_over_time({__name__=~\".%2B\"}[1h]))&" + span,
		"/api/v1/query_range?step=3600&query=topk(3,count+by(__name__)({pod!=\"\"}))&" + span,
		"/api/v1/series?match[]={__name__=~\".*total\"}&" + span,
		"/api/v1/labels?" + span,
		"/api/v1/label/pod/values?" + span,
		"/api/v1/label/__name__/values?match[]={pod=~\".*[02468]\"}&" + span,
	} {
		var want, got json.RawMessage
		require.NoError(t, reference.GetAPI(t.Context(), path, &want), path)
		require.NoError(t, actual.GetAPI(t.Context(), path, &got), path)
		require.JSONEq(t, string(want), string(got), path)
		require.Greater(t, len(got), 50, path)
	}
}

// queryLoad runs concurrent queries, each for all samples of one pod, until it is stopped. It
// counts correct results and 503 responses.
type queryLoad struct {
	t                      *testing.T
	cancel                 context.CancelFunc
	group                  *errgroup.Group
	ctx                    context.Context
	succeeded, unavailable atomic.Int64
}

func startQueryLoad(t *testing.T, l *ledger.Ledger, c *client.Client) *queryLoad {
	ctx, cancel := context.WithCancel(t.Context())
	group, ctx := errgroup.WithContext(ctx)
	q := &queryLoad{t: t, cancel: cancel, group: group, ctx: ctx}
	t.Cleanup(cancel)
	for i := range 4 {
		group.Go(func() error {
			for n := i; ctx.Err() == nil; n++ {
				pod := n % l.Pods()
				err := l.CheckPod(ctx, c, pod, 0, l.Scrapes()-1)
				var failed *client.QueryError
				switch {
				case err == nil:
					q.succeeded.Add(1)
				case ctx.Err() != nil:
				case errors.As(err, &failed) && failed.Status == http.StatusServiceUnavailable:
					q.unavailable.Add(1)
				default:
					return err
				}
			}
			return nil
		})
	}
	return q
}

// awaitSuccesses waits until n more queries have returned the correct result.
func (q *queryLoad) awaitSuccesses(n int64) { q.awaitMore(&q.succeeded, n) }

// awaitFailures waits until four more queries have failed with 503.
func (q *queryLoad) awaitFailures() { q.awaitMore(&q.unavailable, 4) }

func (q *queryLoad) awaitMore(count *atomic.Int64, n int64) {
	q.t.Helper()
	want := count.Load() + n
	poll.Until(q.t, func() bool { return count.Load() >= want || q.ctx.Err() != nil },
		startTimeout, time.Millisecond)
	require.NoError(q.t, context.Cause(q.ctx))
}

func (q *queryLoad) stop() {
	q.t.Helper()
	q.cancel()
	require.NoError(q.t, q.group.Wait())
}
