package web

import (
	"context"
	"encoding/json"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/deploy/demo/shop"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
)

// storeRuleGroup stores a rule group, given as YAML, in the namespace "team".
func storeRuleGroup(t *testing.T, url, tenant, group string) {
	t.Helper()
	c := client.Duramen(url, tenant)
	defer c.CloseIdle()
	resp, err := c.Post(t.Context(), "/prometheus/config/v1/rules/team", group)
	require.NoError(t, err)
	require.True(t, resp.OK(), resp.Body)
}

// TestAlertsPageShowsFiringRule checks that a click on a firing rule shows its annotations and its
// graph with the threshold and firing periods. The URL must restore the open rule.
func TestAlertsPageShowsFiringRule(t *testing.T) {
	// A new server does not evaluate rules for times before its first start, so the default offset
	// would delay the alert by a minute. The offset must still cover one step of the graph, or the
	// graph may end before the first ALERTS sample.
	storeRuleGroup(t, server.URL, shop.Shop,
		strings.Replace(shop.Rules, "interval: 15s", "interval: 5s\nquery_offset: 10s", 1))
	p := open(t, server.URL, "/alerts?tenant="+shop.Shop, desktop)
	p.awaitText("No receiver is configured, so no notifications are sent")
	p.await("the alert", `all("button.alert", "SlowHandler")[0]?.matches(".firing")`)
	p.click("button.alert", "SlowHandler")
	p.awaitText("The p99 latency of " + shop.SlowHandler + " is")
	p.await("its graph",
		`all("figcaption", "Firing").length && all("figcaption", "Threshold").length && all(".u-over").length`)
	for _, l := range []viewport{desktop, desktopDark, phone, phoneDark, {"whole", 1280, 1900, false}} {
		p.setViewport(l)
		p.settle()
		p.screenshot("alerts-" + l.name)
		require.LessOrEqual(t, eval[int64](p, `document.documentElement.scrollWidth`), l.width,
			"%s: the page scrolls sideways", l.name)
	}
	other := open(t, server.URL,
		eval[string](p, `location.pathname + location.search`)+"&find=severity%3Dticket", desktop)
	other.await("the open rule and the search results",
		`all("button.alert").length === 3 && all(".details").length === 1`)
}

// TestAlertsPageEmptyStateCommandCreatesRule runs the command that the empty Alerts page shows. The
// new rule must appear without a reload.
func TestAlertsPageEmptyStateCommandCreatesRule(t *testing.T) {
	p := open(t, server.URL, "/alerts?tenant="+`o'neill`, phone)
	p.awaitText("No rules for this tenant yet")
	p.screenshot("alerts-none")
	command := eval[string](p, `all(".copy code")[0].innerText`)
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	output, err := exec.CommandContext(ctx, "sh", "-c", command).CombinedOutput()
	require.NoError(t, err, "%s\n%s", command, output)
	p.await("the rule", `all("button.alert", "TargetDown").length`)
}

// TestAlertsPageWithUnreachableRulers checks that the page reports unknown rule states and delayed
// groups while two of three rulers are paused.
func TestAlertsPageWithUnreachableRulers(t *testing.T) {
	c, err := cluster.New(cluster.Config{
		Binary: duramenBinary, Dir: t.TempDir(), Args: []string{"-log.level=warn"}, Members: []cluster.Member{
			{Name: "node-a-0", Target: "all", Zone: "a"},
			{Name: "node-b-0", Target: "all", Zone: "b"},
			{Name: "node-c-0", Target: "all", Zone: "c"},
		},
	})
	require.NoError(t, err)
	t.Cleanup(c.Close)
	ctx, cancel := context.WithTimeout(t.Context(), 3*waitTimeout)
	defer cancel()
	require.NoError(t, c.Start(ctx, c.Nodes...))
	require.NoError(t, c.AwaitConnected(ctx))
	// Enough groups that each ruler owns some.
	for _, name := range []string{"one", "two", "three", "four", "five", "six", "seven", "eight"} {
		group, err := json.Marshal(map[string]any{"name": name, "interval": "5s", "rules": []any{
			map[string]any{"alert": "Always", "expr": "vector(1)"},
			map[string]any{"record": "one", "expr": "vector(1)"},
		}})
		require.NoError(t, err)
		storeRuleGroup(t, c.Nodes[0].URL(), "a", string(group))
	}
	p := open(t, c.Nodes[0].URL(), "/alerts?tenant=a", desktop)
	p.awaitText("8 firing · 0 pending · 0 inactive · 0 failing")
	p.awaitText("8 rules, none failing")
	for _, n := range c.Nodes[1:] {
		require.NoError(t, n.Pause())
	}
	p.awaitText("because these rulers did not respond")
	p.awaitText("unknown · ")
	p.await("the delayed groups", `all(".error", "behind schedule").length`)
	p.settle()
	p.screenshot("alerts-outage")
}
