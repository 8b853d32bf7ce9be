package app

import (
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/alertmanager/amapi"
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
	poll.Until(t, func() bool { return n.do("GET", "/healthz", nil).status == http.StatusOK },
		10*time.Second, 50*time.Millisecond)
	require.NotContains(t, get("rules", "a"), warning)

	n.expect(http.StatusOK, "GET", amapi.ConfigPath, "")
	poll.Until(t, func() bool {
		objects, _ := filepath.Glob(filepath.Join(dir, "bucket", "~duramen", "alertmanager", "*", "*"))
		return len(objects) > 0
	}, 10*time.Second, 50*time.Millisecond, "the local copy is written back")
}

// A querier has no local copy of the rules, so it must learn of their loss from the rulers.
func TestQuerierReportsLostRules(t *testing.T) {
	const replicas = "-ring.replication-factor=1"
	c := newCluster(t)
	c.start("storage-0", "", "distributor,ingester,store-gateway", replicas)
	querier := c.start("querier-0", "", roleQuerier, replicas)
	owner, other := c.start("ruler-0", "", roleRuler, replicas), c.start("ruler-1", "", roleRuler, replicas)
	c.waitActive()
	get := func(path, tenantID string) string {
		return querier.expect(http.StatusOK, "GET", path, "", tenant.HeaderName, tenantID).body
	}
	requireWarning := func(warning string) {
		t.Helper()
		for _, path := range []string{"/prometheus/api/v1/rules", "/prometheus/api/v1/alerts", "/api/v1/rule_groups"} {
			require.Contains(t, get(path, "a"), warning)
			require.NotContains(t, get(path, "b"), warning)
		}
	}

	owner.expect(http.StatusAccepted, "POST", "/prometheus/config/v1/rules/n",
		"name: g\nrules: [{alert: Kept, expr: 'vector(1)'}]", tenant.HeaderName, "a")
	poll.Until(t, func() bool {
		if len(other.ruler.Groups("a")) > 0 {
			owner, other = other, owner
		}
		return len(owner.ruler.Groups("a")) > 0 && len(other.ruler.Groups("a")) == 0
	}, 20*time.Second, 10*time.Millisecond)
	_, err := other.ruleStore.Sets(t.Context())
	require.NoError(t, err)

	removeFrom(t, filepath.Join(c.dir, "bucket", "~duramen"), "rules")
	requireWarning("#lost-rules")
	require.Contains(t, get("/prometheus/api/v1/rules", "a"), "Kept")

	// Only the ruler that evaluates none of the groups polls the bucket.
	_, err = other.ruleStore.Sets(t.Context())
	require.NoError(t, err)
	requireWarning("the bucket has lost stored rules")
}
