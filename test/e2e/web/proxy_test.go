package web

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"
)

func TestPagesBehindProxyPrefix(t *testing.T) {
	target, err := url.Parse(server.URL)
	require.NoError(t, err)
	transport := &http.Transport{}
	t.Cleanup(transport.CloseIdleConnections)
	// The prefix is also the name of a page, so the URL alone does not identify the start page.
	const prefix = "/storage"
	proxy := httptest.NewServer(http.StripPrefix(prefix, &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(target) }, Transport: transport,
	}))
	t.Cleanup(proxy.Close)

	// The browser preloads the assets from outside the prefix before it runs the script that adds the slash.
	p := open(t, proxy.URL, prefix+"/graph?tenant=shop", desktop, proxy.URL+"/assets/", proxy.URL+"/favicon.ico")
	p.await("the Query page", `all("main.query .panel").length`)
	for _, path := range []string{"", "/", "/prometheus", "/prometheus/"} {
		// Navigate would wait for the load event of a document that replaces itself.
		require.NoError(t, chromedp.Do(p.ctx, chromedp.Evaluate[chromedp.Void](
			`window.previous = true; location.href = "`+prefix+path+`?tenant=shop&find=carts"`)))
		p.await("the start page from "+prefix+path, `!window.previous && all("article output")[0]?.innerText`)
		require.Equal(t, proxy.URL+prefix+"/?tenant=shop&find=carts", eval[string](p, `location.href`))
	}
}
