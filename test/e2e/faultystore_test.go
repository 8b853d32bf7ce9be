package e2e

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/test/e2e/bucketcheck"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/ledger"
	"github.com/duramendb/duramen/test/faultproxy"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/s3test"
)

// s3Store is an S3 server with a bucket for one node. A fault-injecting proxy sits between the node
// and the server.
type s3Store struct {
	*s3test.Server
	proxy  *faultproxy.Proxy
	bucket string
}

func startStore(t *testing.T) *s3Store {
	t.Helper()
	server := s3test.Start(t, s3test.Options{})
	return &s3Store{server, faultproxy.Start(t, server.Address(), nil), server.NewBucket(t)}
}

// args returns the flags that make a node use the bucket through the proxy, followed by more.
func (s *s3Store) args(more ...string) []string {
	return append([]string{
		"-bucket.backend=s3", "-bucket.s3.endpoint=" + s.proxy.Address(), "-bucket.s3.bucket-name=" + s.bucket,
		"-bucket.s3.region=" + s3test.Region, "-bucket.s3.insecure",
		"-bucket.s3.access-key-id=" + s3test.AccessKey, "-bucket.s3.secret-access-key=" + s3test.SecretKey,
	}, more...)
}

// check verifies the consistency of a tenant's objects in the bucket. It bypasses the S3 server and
// reads the files in which the server stores the objects.
func (s *s3Store) check(t *testing.T, tenant string) bucketcheck.Report {
	t.Helper()
	b, err := bucket.NewFilesystem(s.BucketDir(s.bucket))
	require.NoError(t, err)
	defer func() { require.NoError(t, b.Close()) }()
	r, err := bucketcheck.Check(t.Context(), b, tenant)
	require.NoError(t, err)
	return r
}

// TestObjectStorageFaults runs writes, head compactions, uploads and queries while 20% of the S3
// requests fail with a mix of all fault types. Both the node and the S3 server are killed
// repeatedly. No query may return incomplete results. At the end, every acknowledged sample must be
// returned exactly once, both from the head and from the bucket.
func TestObjectStorageFaults(t *testing.T) {
	t.Parallel() // The test mostly waits.
	rnd := newRand(t)
	store := startStore(t)
	store.proxy.SetPlan(faultproxy.Seeded(rnd.Uint64(), 0.2, 0.3))
	n := startNode(t, t.TempDir(), store.args("-bucket.s3.stall-timeout=300ms", "-bucket.s3.part-size-bytes=5242880",
		"-querier.timeout=20s", "-chunkstore.disk-cache.max-bytes=0", "-chunkstore.memory.directories-fraction=0.0001",
		// Without compaction, every manifest version adds a block.
		"-limits.out-of-order-time-window=3h", "-compactor.interval=0")...)
	c := client.Duramen(n.URL, "faults")
	defer c.CloseIdle()
	l := newHistoryLedger(t, rnd, 400, 16)

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var group errgroup.Group
	var queries, flushes requestCounts
	kills := max(1, *faultCount*2/5) // Uploads need more time between kills than in the other tests.
	killNode := fault{kills, func(*rand.Rand) error {
		return errors.Join(n.Crash(), n.start())
	}}
	killStore := fault{kills, func(rnd *rand.Rand) error {
		store.Kill()
		time.Sleep(randomDuration(rnd, 0, time.Second))
		return store.Restart()
	}}
	sendRnd, queryRnd, flushRnd := forkRand(rnd), forkRand(rnd), forkRand(rnd)
	group.Go(func() error {
		defer cancel()
		return sendAll(ctx, l, c, sendRnd, loadDuration()*3/4, killNode, killStore)
	})
	group.Go(func() error {
		for service.Wait(ctx, retryInterval) == nil {
			if err := checkRandomPod(ctx, l, c, queryRnd, &queries); err != nil {
				return err
			}
		}
		return nil
	})
	group.Go(func() error { return flushRandomly(ctx, c, flushRnd, time.Second, &flushes) })
	require.NoError(t, group.Wait())
	t.Logf("%d kills, %d of %d flushes succeeded, %d of %d queries succeeded, %d S3 requests; faults: %v",
		kills, flushes.succeeded, flushes.attempted, queries.succeeded, queries.attempted, store.proxy.Total(),
		store.proxy.Faults())
	require.Positive(t, queries.succeeded)

	store.proxy.SetPlan(nil)
	l.Verify(t, c, 1)
	poll.Until(t, func() bool { return flush(t.Context(), c) }, startTimeout, retryInterval)
	l.Verify(t, c, 3)
	n.killAndRestart()
	l.Verify(t, c, 3)
	r := store.check(t, "faults")
	require.LessOrEqual(t, len(r.Unlisted), kills, "each kill may leave one block behind: %v", r.Unlisted)
	checkBlocks(t, store.BucketDir(store.bucket)+"/faults", l)
}

// requestCounts counts attempted and successful requests.
type requestCounts struct{ attempted, succeeded int }

// checkRandomPod queries all samples of a random pod and records the attempt in n. It returns an
// error if the result contradicts the ledger or if the query fails with an unexpected status.
// Transport errors, 503 responses and corrupt objects are tolerated.
func checkRandomPod(ctx context.Context, l *ledger.Ledger, c *client.Client, rnd *rand.Rand, n *requestCounts) error {
	pod := rnd.IntN(l.Pods())
	err := l.CheckPod(ctx, c, pod, 0, l.Scrapes()-1)
	n.attempted++
	var wrong *ledger.MismatchError
	var failed *client.QueryError
	switch {
	case err == nil:
		n.succeeded++
	case errors.As(err, &wrong):
		return err
	case errors.As(err, &failed) && failed.Status != http.StatusServiceUnavailable &&
		!strings.Contains(failed.Text, "object is corrupt"): // The proxy corrupted both the read and its retry.
		return err
	}
	return nil
}
