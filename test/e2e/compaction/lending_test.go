package compaction

import (
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/faultproxy"
	"github.com/duramendb/duramen/test/poll"
)

// queryDays returns the results of queryAll for the given number of days from a new process, which reads
// the newest manifest.
func (w *testEnv) queryDays(days int) (results [][]string) {
	reader := start(w.t, w.t.TempDir(),
		w.args(w.server.Address(), "-compactor.interval=0", "-manifest.reconcile-interval=0")...)
	defer reader.Kill()
	env := &testEnv{reader: client.Duramen(reader.URL, tenantID), blocks: w.blocks}
	defer env.reader.CloseIdle()
	for range days {
		result, err := env.queryAll(w.t.Context())
		require.NoError(w.t, err)
		require.NotEmpty(w.t, result)
		results = append(results, result)
		env.blocks.Start += day
	}
	return results
}

// TestChaosBorrowedJob lets three compactors work on one tenant, and kills one of them while a job runs on
// a borrower. Each of the other two must complete at least a quarter of the jobs.
func TestChaosBorrowedJob(t *testing.T) {
	if *faultCount == 0 {
		t.Skip("requires -e2e.faults")
	}
	t.Run("borrower killed", func(t *testing.T) { killDuringBorrowedJob(t, false) })
	t.Run("owner killed", func(t *testing.T) { killDuringBorrowedJob(t, true) })
}

func killDuringBorrowedJob(t *testing.T, killOwner bool) {
	const days = 12
	w := newTestEnv(t)
	for range days - 1 {
		w.blocks.Start -= day
		w.ship()
	}
	want := w.queryDays(days)

	// No job finishes before the kill. Afterwards, each job takes at least a second.
	killed, point := make(chan struct{}), holdPoints[w.rnd.IntN(3)]
	var held atomic.Int64
	slow := faultproxy.Func("slow", func(rw http.ResponseWriter, r *http.Request, forward http.Handler) {
		held.Add(1)
		select {
		case <-killed:
			time.Sleep(time.Second)
		case <-t.Context().Done():
		}
		forward.ServeHTTP(rw, r)
	})
	w.proxy.SetPlan(func(r faultproxy.Request) faultproxy.Fault {
		if point.matches(w, r) {
			return slow
		}
		return faultproxy.Pass()
	})

	cfg := cluster.Config{Binary: duramenBinary, Dir: t.TempDir(), Args: w.args(w.proxy.Address(),
		"-bucket.filesystem.directory=", "-compactor.interval=1h", "-limits.rollup-interval=0")}
	for i := range 3 {
		cfg.Members = append(cfg.Members, cluster.Member{Name: fmt.Sprint("compactor-", i), Target: "compactor"})
	}
	c, err := cluster.New(cfg)
	require.NoError(t, err)
	t.Cleanup(c.Close)
	require.NoError(t, c.Start(t.Context(), c.Nodes...))
	for _, n := range c.Nodes {
		t.Cleanup(func() { processtest.Cleanup(t, n.Process) })
	}
	metric := func(n *cluster.Node, name string, labels ...string) float64 {
		api := client.Duramen(n.URL(), tenantID)
		defer api.CloseIdle()
		value, err := api.Metric(t.Context(), "duramen_compactor_"+name, labels...)
		require.NoError(t, err)
		return value
	}

	isOwner := func(n *cluster.Node) bool { return metric(n, "borrowed_jobs_total") == 0 }
	poll.Until(t, func() bool {
		return held.Load() >= 3 && len(slices.DeleteFunc(slices.Clone(c.Nodes), isOwner)) == 2
	}, waitTimeout, 100*time.Millisecond, "two compactors must borrow a job")
	victim := slices.IndexFunc(c.Nodes, func(n *cluster.Node) bool { return isOwner(n) == killOwner })
	require.NoError(t, c.Nodes[victim].Crash())
	close(killed)
	survivors := slices.Delete(slices.Clone(c.Nodes), victim, victim+1)

	poll.Until(t, func() bool {
		if killOwner { // A new owner would find the tenant only at its next listing of the bucket.
			requestRun(t, survivors[0])
		}
		m, err := w.owner.Refresh(t.Context(), tenantID)
		require.NoError(t, err)
		return len(m.Blocks) == days
	}, 2*waitTimeout, time.Second, "each day must become one block")
	require.Equal(t, want, w.queryDays(days))

	const done = `outcome="done"`
	total := metric(survivors[0], "jobs_total", done) + metric(survivors[1], "jobs_total", done)
	lent := metric(survivors[0], "lent_jobs_total", done) + metric(survivors[1], "lent_jobs_total", done)
	t.Logf("the owner ran %v jobs, and the borrower ran %v", total-lent, lent)
	require.GreaterOrEqual(t, min(lent, total-lent), total/4)
}

// requestRun requests a compaction of the tenant. The node forwards the request to the owner.
func requestRun(t *testing.T, n *cluster.Node) {
	c := client.Duramen(n.URL(), tenantID)
	defer c.CloseIdle()
	_, err := c.TryPost(t.Context(), "/compactor/run?tenant="+tenantID)
	require.NoError(t, err)
}
