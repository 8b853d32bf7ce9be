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
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/deploy/demo/shop"
	"github.com/duramendb/duramen/test/e2e/cluster"
)

// Each test in this file completes an operator task using only the web UI.

// TestFindSlowEndpoint opens a metric from its tile, Shift-drags over the anomaly, and finds the
// slow endpoint in the breakdown by label.
func TestFindSlowEndpoint(t *testing.T) {
	p := open(t, server.URL, "/?tenant="+shop.Shop, desktop)
	// Some requests have taken a second for the last 30 minutes.
	p.click(`article a[title^="http_request_duration_seconds"]`, "")
	p.await("a heat map", `all("main.query .u-over").length`)
	p.settle()
	p.screenshot("task-slow-1-graph")
	p.drag(0.55, 0.98, chromedp.ButtonModifiers(chromedp.ModifierShift))
	p.await("the metric", `all("article a[title^=http_request_duration_seconds]").length`)
	p.settle() // Tiles move while further changes are found.
	p.screenshot("task-slow-2-changed")
	p.click(`article:has([title^="http_request_duration_seconds"]) .breakdown-button`, "Breakdown")
	p.await("the endpoint first", fmt.Sprintf(`all("dialog td")[0]?.innerText === "handler=%s"`, shop.SlowHandler))
	p.screenshot("task-slow-3-part")
	var around []string
	for minutes := range 9 {
		around = append(around, scenario.IncidentStart.Add(time.Duration(minutes-3)*time.Minute).Format("15:04"))
	}
	require.Contains(t, around, eval[string](p, `all("dialog td")[3].innerText`))
}

// TestFindTenantWithSeriesGrowth sorts the tenants by growth and expands the first row.
func TestFindTenantWithSeriesGrowth(t *testing.T) {
	p := open(t, server.URL, "/tenants", desktop)
	p.click("th button", "Growth")
	p.await("the tenant", fmt.Sprintf(`all("tbody tr")[0].innerText.includes(%q)`, shop.Games))
	require.Contains(t, eval[string](p, `all("tbody tr")[0].innerText`), "+100 %")
	p.click("tbody tr", shop.Games)
	p.awaitText("room_players")
	p.screenshot("task-doubled-tenant")
}

// TestFindLeaderOfHAPair opens the details of a tenant to which two replicas have written.
func TestFindLeaderOfHAPair(t *testing.T) {
	const tenant = "paired"
	for _, replica := range []string{"prometheus-1", "prometheus-0"} {
		push(t, tenant, &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{{
			Labels: []prompb.Label{
				{Name: "__name__", Value: "up"},
				{Name: "__replica__", Value: replica},
				{Name: "cluster", Value: "prod-eu"},
			},
			Samples: []prompb.Sample{{Timestamp: time.Now().UnixMilli(), Value: 1}},
		}}})
	}
	p := open(t, server.URL, "/tenants?find="+tenant+"&open="+tenant, desktop)
	p.await("the leader", `all(".ha-pairs tbody tr", "prod-eu").some(row => row.innerText.includes("prometheus-1"))`)
	p.screenshot("task-ha-leader")
}

// TestFindBlocksByMonth filters the Storage page by month and opens the details of a block.
func TestFindBlocksByMonth(t *testing.T) {
	p := open(t, server.URL, "/storage?tenant="+archive, desktop)
	p.settle()
	p.click(`input[aria-label="Time range"]`, "")
	p.enter("2026-03")
	p.awaitText("2 blocks in 2026-03")
	p.click("tbody tr", "12 Mar 2026")
	p.await("the compaction state", `all("[aria-label='Block details']", "The day has no other block").length`)
	p.screenshot("task-march")
}

// TestStopExpensiveQuery stops a running query on the Activity page and confirms the dialog.
func TestStopExpensiveQuery(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	// This query would take minutes of CPU time.
	params := url.Values{"query": {`sum(quantile_over_time(0.5, (http_requests_total * 1.5)[2h:1s]))`}, "step": {"5"}}
	params.Set("start", fmt.Sprint(time.Now().Add(-time.Hour).Unix()))
	params.Set("end", fmt.Sprint(time.Now().Unix()))
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, server.URL+"/prometheus/api/v1/query_range",
		strings.NewReader(params.Encode()))
	require.NoError(t, err)
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	r.Header.Set("X-Scope-OrgID", shop.Shop)
	r.Header.Set("X-Dashboard-Uid", "<b>overview</b>")
	statusCh := make(chan int, 1)
	go func() {
		status := 0
		if resp, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(r); err == nil {
			status = resp.StatusCode
			resp.Body.Close()
		}
		statusCh <- status
	}()

	p := open(t, server.URL, "/activity", desktop)
	p.await("the query", `all(".running tr", "quantile_over_time").length`)
	require.Contains(t, eval[string](p, `all(".running tr", "quantile_over_time")[0].innerText`), "<b>overview</b>")
	p.screenshot("task-stop")
	p.click(".running button", "Stop")
	p.click("dialog[open] button.main", "Stop")
	select {
	case status := <-statusCh:
		require.GreaterOrEqual(t, status, 400)
	case <-time.After(waitTimeout):
		require.Fail(t, "the query was not stopped")
	}
	p.await("the query to disappear", `!all(".running tr", "quantile_over_time").length`)
}

// TestClusterPageShowsZoneRestartSafety checks the summary of the Cluster page with all zones up
// and with one zone down.
func TestClusterPageShowsZoneRestartSafety(t *testing.T) {
	// With the default timeout, the refresh that shows the member as down can come just after waitTimeout.
	args := []string{"-log.level=warn", "-ring.heartbeat-timeout=20s"}
	c, err := cluster.New(cluster.Config{
		Binary: duramenBinary, Dir: t.TempDir(), Args: args, Members: []cluster.Member{
			{Name: "node-a-0", Target: "all", Zone: "a"},
			{Name: "node-b-0", Target: "all", Zone: "b"},
			{Name: "node-c-0", Target: "all", Zone: "c"},
		},
	})
	require.NoError(t, err)
	t.Cleanup(c.Close)
	ctx, cancel := context.WithTimeout(t.Context(), 3*waitTimeout)
	defer cancel()
	require.NoError(t, c.Start(ctx, c.Nodes...))

	p := open(t, c.Nodes[0].URL(), "/cluster", desktop)
	p.awaitText("Any one zone can fail or be restarted")
	p.screenshot("task-cluster")
	c.Nodes[2].Kill()
	p.awaitText("Do not restart another zone")
	p.awaitText("down for")
	p.screenshot("task-cluster-zone-down")
}
