package web

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

// A response with status 400 or 403 fails the test, so the pages must skip the requests that the
// server rejects for several tenants or for a restricted credential.
func TestSeveralTenantsAndRestrictedCredential(t *testing.T) {
	file := filepath.Join(t.TempDir(), "credentials.yaml")
	require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, `credentials:
- {name: full, tenants: [a, b], may: [read, write], secrets: [{token_sha256: %s}]}
- {name: part, tenants: [a], may: [read], only: '{team="shop"}', secrets: [{token_sha256: %s}]}`,
		auth.HashToken("full"), auth.HashToken("part")), 0o600))
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	target, err := url.Parse(processtest.Duramen(t, binary, t.TempDir(), "-auth.credentials-file="+file).URL)
	require.NoError(t, err)
	withToken := func(token string) string {
		proxy := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(target)
			r.Out.Header.Set("Authorization", "Bearer "+token)
		}, ErrorHandler: func(http.ResponseWriter, *http.Request, error) {}})
		t.Cleanup(proxy.Close)
		return proxy.URL
	}
	full, part := withToken("full"), withToken("part")

	for _, s := range [][3]string{{"a", "orders", "shop"}, {"a", "salaries", "hr"}, {"b", "players", "games"}} {
		raw, err := (&prompb.WriteRequest{Timeseries: []prompb.TimeSeries{{
			Labels:  []prompb.Label{{Name: "__name__", Value: s[1]}, {Name: "team", Value: s[2]}},
			Samples: []prompb.Sample{{Timestamp: time.Now().Add(-time.Minute).UnixMilli(), Value: 1}},
		}}}).Marshal()
		require.NoError(t, err)
		require.NoError(t, send(t.Context(), client.Duramen(full, s[0]), raw))
	}
	// A range of two days would request an estimate.
	const longGraph = "/graph?g0.expr=orders&g0.tab=0&g0.range_input=2d"

	t.Run("several tenants", func(t *testing.T) {
		p := open(t, full, "/?tenant=a", desktop)
		p.awaitText("2 metrics")
		eval[any](p, `all(".tenant input")[0].focus() ?? null`)
		p.enter("a|b")
		p.awaitText("3 metrics")
		p.awaitText("players")
		p.click("nav a", "Alerts")
		p.awaitText("This page shows one tenant.")

		open(t, full, longGraph+"&tenant=a|b", desktop).settle()
		open(t, full, "/graph?g0.expr=players&g0.tab=1&tenant=a|b", desktop).awaitText("__tenant_id__")
	})

	t.Run("restricted credential", func(t *testing.T) {
		p := open(t, part, "/", desktop)
		p.awaitText("1 metric")
		p.awaitText("orders")
		p.settle()
		require.NotContains(t, eval[string](p, `words()`), "salaries")
		require.Equal(t, "Metrics,Query", eval[string](p, `all("nav a").map(a => a.textContent).join()`))

		open(t, part, longGraph, desktop).settle()
		open(t, part, "/graph?g0.expr=orders&g0.tab=1", desktop).awaitText("shop")
		open(t, part, "/storage", desktop).awaitText("your token is restricted to")
	})
}
