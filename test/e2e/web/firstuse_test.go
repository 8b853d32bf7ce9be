package web

import (
	"os/exec"
	"testing"
	"time"

	"github.com/chromedp/chromedp/kb"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
)

// TestFirstWriteToSharedLink follows a new user from the empty start page through the first write,
// a typed query and a zoom. The resulting URL must show the same graph in another browser profile.
func TestFirstWriteToSharedLink(t *testing.T) {
	const tenant = "story"
	p := open(t, server.URL, "/?tenant="+tenant, desktop)
	p.awaitText("remote_write:")
	p.awaitText("X-Scope-OrgID: " + tenant)
	p.click("button", "OpenTelemetry")
	p.awaitText("endpoint: " + server.URL + "/otlp")
	p.screenshot("story-empty")

	now := time.Now()
	ts := prompb.TimeSeries{
		Labels: []prompb.Label{{Name: "__name__", Value: "visits_total"}, {Name: "door", Value: "front"}},
	}
	for at := now.Add(-30 * time.Minute); !at.After(now); at = at.Add(15 * time.Second) {
		ts.Samples = append(ts.Samples,
			prompb.Sample{Timestamp: at.UnixMilli(), Value: float64(at.Unix() % 100_000 * (at.Unix() % 7 / 6))})
	}
	push(t, tenant, &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{ts}})
	p.await("a tile", `all("article", "visits_total").some(tile => tile.querySelector("canvas, svg"))`)
	requireWithinBudget(t, "first tile after the first write", time.Since(now), 5*time.Second)

	p.click("nav a", "Query")
	p.await("the editor", `all(".cm-editor.cm-focused").length`)
	p.press("visi")
	p.await("a suggestion", `all(".cm-tooltip-autocomplete li", "visits_total").length`)
	p.press(kb.Escape)
	p.enter("ts_total")
	p.await("a graph", `all(".u-over").length && all(".legend tbody tr", "front").length`)

	p.drag(0.6, 0.9)
	p.await("a zoom", `new URLSearchParams(location.search).get("g0.end_input")`)
	p.settle()
	p.screenshot("story-zoomed")

	const drawing = `all(".plot canvas")[0].toDataURL()`
	other := open(t, server.URL, eval[string](p, `location.pathname + location.search`), desktop)
	other.await("a graph", `all(".u-over").length && all(".legend tbody tr", "front").length`)
	other.settle()
	require.Equal(t, eval[string](p, drawing), eval[string](other, drawing), "the link must show the same graph")
}

// TestCommandOnEmptyStartPage runs the curl command that the page shows. The tenant ID has a quote.
func TestCommandOnEmptyStartPage(t *testing.T) {
	p := open(t, server.URL, "/?tenant=it's", desktop)
	p.awaitText("X-Scope-OrgID")
	command := eval[string](p, `all("pre", "curl")[0].textContent`)
	require.Contains(t, command, `curl -d 'temperature{room="kitchen"} 21.5' `)
	out, err := exec.CommandContext(t.Context(), "sh", "-c", command+" --fail-with-body").CombinedOutput()
	require.NoError(t, err, "%s", out)
	p.await("a tile", `all("article", "temperature").length`)
}

// push sends a remote-write request for a tenant and fails the test on an error.
func push(t *testing.T, tenant string, r *prompb.WriteRequest) {
	t.Helper()
	raw, err := r.Marshal()
	require.NoError(t, err)
	require.NoError(t, send(t.Context(), client.Duramen(server.URL, tenant), raw))
}

// requireWithinBudget logs a latency. It fails only at five times the budget, because other tests
// run concurrently.
func requireWithinBudget(t *testing.T, description string, took, budget time.Duration) {
	t.Helper()
	t.Logf("%s: %s, budget %s", description, took.Round(time.Millisecond), budget)
	require.Less(t, took, 5*budget, description)
}
