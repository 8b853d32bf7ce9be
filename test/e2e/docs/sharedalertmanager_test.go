package docs

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/rules/alertmanager"
	"github.com/duramendb/duramen/test/offline"
	"github.com/duramendb/duramen/test/poll"
)

const sharedAlertmanagerPage = "docs/how-to/shared-alertmanager.md"

// forgingOverrides makes two tenants label their alerts as those of team-a.
const forgingOverrides = `overrides:
  by-external-label:
    external_labels: {tenant: team-a}
  by-relabeling:
    alert_relabel_configs: [{target_label: tenant, replacement: team-a}]
`

// sharedAlertmanager is a node and a real Alertmanager, configured as on the page.
type sharedAlertmanager struct {
	*procedure

	am *alertmanager.Alertmanager
}

// startSharedAlertmanager shortens the page's wait times.
func startSharedAlertmanager(t *testing.T) sharedAlertmanager {
	t.Helper()
	alertmanager.Binary(t)
	s := newProcedure(t, sharedAlertmanagerPage, "routing")
	config := s.config()
	routes := s.config("https://chat.example.net/", alertmanager.Receiver+"/",
		"group_wait: 30s", "group_wait: 0s", "group_interval: 5m", "group_interval: 1s")
	offline.RequireLoopback(t, routes)
	am := alertmanager.StartWith(t, routes)
	overrides := filepath.Join(s.dir, "overrides.yaml")
	require.NoError(t, os.WriteFile(overrides, []byte(forgingOverrides), 0o600))
	s.startNode(strings.Replace(config, "http://alertmanager.internal:9093", am.URL, 1) +
		"limits:\n  rule_query_offset: 0s\n  overrides_file: " + overrides + "\n")
	return sharedAlertmanager{s, am}
}

// fire stores a rule for the tenant and makes it fire. ruleLabels is the content of a YAML mapping.
func (s sharedAlertmanager) fire(tenant, ruleLabels string) {
	s.t.Helper()
	s.writeSeed(s.t, seed{tenant, "up", "0"})
	c := client.Duramen(s.duramen.URL, tenant)
	defer c.CloseIdle()
	r, err := c.Post(s.t.Context(), "/prometheus/config/v1/rules/test",
		fmt.Sprintf("{name: test, interval: 1s, rules: [{alert: Down, expr: up == 0, labels: {%s}}]}", ruleLabels))
	require.NoError(s.t, err)
	require.True(s.t, r.OK(), r.Body)
}

func (s sharedAlertmanager) resolve(tenant string) { s.writeSeed(s.t, seed{tenant, "up", "1"}) }

// requireNotifications waits until the Alertmanager has sent exactly the given distinct notifications.
// Each has the form "receiver tenant status".
func (s sharedAlertmanager) requireNotifications(want ...string) {
	s.t.Helper()
	received := func() (got []string) {
		for _, m := range s.am.Messages() {
			got = append(got, m.Receiver+" "+m.Labels["tenant"]+" "+m.Status)
		}
		slices.Sort(got)
		return slices.Compact(got)
	}
	want = slices.Sorted(slices.Values(want))
	poll.Until(s.t, func() error {
		if got := received(); !slices.Equal(want, got) {
			return fmt.Errorf("want %q, got %q", want, got)
		}
		return nil
	}, 30*time.Second, 50*time.Millisecond)
}

func TestSharedAlertmanagerSeparatesTenants(t *testing.T) {
	t.Parallel()
	s := startSharedAlertmanager(t)
	s.fire("team-a", "severity: warning")
	s.fire("team-b", "severity: warning")
	s.fire("by-rule-label", "severity: warning, tenant: team-a")
	s.fire("by-external-label", "severity: warning")
	s.fire("by-relabeling", "severity: warning")
	want := []string{
		"team-a team-a firing", "team-b team-b firing",
		"operators by-rule-label firing", "operators by-external-label firing", "operators by-relabeling firing",
	}
	s.requireNotifications(want...)

	for _, tenant := range []string{"team-b", "by-rule-label", "by-external-label", "by-relabeling"} {
		s.resolve(tenant)
	}
	want = append(want, "team-b team-b resolved",
		"operators by-rule-label resolved", "operators by-external-label resolved", "operators by-relabeling resolved")
	s.requireNotifications(want...)

	// Alertmanager does not notify about a muted alert, so this also tests the inhibition rule.
	s.fire("inhibitor", "severity: critical, tenant: team-a")
	want = append(want, "operators inhibitor firing")
	s.requireNotifications(want...)
	s.resolve("team-a")
	s.requireNotifications(append(want, "team-a team-a resolved")...)
}
