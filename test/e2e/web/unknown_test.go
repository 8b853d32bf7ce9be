package web

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMissingDataDoesNotLookHealthy(t *testing.T) {
	var down atomic.Bool
	origin := startProxy(t, server.URL, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		switch path := r.URL.Path; {
		case path == "/api/v1/user_limits", path == "/api/v1/cluster" && down.Load():
			fmt.Fprint(w, "not JSON")
		case strings.HasPrefix(path, "/api/v1/queries"):
			fmt.Fprint(w, `{"queries": [], "missing": [{"member": "querier-1", "reason": "timeout"}]}`)
		case path == "/prometheus/api/v1/rules":
			fmt.Fprint(w, `{"data": {"groups": []}, "warnings": ["ruler-1 is unreachable"]}`)
		default:
			next.ServeHTTP(w, r)
		}
	})

	open(t, origin, "/activity", desktop).awaitText("Running queries are unknown.")
	open(t, origin, "/alerts", desktop).awaitText("Incomplete: 0 firing")
	p := open(t, origin, "/tenants?open=games", desktop)
	p.awaitText("not valid JSON")
	require.NotContains(t, eval[string](p, `all(".limits")[0].innerText`), "Retention")

	p = open(t, origin, "/cluster", desktop)
	p.await("the memory", `/\d.*B\s+of \d.*B/.test(all(".figure", "Memory")[0]?.innerText)`)
	down.Store(true)
	p.awaitText("The health of the cluster is unknown.")
	require.Zero(t, eval[int](p, `all("main .ok, main .good").length`))
}
