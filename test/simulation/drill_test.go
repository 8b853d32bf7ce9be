package simulation

import (
	"bytes"
	"log/slog"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/admin/selfmonitoring"
	alerts "github.com/duramendb/duramen/deploy/prometheus"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/ring"
)

// TestFaultDrillLostZone is the case of the application's fault drill that needs a cluster. The bundled
// alerts are evaluated outside, as Prometheus does.
func TestFaultDrillLostZone(t *testing.T) {
	const alertLimit = 10 * time.Minute
	simulate(t, func(w *world) {
		t := w.t
		cl, a, _, c := w.threeZones("-memberlist.encryption-keys=" + strings.Repeat("A", 32))
		cl.sparse.Store(true)
		p := a.running()
		requireHealth := func(level ring.Level, status string) admin.ClusterHealth {
			body, err := p.get("/healthz")
			require.NoError(t, err)
			require.Contains(t, string(body), `"status": "`+status+`"`)
			require.NoError(t, p.checkReady())
			page, err := p.clusterPage()
			require.NoError(t, err)
			require.Equal(t, level, page.Level, page.Summary)
			return page
		}
		monitor := newExternalMonitor(t, p)
		require.Empty(t, monitor.advance(alertLimit))
		requireHealth(ring.LevelOK, "ok")

		c.stop()
		require.Equal(t, []string{"DuramenZoneDown"}, monitor.advance(alertLimit))
		checks := requireHealth(ring.LevelWarn, "warning").Members[0].Health.Checks
		require.True(t, slices.ContainsFunc(checks, func(c health.Result) bool {
			return c.Name == admin.CheckZones && strings.Contains(c.Error, "unreachable in zone c")
		}), checks)
		require.Regexp(t, `msg="health check warning".*unreachable in zone c`, p.logged())

		cl.start(c)
		require.Empty(t, monitor.advance(time.Minute))
		time.Sleep(2 * time.Minute) // The page also shows the cluster's own alert until its next evaluation.
		requireHealth(ring.LevelOK, "ok")
	})
}

// TestFaultDrillMembership checks that each waiting or misconfigured state raises an alert until it is repaired.
func TestFaultDrillMembership(t *testing.T) {
	// A fault returns the member that must report it. The key is a part of that member's log.
	for logged, inject := range map[string]func(*cluster) (_ *member, repair func()){
		"needs the uploads of the other zones": func(cl *cluster) (*member, func()) {
			cl.setUploadsDown(true)
			cl.members[0].cutPower()
			cl.start(cl.members...)
			return cl.members[0], func() { cl.setUploadsDown(false) }
		},
		"outdated copy": func(cl *cluster) (*member, func()) {
			cl.drain(cl.members...)
			single := cl.add("a")
			single.standalone = true
			cl.start(single)
			copied := cl.copyBucket()
			time.Sleep(time.Minute)
			single.stop()
			cl.bucket = copied
			cl.start(single)
			return single, func() { require.NoError(cl.t, os.Remove(filepath.Join(single.dir, "receipt.json"))) }
		},
		"a cluster uses this bucket": func(cl *cluster) (*member, func()) {
			members := cl.members
			single := cl.add("a")
			cl.sendTo(nil, nil)
			single.standalone = true
			cl.start(single)
			return single, func() { cl.drain(members...) }
		},
	} {
		t.Run(logged, func(t *testing.T) {
			simulate(t, func(w *world) {
				cl, _, _, _ := w.threeZones("-memberlist.encryption-keys=" + strings.Repeat("A", 32))
				cl.sparse.Store(true)
				m, repair := inject(cl)
				monitor := newExternalMonitor(w.t, m.running())
				require.NotEmpty(w.t, monitor.advance(15*time.Minute))
				require.Regexp(w.t, `msg="health check failed".*`+logged, m.running().logged())
				repair()
				// DuramenReadsIncomplete reports the reads of the last 15 minutes.
				require.Subset(w.t, []string{"DuramenReadsIncomplete"}, monitor.advance(10*time.Minute))
				require.Empty(w.t, monitor.advance(7*time.Minute))
			})
		})
	}
}

// externalMonitor evaluates the bundled alerts with Prometheus' rule code, over the metrics of one process.
type externalMonitor struct {
	process *process
	samples *selfmonitoring.Recent
	rules   []*rules.AlertingRule
}

func newExternalMonitor(t *testing.T, p *process) *externalMonitor {
	groups, err := alerts.SelfMonitoringAlerts()
	require.NoError(t, err)
	m := &externalMonitor{process: p}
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

// advance scrapes the process once per minute for d. It returns the alerts that fire then.
func (m *externalMonitor) advance(d time.Duration) (firing []string) {
	t := m.process.world.t
	for range int(d / time.Minute) {
		time.Sleep(time.Minute)
		body, err := m.process.get("/metrics")
		require.NoError(t, err)
		text := expfmt.NewTextParser(model.UTF8Validation)
		families, err := text.TextToMetricFamilies(bytes.NewReader(body))
		require.NoError(t, err)
		m.samples.Record(time.Now(), labels.FromStrings("job", "duramen", "instance", m.process.name),
			slices.Collect(maps.Values(families)))
		for _, rule := range m.rules {
			_, err := rule.Eval(t.Context(), 0, time.Now(), m.samples.Query, &url.URL{}, 0)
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
