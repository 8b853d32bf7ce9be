package docs

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/rules/alertmanager"
	"github.com/duramendb/duramen/test/poll"
)

const alertingPage = "docs/tutorials/first-alert.md"

// TestRuleFiresAlertmanagerNotification follows the alerting page from a rule file to a
// notification. It shortens the page's wait times.
func TestRuleFiresAlertmanagerNotification(t *testing.T) {
	alertmanager.Binary(t)
	s := newProcedure(t, alertingPage, "message")
	am := alertmanager.StartWith(t,
		s.config("https://chat.example.net/alerts", alertmanager.Receiver, "group_wait: 10s", "group_wait: 0s"))
	rules := s.config("for: 1m", "for: 0s", "- name: machines", "- name: machines\n    interval: 1s")
	require.NoError(t, os.MkdirAll(s.work, 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(s.work, "rules.yml"), []byte(rules), 0o600))
	s.startNode(s.config("http://localhost:9093", am.URL) + "limits:\n  rule_query_offset: 0s\n")
	s.writeSeed(t, seed{"anonymous", `up{instance="a:9100"}`, "0"})
	poll.Until(t, func() bool { return len(am.Messages()) > 0 }, 30*time.Second, 100*time.Millisecond)
	notification := am.Messages()[0]
	require.Equal(t, "firing", notification.Status)
	require.Equal(t, "a:9100 is down.", notification.Annotations["summary"])
	require.True(t, strings.HasSuffix(notification.GeneratorURL, "/query?g0.expr=up+%3D%3D+0&tenant=anonymous"),
		notification.GeneratorURL)
	require.Contains(t, s.step(), `"alertname":"TargetDown"`)
}
