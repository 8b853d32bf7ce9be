package ruler

import (
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/test/faketime"
)

func singleRuleGroup(name, expr string) rulestore.Group {
	return rulestore.Group{Namespace: "ns", RuleGroup: rulefmt.RuleGroup{
		Name: name, Interval: model.Duration(10 * time.Second), QueryOffset: new(model.Duration),
		Rules: []rulefmt.Rule{{Alert: name, Expr: expr, Labels: map[string]string{"a": "{{ 42 }}"}}},
	}}
}

// killAndRestart starts a new ruler with the files that m has at this moment.
func (m *member) killAndRestart() *member {
	synctest.Wait() // The ruler may be renaming a file.
	dir := m.testEnv.dir()
	require.NoError(m.t, os.CopyFS(dir, os.DirFS(m.dir)))
	m.kill()
	m.lowMemory.Store(false)
	return m.startMember(m.name, dir)
}

// runWithOOMKiller restarts m whenever it is low on memory, until it has run for 5 minutes.
func (m *member) runWithOOMKiller() (_ *member, crashes int) {
	current := m
	for time.Since(current.joined) < 5*time.Minute && crashes < 10 {
		if m.sleep(time.Second); m.lowMemory.Load() {
			m.sleep(time.Second)
			current = current.killAndRestart()
			crashes++
		}
	}
	return current, crashes
}

func TestOnlyTheCrashingGroupIsSkipped(t *testing.T) {
	for _, fix := range []string{"edit", "operator"} {
		faketime.Test(t, func(t *testing.T) {
			w := newTestEnv(t)
			// Without isolation, group c would be running during every crash.
			w.define(singleRuleGroup("a", crashingExpr), singleRuleGroup("b", "vector(1)"),
				singleRuleGroup("c", hangingExpr))
			m, crashes := w.startMember("m", w.dir()).runWithOOMKiller()
			require.Equal(t, 3, crashes)

			groups := m.ruler.Groups(testTenant)
			require.Equal(t, "err", groups[0].Rules[0].Health)
			require.Contains(t, groups[0].Rules[0].LastError, "repeated crashes")
			require.Zero(t, groups[0].BehindSeconds, "a skipped group must not delay the ruler's progress")
			require.Equal(t, "ok", groups[1].Rules[0].Health)
			require.Contains(t, groups[2].Rules[0].LastError, "timed out")
			require.EqualValues(t, 1, testutil.ToFloat64(m.ruler.metrics.skipped))

			w.define(singleRuleGroup("a", crashingExpr))
			m, crashes = m.killAndRestart().runWithOOMKiller()
			require.Zero(t, crashes)
			require.Error(t, m.ruler.CheckGroups())
			w.mu.Lock()
			last := w.sent[len(w.sent)-1]
			w.mu.Unlock()
			require.Contains(t, last.Annotations.Get("description"), "repeated crashes")

			if fix == "edit" {
				w.define(singleRuleGroup("a", "vector(2)"))
				w.sleep(time.Minute)
				require.Equal(t, "ok", m.ruler.Groups(testTenant)[0].Rules[0].Health)
			} else {
				w.rulesDisabled.Store(true)
				w.sleep(time.Minute)
				w.rulesDisabled.Store(false)
				w.sleep(time.Minute)
				require.True(t, w.lowMemory.Load(), "the rule must run again")
			}
			require.NoError(t, m.ruler.CheckGroups())
		})
	}
}

func TestUnrelatedKillsSkipNoGroup(t *testing.T) {
	for lowMemory, uptime := range map[bool]time.Duration{false: 50 * time.Second, true: 25 * time.Second} {
		faketime.Test(t, func(t *testing.T) {
			w := newTestEnv(t)
			w.define(singleRuleGroup("a", hangingExpr))
			m := w.startMember("m", w.dir())
			for range 10 {
				w.lowMemory.Store(lowMemory)
				w.sleep(uptime)
				require.NoError(t, m.ruler.CheckGroups())
				m = m.killAndRestart()
			}
		})
	}
}

type countingParser struct {
	parser.Parser

	calls atomic.Int64
}

func (p *countingParser) ParseExpr(text string) (parser.Expr, error) {
	p.calls.Add(1)
	return p.Parser.ParseExpr(text)
}

func TestDisabledRulesAreNeitherParsedNorEvaluated(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		counting := &countingParser{Parser: parser.NewParser(parser.Options{})}
		w.parser = counting
		w.rulesDisabled.Store(true)
		w.define(singleRuleGroup("a", "vector(1)"))
		m := w.startMember("m", w.dir())
		w.sleep(5 * time.Minute)
		require.Zero(t, counting.calls.Load())
		require.Empty(t, w.results())
		require.Contains(t, m.ruler.Groups(testTenant)[0].Rules[0].LastError, "rules_disabled")
		require.EqualValues(t, 1, testutil.ToFloat64(m.ruler.metrics.disabled))
		require.ErrorContains(t, m.ruler.CheckStoppedRules(), "rules_disabled")
		require.NoError(t, m.ruler.CheckGroups())

		w.rulesDisabled.Store(false)
		w.sleep(time.Minute)
		require.Contains(t, w.results(), `a="42"`)
		require.NoError(t, m.ruler.CheckStoppedRules())

		w.rulesDisabled.Store(true)
		w.sleep(time.Second)
		before := w.results()
		w.sleep(time.Minute)
		require.Equal(t, before, w.results())
	})
}

func TestResumedAlertKeepsItsStartTime(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w, group := newTestEnv(t), singleRuleGroup("a", "vector(1)")
		group.Rules[0].For = model.Duration(10 * time.Minute)
		w.define(group)
		m := w.startMember("m", w.dir())
		w.sleep(15 * time.Minute)

		w.rulesDisabled.Store(true)
		m = m.killAndRestart()
		w.sleep(time.Minute)
		w.rulesDisabled.Store(false)
		w.sleep(time.Minute)
		require.Equal(t, "firing", m.ruler.Groups(testTenant)[0].Rules[0].Alerts[0].State)

		w.rulesDisabled.Store(true)
		require.False(t, m.ruler.disabled(m.ruler.opts.SelfMonitoringTenant))
	})
}
