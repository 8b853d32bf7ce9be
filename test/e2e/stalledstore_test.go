package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/ledger"
	"github.com/duramendb/duramen/test/faultproxy"
	"github.com/duramendb/duramen/test/poll"
)

const (
	// stalledTimeout is the query timeout in TestStalledObjectStorage, and stalledShutdown is the
	// shutdown timeout.
	stalledTimeout  = 2 * time.Second
	stalledShutdown = 2 * time.Second
	// lastWrites is the sum of the timeouts for the metric usage and the receipt, which a stopping node writes.
	lastWrites = 4 * time.Second
	// concurrentQueries is the number of queries that need object storage at the same time.
	concurrentQueries = 64
	// writeInterval is both the delay between writes and the interval between their samples, so
	// that no sample is in the future.
	writeInterval = 20 * time.Millisecond
)

// stalledPhase returns the duration of each of the three phases in which TestStalledObjectStorage
// runs traffic while the S3 server is stalled.
func stalledPhase() time.Duration { return max(20*time.Second, loadDuration()) / 8 }

// TestStalledObjectStorage uses an S3 server that stops responding. Writes and queries for recent
// samples must keep working while many other queries wait for the bucket. Each waiting query must
// fail within its timeout, with a 503 that names the bucket. Goroutines must not accumulate,
// SIGTERM must stop the node within its timeouts, and the node must start without the
// bucket. All data must be available once the server recovers.
func TestStalledObjectStorage(t *testing.T) {
	store := startStore(t)
	n := startNode(t, t.TempDir(), store.args("-querier.timeout="+stalledTimeout.String(),
		"-server.shutdown-timeout="+stalledShutdown.String(), "-bucket.s3.stall-timeout=5s",
		"-chunkstore.disk-cache.max-bytes=0",
		"-chunkstore.memory.directories-fraction=0", "-chunkstore.memory.pages-fraction=0",
		// Disable compaction, so that every manifest version adds a block at any time of day.
		"-compactor.interval=0")...)
	c := client.Duramen(n.URL, "stalled")
	defer c.CloseIdle()
	s := newStalledScenario(t, store, c)
	before, err := c.Metric(t.Context(), "go_goroutines")
	require.NoError(t, err)

	store.proxy.SetPlan(faultproxy.Always(faultproxy.Stall(nil)))
	for _, concurrent := range []bool{true, false} {
		n := s.next
		s.bucketErrors.Store(0)
		s.queueTimeouts.Store(0)
		require.NoError(t, s.runPhase(t, concurrent))
		t.Logf("%d writes, each followed by a query for recent samples; %d query errors named the bucket, %d queries "+
			"timed out in the queue", s.next-n, s.bucketErrors.Load(), s.queueTimeouts.Load())
		require.Greater(t, s.next, n+1)
		require.Positive(t, s.bucketErrors.Load())
		require.True(t, concurrent || s.queueTimeouts.Load() == 0,
			"the error of a query that was not queued does not name the bucket")
	}
	poll.Until(t, func() bool {
		c.CloseIdle()
		after, err := c.Metric(t.Context(), "go_goroutines")
		return err == nil && after < before+10
	}, startTimeout, retryInterval, "goroutines leaked")

	// Stop the node while queries and a flush are waiting for the S3 server.
	var waiting errgroup.Group
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for range concurrentQueries {
		waiting.Go(func() error { _ = s.queryOld(ctx); return nil })
	}
	waiting.Go(func() error { flush(ctx, c); return nil })
	poll.Until(t, func() bool { return store.proxy.Active() > 1 }, startTimeout, retryInterval)
	begin := time.Now()
	require.NoError(t, n.Terminate(startTimeout))
	t.Logf("stopped within %s", time.Since(begin))
	require.Less(t, time.Since(begin), stalledShutdown+lastWrites+3*time.Second)
	cancel()
	require.NoError(t, waiting.Wait())

	require.NoError(t, n.start(), "the node must start without the bucket")
	// The first API request builds the router, which can take a second with the race detector. The phase
	// must measure only the wait for the bucket. This request reads no manifest.
	require.NoError(t, c.GetAPI(t.Context(), "/api/v1/format_query?query=up", new(string)))
	c.OnWarning = func(text string) {
		if !strings.Contains(text, "deleted samples may be shown") {
			t.Error(text)
		}
	}
	require.NoError(t, s.runPhase(t, false))
	store.proxy.SetPlan(nil)
	poll.Until(t, func() bool { return flush(t.Context(), c) }, startTimeout, retryInterval)
	c.OnWarning = nil
	s.past.Verify(t, c, 1)
	s.present.Verify(t, c, 1)
	store.check(t, c.Tenant)
}

// stalledScenario writes to and queries a node that has old samples in the bucket and recent
// samples in the head. Samples older than the tenant's local directory are always read from the
// bucket, because they may have been written to a disk that was lost. The past ledger lies entirely
// in that range. The present ledger is written during the test.
type stalledScenario struct {
	past, present *ledger.Ledger
	c             *client.Client
	store         *s3Store
	next          int          // Next scrape of the present ledger to send.
	bucketErrors  atomic.Int64 // Queries whose error named the bucket.
	queueTimeouts atomic.Int64 // Queries that timed out while waiting for a concurrency slot.
}

func newStalledScenario(t *testing.T, store *s3Store, c *client.Client) *stalledScenario {
	t.Helper()
	rnd := newRand(t)
	s := &stalledScenario{past: newHistoryLedger(t, rnd, 100, 8), c: c, store: store}
	for scrape := range s.past.Scrapes() {
		ok, err := s.past.Push(t.Context(), c, scrape, 0)
		require.NoError(t, err)
		require.True(t, ok)
	}
	require.True(t, flush(t.Context(), c))
	poll.Until(t, func() bool { // On a busy machine, a query may exceed the short timeout.
		return s.past.CheckPod(t.Context(), c, 0, 0, s.past.Scrapes()-1) == nil
	}, startTimeout, retryInterval)
	s.present = ledger.New(t, loadplan.Config{
		Seed: rnd.Uint64(), Series: 8 * seriesgen.SeriesPerPod, Start: client.Now(), Interval: writeInterval,
		Scrapes: 100 + int(3*stalledPhase()/writeInterval), PerRequest: 8 * seriesgen.SeriesPerPod,
	})
	return s
}

// writeAndQuery sends the next scrape of the present ledger and queries the most recent scrapes. It
// returns an error if the two together take longer than the query timeout.
func (s *stalledScenario) writeAndQuery(ctx context.Context) error {
	begin, scrape := time.Now(), s.next
	s.next++
	ok, err := s.present.Push(ctx, s.c, scrape, 0)
	if err != nil || !ok {
		return errors.Join(err, fmt.Errorf("scrape %d was not acknowledged", scrape))
	}
	pod := scrape % s.present.Pods()
	if err := s.present.CheckPod(ctx, s.c, pod, max(0, scrape-10), scrape); err != nil {
		return err
	}
	if d := time.Since(begin); d > stalledTimeout {
		return fmt.Errorf("write and query for recent samples took %s", d)
	}
	return nil
}

// runPhase writes and queries recent samples for the duration of one phase. Meanwhile it runs
// queries for old samples, which need the bucket: concurrentQueries at a time if concurrent is
// true, and one at a time otherwise.
func (s *stalledScenario) runPhase(t *testing.T, concurrent bool) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), stalledPhase())
	defer cancel()
	var group errgroup.Group
	for range map[bool]int{true: concurrentQueries, false: 1}[concurrent] {
		group.Go(func() error {
			for {
				if err := s.queryOld(t.Context()); err != nil || ctx.Err() != nil {
					return err
				}
			}
		})
	}
	group.Go(func() error {
		for service.Wait(ctx, writeInterval) == nil {
			if err := s.writeAndQuery(t.Context()); err != nil {
				return err
			}
		}
		return nil
	})
	return group.Wait()
}

// queryOld queries old samples, which requires the bucket. It returns an error unless the query
// fails in time with 503.
func (s *stalledScenario) queryOld(ctx context.Context) error {
	begin := time.Now()
	err := s.past.CheckPod(ctx, s.c, 1, 0, s.past.Scrapes()-1)
	var failed *client.QueryError
	switch took := time.Since(begin); {
	case !errors.As(err, &failed) || failed.Status != http.StatusServiceUnavailable:
		return fmt.Errorf("query for old samples: %w", err)
	case took > stalledTimeout+5*time.Second: // Allow for a busy machine.
		return fmt.Errorf("query failed only after %s", took)
	}
	if strings.Contains(failed.Text, s.store.bucket) {
		s.bucketErrors.Add(1)
	} else {
		s.queueTimeouts.Add(1)
	}
	return nil
}
