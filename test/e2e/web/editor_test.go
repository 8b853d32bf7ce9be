package web

import (
	"fmt"
	"testing"
	"time"

	"github.com/chromedp/chromedp/kb"
	"github.com/prometheus/prometheus/prompb"
)

// The editor suggests operators after a complete expression. Enter must not insert one that the user has not chosen.
func TestEnterRunsCompleteQuery(t *testing.T) {
	const tenant = "editor"
	push(t, tenant, &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{
		series("typed", time.Now(), time.Minute, constant(1)),
	}})
	suggest := func(text string) *tab {
		p := open(t, server.URL, "/graph?tenant="+tenant, desktop)
		p.click(".cm-content", "")
		p.press(text)
		p.settle()
		// CodeMirror ignores Enter for 75 ms after it opens the list.
		eval[bool](p, `!!(window.opened = performance.now())`)
		p.await("the interaction delay", `performance.now() - window.opened > 100`)
		return p
	}

	for _, query := range []string{"typed or rate(typed[7m])", `typed{a=""}`, "typed > 0", "typed offset 5m"} {
		p := suggest(query)
		p.press(kb.Enter)
		p.await("the query in the URL",
			fmt.Sprintf(`new URLSearchParams(location.search).get("g0.expr") === %q`, query))
	}

	p := suggest("typ")
	p.await("a suggestion", `all(".cm-tooltip-autocomplete li", "typed").length`)
	p.press(kb.Enter)
	p.await("the completed name", `all(".cm-content")[0].innerText.trim() === "typed"`)

	p = suggest("rate(typed[7m])")
	p.await("a suggestion", `all(".cm-tooltip-autocomplete li").length`)
	p.press(kb.ArrowDown + kb.Enter)
	p.await("the chosen suggestion", `/\]\)\S/.test(all(".cm-content")[0].innerText)`)
}
