package rules

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

func TestBackfillRejectsUnknownRuleName(t *testing.T) {
	const groups = `node: [{name: up, rules: [{record: "up:sum", expr: sum(up)}, {alert: Down, expr: up == 0}]}]`
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == definitionsPath {
			fmt.Fprint(w, groups)
			return
		}
		fmt.Fprint(w, `{"groups": [{"namespace": "node", "name": "up", "interval_seconds": 60}]}`)
	}))
	defer server.Close()
	load := func(only ...string) error {
		p := &backfiller{server: &cli.Server{URL: server.URL, Tenant: "team-a"}, only: only}
		return p.load(t.Context(), "node", "up")
	}

	require.NoError(t, load())
	require.NoError(t, load("up:sum"))
	require.EqualError(t, load("up:sum", "up:smu"), `the rule group has no recording rule "up:smu"`)
	require.EqualError(t, load("up:sum", "Down"), `the rule group has no recording rule "Down"`)
}
