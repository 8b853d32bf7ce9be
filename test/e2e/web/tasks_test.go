package web

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/deploy/demo/shop"
	"github.com/duramendb/duramen/test/e2e/cluster"
)

// Each test in this file completes an operator task using only the web UI.

// TestFindSlowEndpoint opens a metric from its tile, Shift-drags over the anomaly, and finds the
// slow endpoint in the breakdown by label.
func TestFindTheEndpointThatGotSlow(t *testing.T) {
	p := open(t, server.URL, "/?tenant="+shop.Shop, desk)
	// Some requests have taken a second for the last 30 minutes.
	p.click(`article a[title^="http_request_duration_seconds"]`, "")
	p.await("a heat map", `all(".u-over").length`)
	p.settle()
	p.picture("task-slow-1-graph")
	p.drag(0.55, 0.98, chromedp.ButtonModifiers(chromedp.ModifierShift))
	p.await("the metric", `all("article a[title^=http_request_duration_seconds]").length`)
	p.picture("task-slow-2-changed")
	p.click(`article:has([title^="http_request_duration_seconds"]) .breakdown-button`, "Breakdown")
	p.await("the endpoint first", fmt.Sprintf(`all("dialog td")[0]?.innerText === "handler=%s"`, shop.SlowHandler))
	p.picture("task-slow-3-part")
	var around []string
	for minutes := range 9 {
		around = append(around, day.IncidentStart.Add(time.Duration(minutes-3)*time.Minute).Format("15:04"))
	}
	require.Contains(t, around, eval[string](p, `all("dialog td")[3].innerText`))
}

// TestFindTenantWithSeriesGrowth sorts the tenants by growth and expands the first row.
func TestFindTheTenantThatDoubled(t *testing.T) {
	p := open(t, server.URL, "/tenants", desk)
	p.click("th button", "Growth")
	p.await("the tenant", fmt.Sprintf(`all("tbody tr")[0].innerText.includes(%q)`, shop.Games))
	require.Contains(t, eval[string](p, `all("tbody tr")[0].innerText`), "+100 %")
	p.click("tbody tr", shop.Games)
	p.reads("room_players")
	p.picture("task-doubled-tenant")
}

// TestFindBlocksByMonth filters the Storage page by month and opens the details of a block.
func TestWhichBlocksHoldMarch(t *testing.T) {
	p := open(t, server.URL, "/storage?tenant="+archive, desk)
	p.settle()
	p.click(`input[aria-label="Time range"]`, "")
	p.enter("2026-03")
	p.reads("2 blocks in 2026-03")
	p.click("tbody tr", "12 Mar 2026")
	p.await("the compaction state", `all("[aria-label='Block details']", "the day has no other block").length`)
	p.picture("task-march")
}

// TestStopExpensiveQuery stops a running query on the Activity page and confirms the dialog.
func TestStopTheQueryThatHurts(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	// This query would take about 20 minutes of CPU time.
	hurts := url.Values{"query": {`sum(quantile_over_time(0.5, (http_requests_total * 1.5)[2h:1s]))`}, "step": {"1"}}
	hurts.Set("start", fmt.Sprint(time.Now().Add(-time.Hour).Unix()))
	hurts.Set("end", fmt.Sprint(time.Now().Unix()))
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, server.URL+"/prometheus/api/v1/query_range", strings.NewReader(hurts.Encode()))
	require.NoError(t, err)
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	r.Header.Set("X-Scope-OrgID", shop.Shop)
	r.Header.Set("X-Dashboard-Uid", "<b>overview</b>")
	answered := make(chan int, 1)
	go func() {
		status := 0
		if resp, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(r); err == nil {
			status = resp.StatusCode
			resp.Body.Close()
		}
		answered <- status
	}()

	p := open(t, server.URL, "/activity", desk)
	p.await("the query", `all(".running tr", "quantile_over_time").length`)
	require.Contains(t, eval[string](p, `all(".running tr", "quantile_over_time")[0].innerText`), "<b>overview</b>")
	p.picture("task-stop")
	p.click(".running button", "Stop")
	p.click("dialog[open] button.main", "Stop")
	select {
	case status := <-answered:
		require.GreaterOrEqual(t, status, 400)
	case <-time.After(patience):
		require.Fail(t, "the query was not stopped")
	}
	p.await("the query to disappear", `!all(".running tr", "quantile_over_time").length`)
}

// TestClusterPageShowsZoneRestartSafety checks the summary of the Cluster page with all zones up
// and with one zone down.
func TestMayAZoneBeRestarted(t *testing.T) {
	c, err := cluster.New(cluster.Config{Binary: duramenBinary, Dir: t.TempDir(), Args: []string{"-log.level=warn"}, Members: []cluster.Member{
		{Name: "node-a-0", Target: "all", Zone: "a"}, {Name: "node-b-0", Target: "all", Zone: "b"}, {Name: "node-c-0", Target: "all", Zone: "c"},
	}})
	require.NoError(t, err)
	t.Cleanup(c.Close)
	ctx, cancel := context.WithTimeout(t.Context(), 3*patience)
	defer cancel()
	require.NoError(t, c.Start(ctx, c.Nodes...))

	p := open(t, c.Nodes[0].URL(), "/cluster", desk)
	p.reads("Any one zone can fail or be restarted")
	p.picture("task-cluster")
	c.Nodes[2].Kill()
	p.reads("Do not restart another zone")
	p.reads("down for")
	p.picture("task-cluster-zone-down")
}
