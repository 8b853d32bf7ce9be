package web

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp/kb"
	"github.com/prometheus/prometheus/prompb"
)

// withoutText keeps a key from typing its text. Unlike a keyboard, chromedp types a line break for Enter even if the
// page has handled the key.
func withoutText(event *input.DispatchKeyEventParams) { event.Text, event.UnmodifiedText = "", "" }

// The editor suggests operators after a complete expression. Enter must not insert one that the user has not chosen.
func TestEnterRunsCompleteQuery(t *testing.T) {
	const tenant = "editor"
	push(t, tenant, &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{
		series("typed", time.Now(), time.Minute, constant(1)),
		series("job:1h_errors:sum", time.Now(), time.Minute, constant(1)),
	}})
	suggestIn := func(p *tab, text string) *tab {
		p.press(text)
		p.settle()
		// CodeMirror ignores Enter for 75 ms after it opens the list.
		eval[bool](p, `!!(window.opened = performance.now())`)
		p.await("the interaction delay", `performance.now() - window.opened > 100`)
		return p
	}
	suggest := func(text string) *tab {
		p := open(t, server.URL, "/graph?tenant="+tenant, desktop)
		p.click(".cm-content", "")
		return suggestIn(p, text)
	}
	requireRun := func(p *tab, query string) {
		p.press(kb.Enter, withoutText)
		p.await("the query in the URL",
			fmt.Sprintf(`new URLSearchParams(location.search).get("g0.expr")?.trim() === %q`, query))
	}
	requireText := func(p *tab, text string) {
		p.await("the completed text", fmt.Sprintf(`all(".cm-content")[0].innerText.trim() === %q`, text))
	}

	for _, query := range []string{"typed or rate(typed[7m])", `typed{a=""}`, "typed > 0", "typed offset 5m"} {
		requireRun(suggest(query), query)
	}
	for _, query := range []string{"sum(rate(typed[7m]))", "sum(typed > 0)"} {
		requireRun(suggest(strings.TrimSuffix(query, ")")), query) // The editor adds the last bracket.
	}

	for prefix, name := range map[string]string{"typ": "typed", "job:1h_err": "job:1h_errors:sum"} {
		p := suggest(prefix)
		p.await("a suggestion", fmt.Sprintf(`all(".cm-tooltip-autocomplete li", %q).length`, name))
		p.press(kb.Enter, withoutText)
		requireText(p, name)
	}

	p := suggest("rate(typed[7m])")
	p.await("a suggestion", `all(".cm-tooltip-autocomplete li").length`)
	p.press(kb.ArrowDown+kb.Enter, withoutText)
	p.await("the chosen suggestion", `/\]\)\S/.test(all(".cm-content")[0].innerText)`)

	// Enter must not replace the query with a longer one from the history.
	const earlier = "count(typed) > 17"
	p = suggest(earlier)
	requireRun(p, earlier)
	suggestIn(p, strings.Repeat(kb.Backspace, len(earlier))+"count(typed) ")
	p.await("the history", `all(".cm-tooltip-autocomplete li", "history").length`)
	requireRun(p, "count(typed)")
}
