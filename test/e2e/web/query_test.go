package web

import (
	"encoding/json"
	"math"
	"net/url"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
)

func TestQueryPageShowsInfinity(t *testing.T) {
	const tenant = "infinite"
	end := time.Now().Truncate(time.Minute)
	push(t, tenant, &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{
		series("quota_high", end, 15*time.Minute, constant(math.Inf(1))),
		series("quota_low", end, 15*time.Minute, constant(math.Inf(-1))),
		series("quota_used", end, 15*time.Minute, constant(7)),
	}})
	p := open(t, server.URL, "/graph?"+until(tenant, end)+"&g0.expr="+url.QueryEscape(`{__name__=~"quota.*"}`), desktop)
	p.await("the graph", `all(".u-over").length && all(".legend tbody tr").length`)
	require.Equal(t, []string{"+Inf", "+Inf", "+Inf", "-Inf", "-Inf", "-Inf", "7", "7", "7"},
		eval[[]string](p, `all(".legend td.number").map(e => e.innerText)`))

	p.settle()
	at := eval[[]float64](p,
		`(r => [r.x + r.width / 2, r.y + r.height / 2])(all(".u-over")[0].getBoundingClientRect())`)
	require.NoError(t, chromedp.Do(p.ctx, chromedp.MouseEvent(chromedp.MouseMoved, at[0], at[1])))
	p.await("the tooltip", `all(".tip span").map(e => e.innerText).join() === "+Inf,7,-Inf"`)
	p.screenshot("query-infinity")

	storeRuleGroup(t, server.URL, tenant, `{name: g, interval: 5s, rules: [{alert: Unbounded, expr: "vector(1) / 0"}]}`)
	p = open(t, server.URL, "/alerts?tenant="+tenant+"&open=team/g/Unbounded", desktop)
	p.await("the value of the alert", `all(".details b", "+Inf").length`)
}

func TestFailedQueryClearsPreviousResult(t *testing.T) {
	p := open(t, server.URL, "/graph?tenant=shop&g0.expr=carts", desktop, "status of 400")
	p.await("the statistics", `all(".cost").length && all(".legend").length`)
	p.click(".cm-content", "")
	p.enter(" +")
	p.await("the error", `all(".error", "parse error").length`)
	p.screenshot("query-failed")
	require.Empty(t, eval[[]string](p, `all(".cost, .legend").map(e => e.innerText)`))
}

// TestZoomWithPointerOnGraph zooms into a range that has fewer steps than the index under the pointer.
// The tab fails the test if the page throws an exception.
func TestZoomWithPointerOnGraph(t *testing.T) {
	// The tenant's samples can be older than 5 minutes when this test starts.
	p := open(t, server.URL, "/graph?tenant=shop&g0.expr=vector(time())&g0.range_input=5m", desktop)
	p.await("the graph", `all(".u-over").length`)
	p.settle()

	p.drag(0.6, 0.9)
	p.await("a zoom", `new URLSearchParams(location.search).get("g0.end_input")`)
	p.settle()
}

func TestJSONTab(t *testing.T) {
	expr := url.QueryEscape(`label_replace(vector(1.5), "text", "<b>\u202e", "", "")`)
	p := open(t, server.URL, "/graph?tenant=shop&g0.expr="+expr, desktop)
	p.click("button", "JSON")
	p.await("the response", `all(".json code").length`)
	p.screenshot("query-json")

	text := eval[string](p, `all(".json code")[0].textContent`)
	require.NotContains(t, text, "\u202e", "characters that reverse the text direction must be escaped")
	var response struct {
		Status string
		Data   struct {
			Result []struct {
				Metric map[string]string
				Value  [2]any
			}
		}
	}
	require.NoError(t, json.Unmarshal([]byte(text), &response))
	require.Equal(t, "success", response.Status)
	require.Len(t, response.Data.Result, 1)
	require.Equal(t, map[string]string{"text": "<b>\u202e"}, response.Data.Result[0].Metric)
	require.Equal(t, "1.5", response.Data.Result[0].Value[1])
	require.Contains(t, eval[string](p, `location.search`), "g0.tab=json")

	large := url.QueryEscape("vector(1)[3h:1s]")
	require.NoError(t,
		chromedp.Do(p.ctx, chromedp.Navigate(server.URL+"/graph?tenant=shop&g0.tab=json&g0.expr="+large)))
	p.awaitText("Only the first 200,000 of")
}

func TestYearRangeReadsRollups(t *testing.T) {
	const tenant = "yearly"
	// The samples are on a Monday. Their rollup covers March 12 to 18.
	end := time.Date(2026, 3, 16, 0, 10, 0, 0, time.UTC)
	push(t, tenant, &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{
		series("level", end, 15*time.Minute, constant(7)),
	}})
	c := client.Duramen(server.URL, tenant)
	defer c.CloseIdle()
	for _, path := range []string{"/ingester/flush", "/compactor/run"} {
		resp, err := c.Post(t.Context(), path+"?wait=true&tenant="+tenant)
		require.NoError(t, err)
		require.True(t, resp.OK(), resp.Body)
	}

	expr := url.QueryEscape("max_over_time(level[1d])")
	p := open(t, server.URL, "/graph?"+until(tenant, end.AddDate(0, 1, 0))+"&g0.expr="+expr, desktop)
	p.click("button", "1y")
	p.click(".cost", "of days from rollups")
	p.await("the days", `all(".day-sources dd", "Rollups").length && all(".day-sources dt", "2026-03-1").length`)
	p.screenshot("query-days")
}
