package ruler

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/test/faketime"
)

// Prometheus keeps resolved alerts for 15 minutes to resend them. Alerts whose labels change on
// every evaluation must be removed sooner.
func TestResolvedAlertsDoNotAccumulate(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		group := alwaysGroup(w)
		group.Interval = model.Duration(time.Second)
		group.Rules[0] = rulefmt.Rule{
			Alert: "New", Expr: "vector(time())", Labels: map[string]string{"value": "{{ $value }}"},
		}
		w.define(group)
		w.accounts = newAccounts(100_000)
		m := w.startMember("a", w.dir())
		w.sleep(10 * time.Minute)
		for _, g := range m.ruler.groups {
			n := 0
			g.loader.group.AlertingRules()[0].ForEachActiveAlert(func(*rules.Alert) { n++ })
			require.Less(t, n, 100)
		}
		resolved := map[string]bool{}
		for _, s := range w.sent {
			if !s.ResolvedAt.IsZero() {
				resolved[s.Labels.Get("value")] = true
			}
		}
		require.Greater(t, len(resolved), 500, "each alert must be sent as resolved")
	})
}

func newAccounts(stateBytes int64) *memaccount.Accounts {
	return memaccount.New(memaccount.Config{StateBytes: stateBytes, DefaultLimit: 1 << 30},
		slog.New(slog.DiscardHandler), nil)
}

func (m *member) unwrittenSamples() (n int) {
	synctest.Wait()
	for _, g := range m.ruler.groups {
		g.mu.Lock()
		for _, r := range g.loader.rules {
			for _, b := range r.results.unwritten {
				n += len(b.samples)
			}
		}
		g.mu.Unlock()
	}
	return n
}

// fillBudget lets two other tenants hold the whole budget for state. One tenant would not count.
func (w *testEnv) fillBudget() (release func()) {
	first, second := w.accounts.NewCharge("first", memaccount.Alerts), w.accounts.NewCharge("second", memaccount.Alerts)
	first.Force(1 << 30)
	second.Force(1 << 30)
	return func() {
		first.Release()
		second.Release()
	}
}

func (w *testEnv) lastSent() sentAlert {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.sent[len(w.sent)-1]
}

func TestExistingAlertsContinueInFullAccount(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		group := singleRuleGroup("a", fmt.Sprintf(
			`vector(time()) < %d or label_replace(vector(time()) > %d, "new", "1", "", "")`,
			w.start.Add(80*time.Minute).Unix(), w.start.Add(2*time.Minute).Unix()))
		group.Rules[0].Annotations = map[string]string{"a": "{{ $value }}"}
		w.define(group)
		m := w.startMember("a", w.dir())
		w.sleep(time.Minute)
		release := w.fillBudget()
		w.sleep(75 * time.Minute)

		state := m.ruler.Groups(testTenant)[0].Rules[0]
		require.Equal(t, "err", state.Health)
		require.Contains(t, state.LastError, "memory account")
		require.Len(t, state.Alerts, 1)
		require.Positive(t, testutil.ToFloat64(m.ruler.metrics.denied))
		require.True(t, w.lastSent().ValidUntil.After(time.Now()))

		w.sleep(5 * time.Minute)
		release()
		w.sleep(time.Minute)
		state = m.ruler.Groups(testTenant)[0].Rules[0]
		require.Equal(t, "ok", state.Health)
		require.Equal(t, "1", state.Alerts[0].Labels.Get("new"))

		w.define()
		w.sleep(time.Minute)
		require.Empty(t, w.accounts.Usage(testTenant), "deleted rules must hold no memory")
		m.stop()
		require.True(t, slices.ContainsFunc(w.sent, func(a sentAlert) bool {
			return a.ResolvedAt.Sub(w.start).Truncate(time.Minute) == 80*time.Minute
		}), "the existing alert must resolve on time")
	})
}

func TestBuiltInAlertsFireInFullBudget(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.fillBudget()
		builtIn := rulestore.NewStatic(testTenant, "ns", []rulefmt.RuleGroup{singleRuleGroup("a", "1").RuleGroup})
		set, err := builtIn.Get(t.Context(), testTenant)
		require.NoError(t, err)
		w.define(set.Groups...)
		m := w.startMember("a", w.dir())
		w.sleep(time.Minute)
		require.Equal(t, "firing", m.ruler.Groups(testTenant)[0].Rules[0].State)
	})
}

// shape is a backend with one group of equal rules, whose queries return a fixed number of series.
type shape struct {
	stubBackend

	rule                      rulefmt.Rule
	rules, series, labelBytes int
}

func (s *shape) QueryRule(_ context.Context, _ string, _ []string, expr string, at time.Time) (
	promql.Vector, []string, error,
) {
	if expr == "fails" {
		return nil, nil, errkind.New(errkind.Invalid, "%*s", s.labelBytes, "")
	}
	v := make(promql.Vector, s.series)
	for i := range v {
		v[i].F = float64(at.Unix())
		v[i].Metric = labels.FromStrings("i", fmt.Sprint(i), "wide", strings.Repeat("x", s.labelBytes))
	}
	return v, nil, nil
}

func liveHeap() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

// run evaluates the rules three times. It returns the growth of the heap, the charges and the last state.
func (s *shape) run(t *testing.T, stateBytes int64) (heap, charged int64, state GroupState) {
	faketime.Test(t, func(t *testing.T) {
		s.sets = map[string]*rulestore.Set{testTenant: {Groups: []rulestore.Group{{
			ChangedAt: time.Now().UnixMilli(),
			RuleGroup: rulefmt.RuleGroup{Rules: slices.Repeat([]rulefmt.Rule{s.rule}, s.rules)},
		}}}}
		accounts := newAccounts(stateBytes)
		r, err := New(Config{EvaluationInterval: time.Minute}, Options{Accounts: accounts}, s, s, s, s, s, time.Now,
			slog.New(slog.DiscardHandler), nil)
		require.NoError(t, err)
		before, service := liveHeap(), r.Service()
		require.NoError(t, service.Start(t.Context()))
		time.Sleep(3 * time.Minute)
		heap = liveHeap() - before
		for _, n := range accounts.Usage(testTenant) {
			charged += n
		}
		state = r.Groups(testTenant)[0]
		require.NoError(t, service.Stop())
		require.Empty(t, accounts.Usage(testTenant))
	})
	return heap, charged, state
}

func TestChargesCoverLiveHeap(t *testing.T) {
	type texts = map[string]string
	long := strings.Repeat("x", 2000)
	for name, s := range map[string]*shape{
		"small alerts": {rules: 8, series: 1000, rule: rulefmt.Rule{Alert: "A"}},
		"wide alerts":  {rules: 2, series: 500, labelBytes: 2000, rule: rulefmt.Rule{Alert: "A"}},
		"long name":    {rules: 2, series: 500, rule: rulefmt.Rule{Alert: long}},
		"annotations": {rules: 8, series: 20, rule: rulefmt.Rule{
			Alert: "A", Annotations: texts{"a": `{{ printf "%60000s" "" }}`},
		}},
		"replaced label": {rules: 4, series: 1000, labelBytes: 2000, rule: rulefmt.Rule{
			Alert: "A", Labels: texts{"wide": "a"},
		}},
		"kept alerts": {rules: 1, series: 100, labelBytes: 2000, rule: rulefmt.Rule{
			Alert: "A", KeepFiringFor: model.Duration(time.Hour), Labels: texts{"a": "{{ $value }}"},
		}},
		"small series": {rules: 10, series: 10_000, rule: rulefmt.Rule{Record: "a"}},
		"wide series":  {rules: 2, series: 1000, rule: rulefmt.Rule{Record: "a", Labels: texts{"a": long}}},
		"many rules":   {rules: 2000, labelBytes: shortErrorBytes, rule: rulefmt.Rule{Alert: "A", Expr: "fails"}},
		"many templates": {rules: 1000, rule: rulefmt.Rule{
			Alert: "A", Labels: texts{"a": "{{1}}", "b": "{{1}}", "c": "{{1}}"}, Annotations: texts{"a": long},
		}},
		"errors": {rules: 300, labelBytes: 100_000, rule: rulefmt.Rule{Record: "a", Expr: "fails"}},
	} {
		t.Run(name, func(t *testing.T) {
			const noise = 300_000
			heap, charged, _ := s.run(t, 1<<30)
			t.Logf("heap %d, charged %d", heap, charged)
			require.Less(t, heap, charged+noise)
			require.Less(t, charged, 2*heap)

			budget := charged / 2
			heap, _, state := s.run(t, budget)
			require.Less(t, heap, budget+noise)
			require.True(t, state.LoadError != "" || state.Rules[s.rules-1].Health == "err")
		})
	}
}

func TestOversizedResultsAreNotAllocated(t *testing.T) {
	for _, rule := range []rulefmt.Rule{
		{Alert: "A", Annotations: map[string]string{"a": `{{ printf "%60000s" "" }}`}},
		{Alert: strings.Repeat("x", 60_000)},
		{Record: strings.Repeat("x", 60_000)},
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, _, state := (&shape{rules: 1, series: 1000, rule: rule}).run(t, 1<<20)
		runtime.ReadMemStats(&after)
		require.Contains(t, state.Rules[0].LastError, "memory account")
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(1000*60_000))
	}
}

func TestEncodedStateOmitsAlertsAboveTheLimit(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w, large := newTestEnv(t), singleRuleGroup("a", "vector(1)")
		large.Rules[0].Annotations = map[string]string{"a": strings.Repeat("<", 1000)}
		w.define(large, singleRuleGroup("b", "vector(1)"))
		m := w.startMember("a", w.dir())
		w.sleep(time.Minute)
		text, err := m.ruler.EncodeGroups(t.Context(), testTenant, 5000)
		require.NoError(t, err)
		require.Less(t, len(text), 5000)
		var states []GroupState
		require.NoError(t, json.Unmarshal(text, &states))
		require.Zero(t, states[0].AlertsCurrentUntil)
		require.Contains(t, states[0].AlertsCause, "too large")
		require.False(t, states[1].outdated())
		require.Len(t, states[1].Rules[0].Alerts, 1)
	})
}

// The series of an alert can pause or change while the alert keeps its labels.
func TestFullAccountDoesNotResolveActiveAlerts(t *testing.T) {
	for name, rule := range map[string]rulefmt.Rule{
		"pause":          {Expr: `$t < 120 or $t > 180`, KeepFiringFor: model.Duration(3 * time.Minute)},
		"metric name":    {Expr: `$t < 180 or label_replace($t >= 180, "__name__", "b", "", "")`},
		"replaced label": {Expr: `$t < 180 or label_replace($t >= 180, "severity", "b", "", "")`},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				w := newTestEnv(t)
				group := singleRuleGroup("a", "")
				rule.Alert, rule.Labels = "A", map[string]string{"severity": "page"}
				rule.Expr = strings.ReplaceAll(`label_replace($t > 90, "new", "1", "", "") or `+rule.Expr, "$t",
					fmt.Sprintf("vector(time() - %d)", w.start.Unix()))
				group.Rules[0] = rule
				w.define(group)
				m := w.startMember("a", w.dir())
				w.sleep(time.Minute)
				w.fillBudget()
				w.sleep(10 * time.Minute)

				state := m.ruler.Groups(testTenant)[0].Rules[0]
				require.Contains(t, state.LastError, errNewAlertsDropped.Error())
				require.Len(t, state.Alerts, 1)
				require.Equal(t, "firing", state.State)
			})
		})
	}
}

func TestExistingAlertsAreRestoredIfNewAlertsDoNotFit(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.accounts = newAccounts(100_000)
		group := singleRuleGroup("a", fmt.Sprintf(`vector(1) or label_replace(vector(time()) > %d, "new", "1", "", "")`,
			w.start.Add(time.Minute).Unix()))
		const large = `{{ if $labels.new }}{{ printf "%60000s" "" }}{{ end }}`
		group.Rules[0].Annotations = map[string]string{"a": large, "b": large}
		w.define(group)
		m := w.startMember("a", w.dir())
		w.sleep(30 * time.Minute) // A restart repeats recent evaluations.
		before := m.ruler.Groups(testTenant)[0].Rules[0].Alerts
		require.Len(t, before, 1)

		m.stop()
		m = w.startMember("a", m.dir)
		w.sleep(10 * time.Minute)
		after := m.ruler.Groups(testTenant)[0].Rules[0].Alerts
		require.Len(t, after, 1)
		require.WithinDuration(t, *before[0].ActiveAt, *after[0].ActiveAt, 0)
		require.True(t, w.lastSent().ValidUntil.After(time.Now()))
	})
}
