package app

import (
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ruler/alertmanager/amapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/poll"
)

func TestRulerOutlivesLossOfStoredState(t *testing.T) {
	dir := t.TempDir()
	const group, rulesPath = "name: g\nrules: [{alert: Kept, expr: 'vector(0) > 1'}]", "/prometheus/config/v1/rules/n"
	n := startNode(t, testConfig(dir))
	evaluates := func() bool { return len(n.ruler.Groups("a")) > 0 }
	n.expect(http.StatusAccepted, "POST", rulesPath, group, tenant.HeaderName, "a")
	receivers := configDocument("route: {receiver: r}\nreceivers: [{name: r}]")
	n.expect(http.StatusCreated, "POST", amapi.ConfigPath, receivers)
	poll.Until(t, evaluates, 10*time.Second, 10*time.Millisecond)
	n.stop()
	removeFrom(t, filepath.Join(dir, "bucket", "~duramen"), "rules", "alertmanager")

	n = startNode(t, testConfig(dir))
	poll.Until(t, evaluates, 10*time.Second, 10*time.Millisecond)
	require.Contains(t, n.expect(http.StatusServiceUnavailable, "GET", "/healthz", "").body, "lost stored rules")
	require.Contains(t, n.expect(http.StatusOK, "GET", "/ruler/rule_groups", "").body, "Kept")
	const warning = "the bucket has lost"
	get := func(path, tenantID string) string {
		return n.expect(http.StatusOK, "GET", "/prometheus/api/v1/"+path, "", tenant.HeaderName, tenantID).body
	}
	require.Contains(t, get("rules", "a"), "Kept")
	for _, path := range []string{"rules", "alerts"} {
		require.Contains(t, get(path, "a"), warning)
		require.NotContains(t, get(path, "b"), warning)
	}

	n.expect(http.StatusAccepted, "POST", rulesPath, group, tenant.HeaderName, "a")
	require.NotContains(t, get("rules", "a"), warning)
	poll.Until(t, func() bool { return n.do("GET", "/healthz", nil).status == http.StatusOK },
		10*time.Second, 50*time.Millisecond)

	n.expect(http.StatusOK, "GET", amapi.ConfigPath, "")
	poll.Until(t, func() bool {
		objects, _ := filepath.Glob(filepath.Join(dir, "bucket", "~duramen", "alertmanager", "*", "*"))
		return len(objects) > 0
	}, 10*time.Second, 50*time.Millisecond, "the local copy is written back")
}
