package ruler

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/test/faketime"
)

// groupOf returns a rule group with an interval of 15 seconds that is effective from now.
func groupOf(rules ...rulefmt.Rule) rulestore.Group {
	return rulestore.Group{Namespace: "ns", ChangedAt: time.Now().UnixMilli(), RuleGroup: rulefmt.RuleGroup{
		Name: "g", Interval: model.Duration(15 * time.Second), Rules: rules,
	}}
}

// firesAfter returns an alerting rule whose condition is true once d has elapsed since the start of
// the test.
func firesAfter(w *testEnv, d time.Duration) rulefmt.Rule {
	return rulefmt.Rule{Alert: "Late", Expr: fmt.Sprintf("vector(time()) >= %d", w.start.Add(d-queryOffset).Unix())}
}

func TestFailingRuleDoesNotDelayIndependentRules(t *testing.T) {
	for _, expr := range []string{failingExpr, hangingExpr} {
		faketime.Test(t, func(t *testing.T) {
			w := newTestEnv(t)
			w.define(groupOf(
				rulefmt.Rule{Record: "month", Expr: expr}, rulefmt.Rule{Record: "year", Expr: expr},
				rulefmt.Rule{Record: "wrong", Expr: "sum(("},
				firesAfter(w, 20*time.Second), rulefmt.Rule{
					Record: "evaluated:time", Expr: "vector(1)",
					Labels: map[string]string{"group": "g"},
				},
				rulefmt.Rule{Alert: "NoMonth", Expr: "absent(month)"},
			))
			m := w.startMember("a", w.dir())
			w.sleep(40 * time.Second)
			require.Len(t, w.firingSpans("Late"), 1)
			require.Empty(t, w.firingSpans("NoMonth"), "this alert reads the failing rule")

			w.sleep(time.Until(w.start.Add(20 * time.Minute)))
			require.Len(t, w.firingSpans("NoMonth"), 1, "the dependent rule must not wait forever")
			state := m.ruler.Groups("")[0]
			var health []string
			for _, rule := range state.Rules {
				health = append(health, rule.Health)
			}
			require.Equal(t, []string{"err", "err", "err", "ok", "ok", "ok"}, health)
			require.Less(t, state.BehindSeconds, 15.)
			require.NotEmpty(t, state.Missed)

			w.define()
			w.sleep(time.Minute)
			requireEveryEvaluation(w, "g", 15*time.Second, 20*time.Minute)
		})
	}
}

func TestFailingRuleAndDependentsLoseNoEvaluation(t *testing.T) {
	scenario := func(fail bool) func(*testEnv) {
		return func(w *testEnv) {
			group := testGroup("g", 15*time.Second, w.start)
			w.define(group)
			w.startMember("a", w.dir())
			w.sleep(2 * time.Minute)
			if fail {
				w.setUnavailableExpr("sum by (job) (load)")
			}
			w.sleep(3 * time.Minute)

			// The overdue evaluations survive a change of the group.
			group.ChangedAt = time.Now().UnixMilli()
			group.Rules = append(slices.Clone(group.Rules), rulefmt.Rule{Record: "new", Expr: "vector(1)"})
			w.define(group)
			w.sleep(time.Minute)
			require.Contains(t, w.results(), `__name__="new"`)
			w.setUnavailableExpr("")
			w.sleep(4 * time.Minute)
		}
	}
	require.Empty(t, differences(runScenario(t, scenario(false)), runScenario(t, scenario(true))))
}

func TestFailedWriteDoesNotDelayAlerts(t *testing.T) {
	scenario := func(fail bool) func(*testEnv) {
		return func(w *testEnv) {
			alert := firesAfter(w, time.Minute)
			alert.For = model.Duration(time.Minute)
			w.define(groupOf(rulefmt.Rule{Record: "one", Expr: "vector(1)"}, alert,
				rulefmt.Rule{Record: "alerts", Expr: "count(ALERTS)"}))
			m := w.startMember("a", w.dir())
			w.sleep(30 * time.Second)
			w.setWritesFail(fail)
			w.sleep(106 * time.Second)
			require.Len(t, w.firingSpans("Late"), 1)
			require.Equal(t, fail, m.ruler.Groups("")[0].Rules[1].Health == "err")
			w.sleep(3 * time.Minute)
			w.setWritesFail(false)
			w.sleep(2 * time.Minute)
			require.Zero(t, m.unwrittenSamples())
		}
	}
	require.Empty(t, differences(runScenario(t, scenario(false)), runScenario(t, scenario(true))),
		"the samples are written later")
}

func TestUnwrittenAlertStateIsBounded(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.define(groupOf(firesAfter(w, 0)))
		w.setWritesFail(true)
		m := w.startMember("a", w.dir())
		w.sleep(30 * time.Minute)
		require.InDelta(t, 2*40, m.unwrittenSamples(), 2, "two samples per evaluation for 10 minutes")
		require.Positive(t, testutil.ToFloat64(m.ruler.metrics.missed))
		m.stop()
		require.Empty(t, w.accounts.Usage(testTenant))
	})
}

func TestDiscardedResultsMakeTheRuleUnhealthy(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.define(groupOf(rulefmt.Rule{Record: "same", Expr: "vector(1)"},
			rulefmt.Rule{Record: "same", Expr: "vector(2)"}))
		m := w.startMember("a", w.dir())
		w.sleep(2 * time.Minute)
		state := m.ruler.Groups("")[0]
		require.Equal(t, []string{"ok", "err"}, []string{state.Rules[0].Health, state.Rules[1].Health})
		require.Positive(t, testutil.ToFloat64(m.ruler.metrics.discarded))

		// Right after an evaluation, a ruler without saved progress takes over and repeats all
		// evaluations.
		w.sleep(time.Until(state.EvaluatedUpTo.Add(16 * time.Second)))
		m.kill()
		m = w.startMember("a", w.dir())
		w.sleep(10 * time.Second)
		require.Positive(t, testutil.ToFloat64(m.ruler.metrics.evaluated))
		require.Zero(t, testutil.ToFloat64(m.ruler.metrics.discarded))
	})
}

func TestSlowGroupSkipsEvaluations(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		group := groupOf(slices.Repeat([]rulefmt.Rule{{Alert: "Never", Expr: "vector(1) < 0"}}, 60)...)
		group.Interval = model.Duration(time.Second) // A query takes 20 ms.
		w.define(group)
		m := w.startMember("a", w.dir())
		w.sleep(2 * time.Minute)
		state := m.ruler.Groups("")[0]
		require.Less(t, state.BehindSeconds, 5.)
		require.Contains(t, state.Missed[len(state.Missed)-1].Reason, "as long as the group's interval")
	})
}

func TestTemplatesFollowExternalLabels(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		alert := firesAfter(w, 0)
		alert.Annotations = map[string]string{
			"plain": "{{ $externalLabels.region }} {{ $externalURL }}",
			"loop":  "{{ range $externalLabels }}{{ . }}{{ end }}",
		}
		w.define(groupOf(alert))
		m := w.startMember("a", w.dir())
		for _, region := range []string{"north", "south"} {
			w.mu.Lock()
			w.externalLabels = labels.FromStrings("region", region)
			w.mu.Unlock()
			w.sleep(time.Minute)
			got := m.ruler.Groups("")[0].Rules[0].Alerts[0]
			require.Equal(t, labels.FromStrings("loop", region, "plain", region+" "+testURL), got.Annotations)
			require.Less(t, got.ActiveAt.Sub(w.start), 20*time.Second)
		}
	})
}

// Prometheus expands templates without limits, so it must receive no template of a tenant.
func TestLoadedRulesContainNoTenantTemplate(t *testing.T) {
	for _, count := range []int{1, 100} {
		faketime.Test(t, func(t *testing.T) {
			texts := func(prefix string) map[string]string {
				m := map[string]string{}
				for i := range count {
					m[fmt.Sprint(prefix, i)] = `{{ "unmetered" }}`
				}
				return m
			}
			w := newTestEnv(t)
			l := &loader{deps: w.startMember("a", w.dir()).ruler.deps, tenant: testTenant}
			def := definition{Group: new(groupOf())}
			loaded := l.build(def, rulefmt.RuleGroup{Labels: texts("group"), Rules: []rulefmt.Rule{
				{Alert: "A", Expr: "vector(1)", Labels: texts("own"), Annotations: texts("own")},
			}}, nil)
			require.NotContains(t, loaded.rules[0].rule.String(), "unmetered")
			require.True(t, loaded.rules[0].rule.Labels().Has("group0"))
		})
	}
}

func TestInputRules(t *testing.T) {
	outputs := producers{}
	outputs.add(&rulefmt.RuleGroup{Labels: map[string]string{"team": "a"}, Rules: []rulefmt.Rule{
		{Record: "errors", Labels: map[string]string{"window": "5m"}},
		{Record: "errors", Labels: map[string]string{"window": "30d"}},
		{Alert: "Down", Labels: map[string]string{"severity": "{{ $value }}"}},
	}}, "")
	for expr, want := range map[string][]int32{
		`up`:                                nil,
		`max_over_time(sum(errors)[1h:])`:   {0, 1},
		`errors{window="5m", job="x"}`:      {0},
		`errors{team="b"}`:                  nil,
		`{__name__=~"err.*", window!="5m"}`: {1},
		`{job="x"}`:                         {0, 1, 2},
		`ALERTS{severity="page"}`:           {2},
		`ALERTS{alertname="Other"}`:         nil,
	} {
		parsed, err := parser.NewParser(parser.Options{}).ParseExpr(expr)
		require.NoError(t, err)
		got, all := outputs.inputRules(t.Context(), parsed)
		require.False(t, all)
		require.ElementsMatch(t, want, got, expr)
	}
}

func TestManyHangingRulesLeaveAWorkerFree(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		var all []rulefmt.Rule
		for i := range 3 * maxWorkers {
			all = append(all, rulefmt.Rule{Record: fmt.Sprint("month", i), Expr: hangingExpr})
		}
		reader := rulefmt.Rule{Record: "reader", Expr: fmt.Sprintf("absent(%s)", all[len(all)-1].Record)}
		w.define(groupOf(append(all, firesAfter(w, 3*time.Minute), reader)...))
		w.startMember("a", w.dir())

		// The first attempts occupy all workers for three timeouts.
		w.sleep(3*minQueryTimeout + 30*time.Second)
		require.Len(t, w.firingSpans("Late"), 1)

		// The last rule must count as broken before the evaluations of the dependent rule are too
		// old.
		w.sleep(time.Until(w.start.Add(catchUpTime)))
		require.Contains(t, w.results(), `__name__="reader"`)
	})
}
