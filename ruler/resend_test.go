package ruler

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/test/faketime"
)

// firingSpans returns the periods in which an Alertmanager would consider the named alert firing,
// relative to the start of the test.
func (w *testEnv) firingSpans(name string) (spans [][2]time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range w.sent {
		if s.Labels.Get(labels.AlertName) != name {
			continue
		}
		at, until := s.at.Sub(w.start), s.ValidUntil.Sub(w.start)
		n := len(spans) - 1
		switch {
		case !s.ResolvedAt.IsZero():
			if n >= 0 && spans[n][1] > at {
				spans[n][1] = at
			}
		case n >= 0 && spans[n][1] >= at:
			spans[n][1] = until
		default:
			spans = append(spans, [2]time.Duration{at, until})
		}
	}
	return spans
}

// alwaysGroup returns a rule group with one alert that always fires.
func alwaysGroup(w *testEnv) rulestore.Group {
	return rulestore.Group{Namespace: "ns", ChangedAt: w.start.UnixMilli(), RuleGroup: rulefmt.RuleGroup{
		Name: "always", Rules: []rulefmt.Rule{{Alert: "Always", Expr: "vector(1)"}},
	}}
}

func TestAlertsKeepFiringWhileStoreIsUnavailable(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.define(alwaysGroup(w))
		m := w.startMember("a", w.dir())
		w.sleep(5 * time.Minute)
		w.setStoreDown(true)
		w.sleep(25 * time.Minute)
		state := m.ruler.Groups(testTenant)[0]
		require.Greater(t, state.BehindSeconds, 500.)
		require.Equal(t, "err", state.Rules[0].Health)
		require.Contains(t, state.Rules[0].LastError, "no quorum")
		require.Len(t, state.Missed, 1)
		require.Contains(t, state.Missed[0].Reason, "no quorum")
		require.InDelta(t, 15, state.Missed[0].Evaluations, 1)

		w.setStoreDown(false)
		w.sleep(5 * time.Minute)
		state = m.ruler.Groups(testTenant)[0]
		require.Zero(t, state.BehindSeconds)
		require.Equal(t, "ok", state.Rules[0].Health)

		always := w.firingSpans("Always")
		require.Len(t, always, 1, "the alert must never resolve")
		require.Greater(t, always[0][1], 35*time.Minute)
		lateAlert := w.firingSpans(lateAlertName)
		require.Len(t, lateAlert, 1)
		require.InDelta(t, (8 * time.Minute).Seconds(), lateAlert[0][0].Seconds(), 90)
		require.InDelta(t, (32 * time.Minute).Seconds(), lateAlert[0][1].Seconds(), 90)
	})
}

// An outage must cause one alert per tenant, regardless of the number of rule groups.
func TestOneLateAlertCoversAllGroups(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		groups := make([]rulestore.Group, 30)
		for i := range groups {
			groups[i] = alwaysGroup(w)
			groups[i].Name = fmt.Sprint("g", i)
		}
		w.define(groups...)
		w.startMember("a", w.dir())
		w.sleep(5 * time.Minute)
		w.setStoreDown(true)
		w.sleep(10 * time.Minute)
		w.mu.Lock()
		defer w.mu.Unlock()
		lateAlerts := map[string]int{}
		for _, s := range w.sent {
			if s.Labels.Get(labels.AlertName) == lateAlertName {
				lateAlerts[s.Labels.String()]++
				require.Contains(t, s.Annotations.Get("runbook_url"), "runbooks.md#")
				require.Regexp(t, `^\d+ rule groups are late, such as "g\d+" in "ns": .*no quorum`,
					s.Annotations.Get("description"))
			}
		}
		require.Len(t, lateAlerts, 1)
	})
}

// During a permanent outage, firing alerts are resent for one hour and then expire.
func TestAlertResendingStopsAfterOneHour(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.define(alwaysGroup(w))
		w.startMember("a", w.dir())
		w.sleep(5 * time.Minute)
		w.setStoreDown(true)
		w.sleep(3 * time.Hour)
		always := w.firingSpans("Always")
		require.Len(t, always, 1)
		require.InDelta(t, (70 * time.Minute).Seconds(), always[0][1].Seconds(), 120)
	})
}

// A new owner replays old evaluations. It must not send an alert as firing that has resolved since.
func TestTakeoverDoesNotRefireResolvedAlerts(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		group := alwaysGroup(w)
		group.Rules[0].Expr = fmt.Sprintf("vector(time()) < %d", w.start.Add(5*time.Minute).Unix())
		w.define(group)
		w.startMember("a", w.dir())
		w.sleep(8 * time.Minute)
		require.Len(t, w.firingSpans("Always"), 1)
		w.member("a").kill()
		before := len(w.sent)
		w.startMember("a", w.dir()) // Without saved progress, the ruler starts ten minutes in the past.
		w.sleep(5 * time.Minute)
		for _, s := range w.sent[before:] {
			require.False(t, s.ResolvedAt.IsZero(), "sent at %s", s.at)
		}
		require.Greater(t, len(w.sent), before, "the resolved alert must still be resent")
	})
}

// An evaluation error must not resolve the rule's firing alerts.
func TestAlertsOfFailingRuleKeepFiring(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		group := alwaysGroup(w)
		group.Rules[0].Expr = fmt.Sprintf("vector(1) + on() (vector(0) or load and on() vector(time()) > %d)",
			w.start.Add(5*time.Minute).Unix())
		w.define(group)
		m := w.startMember("a", w.dir())
		w.sleep(30 * time.Minute)
		require.Contains(t, m.ruler.Groups(testTenant)[0].Rules[0].LastError, "duplicate series")
		always := w.firingSpans("Always")
		require.Len(t, always, 1, "the alert must never resolve")
		require.Greater(t, always[0][1], 30*time.Minute)
	})
}

// slowNotifier needs 10 minutes for each call while slow is set.
type slowNotifier struct{ slow atomic.Bool }

func (n *slowNotifier) Notify(_, expr string, _ ...*rules.Alert) {
	if n.slow.Load() && expr != "" {
		time.Sleep(10 * time.Minute)
	}
}

func TestResendingDoesNotDelayNewGroups(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w, notifier := newTestEnv(t), &slowNotifier{}
		w.notifier = notifier
		w.define(singleRuleGroup("a", "vector(1)"))
		m := w.startMember("m", w.dir())
		w.sleep(time.Minute)
		w.setUnavailableExpr("vector(1)")
		w.sleep(time.Second)
		notifier.slow.Store(true)
		w.sleep(2 * time.Minute)
		w.define(singleRuleGroup("a", "vector(1)"), singleRuleGroup("b", "none"))
		w.sleep(time.Minute)
		require.Len(t, m.ruler.Groups(testTenant), 2)
	})
}
