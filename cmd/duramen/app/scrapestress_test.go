package app

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/testseed"
)

// stressTimeout is how long a request may take before the test reports a deadlock.
const stressTimeout = 2 * time.Minute

// TestScrapesDoNotBlockOtherWork scrapes /metrics without a pause while tenants, rules, blocks and
// members are added and removed. Every request and every scrape must complete.
func TestScrapesDoNotBlockOtherWork(t *testing.T) {
	if testing.Short() {
		t.Skip("takes several CPU-seconds")
	}

	c := newCluster(t)
	n := c.start("node-0", "", roleAll, "-ring.replication-factor=1")
	n.client.Timeout = stressTimeout
	request := func(method, path, tenantID, body string) {
		t.Helper()
		res := n.do(method, path, strings.NewReader(body), tenant.HeaderName, tenantID)
		require.Less(t, res.status, 300, "%s %s: %s", method, path, res.body)
	}

	ctx, stop := context.WithCancel(t.Context())
	var scrapers sync.WaitGroup
	var scrapes atomic.Int64
	defer scrapers.Wait()
	defer stop()
	for range 2 {
		scrapers.Go(func() {
			for ctx.Err() == nil {
				if err := scrapeOnce(n); err != nil {
					t.Error(err)
					return
				}
				scrapes.Add(1)
			}
		})
	}

	// An empty write creates a tenant's counters without opening a TSDB. After the first rounds, the
	// counters exceed the 1,000 metrics that a scrape buffers.
	const emptyWritesPerRound = 400
	for round := range testseed.Rounds(4) {
		id, member := fmt.Sprint("team-", round), fmt.Sprint("querier-", round)
		joined := c.start(member, "", roleQuerier, "-ring.replication-factor=1")
		c.waitActive()

		for i := range emptyWritesPerRound {
			request(http.MethodPost, "/api/v1/push", fmt.Sprintf("empty-%d-%d", round, i), "\x00")
		}
		now := time.Now()
		res := n.push("/api/v1/push", id, "m", 1, now)
		require.Less(t, res.status, 300, res.body)
		request(http.MethodPost, "/prometheus/config/v1/rules/ns", id, ruleGroup)
		request(http.MethodPost, "/ingester/flush?wait=true&tenant="+id, id, "")
		request(http.MethodPost, "/compactor/run?wait=true&tenant="+id, id, "")
		require.Equal(t, "1", n.query(id, "m", now))
		request(http.MethodDelete, "/prometheus/config/v1/rules/ns", id, "")
		request(http.MethodPost, "/compactor/delete_tenant", id, "")

		joined.stop()
		delete(c.nodes, member)
	}
	require.Positive(t, scrapes.Load())
}

// scrapeOnce reads /metrics. Unlike node.do, it may be called from any goroutine.
func scrapeOnce(n *node) error {
	req, err := http.NewRequestWithContext(n.t.Context(), http.MethodGet, n.url+"/metrics", nil)
	if err != nil {
		return err
	}
	res, err := n.client.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("scrape returned %s", res.Status)
	}
	_, err = io.Copy(io.Discard, res.Body)
	return err
}
