package app

import (
	"log/slog"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/admin/selfmonitoring"
	alerts "github.com/duramendb/duramen/deploy/prometheus"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/poll"
)

// TestFaultDrillLostZone is the case of TestFaultDrill that needs a cluster. The members run in real
// time. A cluster does not monitor itself, so the bundled alerts are evaluated outside, in accelerated time.
func TestFaultDrillLostZone(t *testing.T) {
	c := newCluster(t)
	for _, zone := range []string{"a", "b", "c"} {
		c.start(zone+"-0", zone, roleAll)
	}
	c.waitActive()
	n := c.nodes["a-0"]
	awaitHealth := func(status string) {
		poll.Until(t, func() bool {
			n.push("/api/v1/push", "team", "up", 1, time.Now())
			return strings.Contains(n.do(http.MethodGet, "/healthz", nil).body, `"status": "`+status+`"`)
		}, time.Minute, 10*time.Millisecond)
	}
	awaitPage := func(level ring.Level, zones string) {
		poll.Until(t, func() bool {
			page := n.clusterPage()
			checks := page.Members[0].Health.Checks
			return page.Level == level && strings.Contains(checkErrors(checks), zones)
		}, time.Minute, 10*time.Millisecond)
	}
	monitor := newExternalMonitor(t, n)
	awaitHealth("ok")
	require.Empty(t, monitor.advance(drillLimit))

	c.nodes["c-0"].stop()
	awaitHealth("warning")
	awaitPage(ring.LevelWarn, "unreachable in zone c")
	n.requireSymptoms(fault{
		check: admin.CheckZones, logged: "unreachable in zone c", healthz: http.StatusOK, level: ring.LevelWarn,
	})
	require.Equal(t, []string{"DuramenZoneDown"}, monitor.advance(drillLimit))

	c.start("c-0", "c", roleAll)
	c.waitActive()
	awaitHealth("ok")
	awaitPage(ring.LevelOK, "")
	require.Empty(t, monitor.advance(time.Minute))
}

func checkErrors(checks []health.Result) string {
	var errs []string
	for _, c := range checks {
		errs = append(errs, c.Error)
	}
	return strings.Join(errs, "\n")
}

// externalMonitor evaluates the bundled alerts with Prometheus' rule code, over the metrics of one node.
type externalMonitor struct {
	node    *node
	samples *selfmonitoring.Recent
	rules   []*rules.AlertingRule
	now     time.Time
}

func newExternalMonitor(t *testing.T, n *node) *externalMonitor {
	groups, err := alerts.SelfMonitoringAlerts()
	require.NoError(t, err)
	m := &externalMonitor{node: n, now: time.Now()}
	m.samples, err = selfmonitoring.NewRecent(groups)
	require.NoError(t, err)
	for _, group := range groups {
		for _, r := range group.Rules {
			expr, err := parser.NewParser(parser.Options{}).ParseExpr(r.Expr)
			require.NoError(t, err)
			none := labels.EmptyLabels()
			m.rules = append(m.rules, rules.NewAlertingRule(r.Alert, expr, time.Duration(r.For), 0,
				labels.FromMap(r.Labels), none, none, "", true, slog.New(slog.DiscardHandler)))
		}
	}
	return m
}

// advance simulates that the node's metrics stay as they are for d. It returns the alerts that fire then.
func (m *externalMonitor) advance(d time.Duration) (firing []string) {
	t := m.node.t
	families, err := m.node.reg.Gather()
	require.NoError(t, err)
	for end := m.now.Add(d); m.now.Before(end); {
		m.now = m.now.Add(time.Minute)
		m.samples.Record(m.now, labels.FromStrings("job", "duramen", "instance", m.node.instanceID), families)
		for _, rule := range m.rules {
			_, err := rule.Eval(t.Context(), 0, m.now, m.samples.Query, &url.URL{}, 0)
			require.NoError(t, err, rule.Name())
		}
	}
	for _, rule := range m.rules {
		for _, alert := range rule.ActiveAlerts() {
			if alert.State == rules.StateFiring {
				firing = append(firing, rule.Name())
			}
		}
	}
	return firing
}
