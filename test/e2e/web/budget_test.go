package web

import (
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp/kb"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/deploy/demo/shop"
	"github.com/duramendb/duramen/test/e2e/client"
)

// TestAssetSizeAndLatencyBudgets checks the transferred size of the assets and the time until the
// first graphs appear.
func TestAssetSizeAndLatencyBudgets(t *testing.T) {
	begin := time.Now()
	p := open(t, server.URL, "/?tenant="+shop.Shop, desktop)
	p.await("the first tile", `all("article").some(tile => tile.querySelector("canvas, svg"))`)
	requireWithinBudget(t, "first tile after opening", time.Since(begin), 2*time.Second)
	p.settle()
	scripts := `performance.getEntriesByType("resource").filter(e => /assets/.test(e.name)).reduce((sum, e) => sum + ` +
		`e.encodedBodySize, 0)`
	first := eval[int](p, scripts)
	t.Logf("the first page: %d bytes, budget 60,000", first)
	require.Less(t, first, 60_000)

	for _, name := range []string{"Query", "Alerts", "Cardinality", "Tenants", "Activity", "Storage", "Cluster"} {
		p.click("nav a", name)
		p.settle()
	}
	all := eval[int](p, scripts)
	t.Logf("all pages: %d bytes, budget 256,000", all)
	require.Less(t, all, 256_000)

	onDemand := eval[int](p, `(await Promise.all(["newalert", "notifications", "receivers", `+
		`"datahealth", "tokens", "packingestimate"]`+
		`.map(name => import("/assets/" + name + ".js"))), `+scripts+`)`) - all
	t.Logf("views on demand: %d bytes, budget 55,000", onDemand)
	require.Positive(t, onDemand)
	require.Less(t, onDemand, 55_000)

	// Other processes can only add to the latency, so the fastest attempt is closest to its true value.
	var latencies []time.Duration
	for range 3 {
		p = open(t, server.URL, "/graph?tenant="+shop.Shop+"&g0.expr=sum+by+(handler)+(rate(http_requests_total[5m]))",
			desktop)
		p.await("the graph", `performance.getEntriesByName("graph").length`)
		milliseconds := eval[float64](p, `performance.getEntriesByName("graph")[0].duration`)
		latencies = append(latencies, time.Duration(milliseconds*1e6))
	}
	requireWithinBudget(t, "graph after the response", slices.Min(latencies), 100*time.Millisecond)
}

// TestAutocompleteLatency measures the time from a keystroke to the updated suggestions for a
// tenant with 5,000 metrics.
func TestAutocompleteLatency(t *testing.T) {
	p := open(t, server.URL, "/graph?tenant="+largeTenant, desktop)
	p.await("the editor", `all(".cm-editor.cm-focused").length`)
	p.press("shop")
	p.await("a list", `all(".cm-tooltip-autocomplete li", "shop_").length`)
	const listed = `(() => {
		const editor = all(".cm-editor")[0].getRootNode();
		window.listed = 0;
		editor.addEventListener("keydown", key => new MutationObserver((_, observer) => {
			if (!editor.querySelector(".cm-tooltip-autocomplete li")?.textContent.startsWith("shop_4")) return;
			window.listed = performance.now() - key.timeStamp;
			observer.disconnect();
		}).observe(editor, { childList: true, subtree: true, characterData: true }), { once: true });
		return true;
	})()`
	p.press("_")

	// Other processes can only add to the latency, so the fastest attempt is closest to its true value.
	var latencies []time.Duration
	for range 10 {
		p.await("the unfiltered list", `all(".cm-tooltip-autocomplete li")[0]?.textContent.startsWith("shop_0")`)
		eval[bool](p, listed)
		p.press("4")
		p.await("the filtered list", `window.listed`)
		latencies = append(latencies, time.Duration(eval[float64](p, `window.listed`)*1e6))
		p.press(kb.Backspace)
	}
	requireWithinBudget(t, "key to list", slices.Min(latencies), 50*time.Millisecond)
}

// hostile combines HTML, quotes, a text direction override and template syntax.
const hostile = `<img src=x onerror="window.hacked=1">'"--` + "\u202e" + `{{7*7}}`

// TestHostileNamesAreRenderedAsText checks that no page interprets markup in metric names, labels,
// help texts, queries or rules.
func TestHostileNamesAreRenderedAsText(t *testing.T) {
	const tenant = "hostile"
	r := prompb.WriteRequest{
		Metadata: []prompb.MetricMetadata{
			{MetricFamilyName: hostile, Type: prompb.MetricMetadata_GAUGE, Help: hostile},
		},
	}
	for i := range 3 {
		r.Timeseries = append(r.Timeseries, prompb.TimeSeries{
			Labels: []prompb.Label{
				{Name: "__name__", Value: hostile},
				{Name: hostile, Value: fmt.Sprint(hostile, i)},
				{Name: "le", Value: hostile},
			},
			Samples: []prompb.Sample{{Timestamp: time.Now().UnixMilli(), Value: float64(i)}},
		})
	}
	push(t, tenant, &r)
	c := client.Duramen(server.URL, tenant)
	defer c.CloseIdle()
	resp, err := c.Get(t.Context(),
		"/prometheus/api/v1/query?query="+url.QueryEscape(fmt.Sprintf("count({%q}) # %s", hostile, hostile)))
	require.NoError(t, err)
	require.True(t, resp.OK(), resp.Body)
	text, _, _ := strings.Cut(hostile, "{{") // The ruler rejects invalid templates.
	group, err := json.Marshal(map[string]any{"name": hostile, "interval": "5s", "rules": []any{map[string]any{
		"alert":       hostile,
		"expr":        "vector(1) > 0",
		"labels":      map[string]string{"team": text},
		"annotations": map[string]string{"summary": text, "runbook": "javascript:" + text},
	}}})
	require.NoError(t, err)
	storeRuleGroup(t, server.URL, tenant, string(group))
	name := `%7B__name__%3D~".*img.*"%7D`
	for page, path := range map[string]string{
		"metrics": "/?", "query": "/graph?g0.expr=" + name + "&", "table": "/graph?g0.tab=1&g0.expr=" + name + "&",
		"tenants": "/tenants?open=" + tenant + "&", "activity": "/activity?", "storage": "/storage?",
		"alerts": "/alerts?open=" + url.QueryEscape("team/"+hostile+"/"+hostile) + "&",
	} {
		t.Run(page, func(t *testing.T) {
			p := open(t, server.URL, path+"tenant="+tenant, phone)
			if page != "storage" {
				p.awaitText("<img src=x")
			}
			p.settle()
			p.screenshot("hostile-" + page)
			require.False(t, eval[bool](p, `"hacked" in window || !!document.querySelector("img[src=x]")`))
			require.False(t, eval[bool](p, `words().includes("\u202e")`), "the text direction override must be escaped")
			require.LessOrEqual(t, eval[int64](p, `document.documentElement.scrollWidth`), phone.width,
				"the page scrolls sideways")
		})
	}
}
