package web

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var pages = map[string]string{
	"metrics":     "/?tenant=shop",
	"query":       "/graph?tenant=shop&g0.expr=sum+by+(handler)+(rate(http_requests_total[5m]))",
	"table":       "/graph?tenant=shop&g0.tab=1&g0.expr=carts",
	"tenants":     "/tenants?open=games",
	"activity":    "/activity",
	"cardinality": "/cardinality?tenant=games",
	"unused":      "/cardinality?tenant=shop&view=unused",
	"storage":     "/storage?tenant=shop",
	"cluster":     "/cluster",
	"alerts":      "/alerts?tenant=shop&open=team/shop/RequestsRejected",
}

// TestEveryPageFitsEveryScreen checks that no page is wider than the window and that every control
// has an accessible name.
func TestEveryPageFitsEveryScreen(t *testing.T) {
	for name, path := range pages {
		t.Run(name, func(t *testing.T) {
			p := open(t, server.URL, path, desktop)
			p.requireFitsEveryScreen(name)

			_, link, _ := strings.Cut(eval[string](p, `all("a.docs")[0].href`), "/blob/main/")
			file, section, _ := strings.Cut(link, "#")
			text, err := os.ReadFile("../../../" + file)
			require.NoError(t, err)
			require.Contains(t, strings.ToLower(string(text)), "\n## "+section+"\n")
		})
	}
}

// requireFitsEveryScreen checks the width and the accessible names of the current view in each
// viewport, and takes screenshots. It ends in the desktop viewport.
func (p *tab) requireFitsEveryScreen(name string) {
	p.t.Helper()
	for _, l := range []viewport{phone, phoneDark, desktopDark, desktop} {
		p.setViewport(l)
		p.settle()
		p.screenshot(name + "-" + l.name)
		require.LessOrEqual(p.t, eval[int64](p, `document.documentElement.scrollWidth`), l.width,
			"%s: the page scrolls sideways", l.name)
		require.Empty(p.t, eval[[]string](p, `all("button, a, input, select, textarea")
			.filter(e => !(e.innerText || e.ariaLabel || e.title || e.placeholder || e.labels?.length))
			.map(e => e.outerHTML)`),
			"controls without an accessible name")
	}
}
