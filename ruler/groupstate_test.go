package ruler

import (
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/faketime"
)

// startFiringRule starts a ruler with one alerting rule that always fires. It returns a function that
// reports the state of the rule.
func startFiringRule(w *testEnv) func() RuleState {
	group := outageGroups(w)[0]
	group.Rules = []rulefmt.Rule{{Alert: "A", Expr: "vector(1)"}}
	w.define(group)
	m := w.startMember("a", w.dir())
	return func() RuleState { return m.ruler.Groups(testTenant)[0].Rules[0] }
}

func TestStateHidesUnfinishedEvaluation(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		reading, resume := make(chan struct{}), make(chan struct{})
		w.beforeStates = func() { close(reading); <-resume }
		state := startFiringRule(w)

		<-reading
		during := state()
		close(resume)
		require.Equal(t, RuleState{Name: "A", Query: "vector(1)", Health: "unknown", State: "unknown"}, during)
		w.sleep(time.Second)
		require.Len(t, state().Alerts, 1)
	})
}

// Until the state of a rule is restored, its alerts are absent or have the wrong start time.
func TestStateIsUnknownUntilAlertsAreRestored(t *testing.T) {
	failQueries := func(w *testEnv) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.unavailableExpr = "vector(1)"
	}
	for name, inject := range map[string]func(*testEnv){
		"first query":  failQueries,
		"stored state": func(w *testEnv) { w.statesErr = errNoBucket },
		"second query": func(w *testEnv) { w.beforeStates = func() { failQueries(w) } },
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				w := newTestEnv(t)
				inject(w)
				state := startFiringRule(w)
				requireUnknown := func() {
					t.Helper()
					rule := state()
					require.Equal(t, "err", rule.Health)
					require.Contains(t, rule.LastError, "no bucket")
					require.Equal(t, "unknown", rule.State)
					require.Empty(t, rule.Alerts)
				}
				w.sleep(3 * time.Minute)
				requireUnknown()

				edited := outageGroups(w)[0]
				edited.Rules = []rulefmt.Rule{{Alert: "A", Expr: "vector(1)", Annotations: map[string]string{"a": "b"}}}
				w.define(edited)
				for range 6000 {
					w.sleep(10 * time.Millisecond)
					requireUnknown()
				}
			})
		})
	}
}

// A new owner repeats old evaluations, in which a resolved alert fires again.
func TestStateIsOutdatedDuringReplay(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		group := alwaysGroup(w)
		group.Rules[0].Expr = fmt.Sprintf("vector(time()) < %d and on() load", w.start.Add(5*time.Minute).Unix())
		w.define(group)
		// observe checks the state of the group every millisecond.
		observe := func(d time.Duration, check func(GroupState)) {
			for range d.Milliseconds() {
				w.sleep(time.Millisecond)
				for _, state := range w.member("a").ruler.Groups(testTenant) {
					check(state)
				}
			}
		}
		requireCurrent := func(state GroupState) { require.False(t, state.Outdated) }

		w.startMember("a", w.dir())
		observe(2*time.Minute, requireCurrent)
		w.sleep(6 * time.Minute)
		w.member("a").kill()

		w.startMember("a", w.dir()) // Without saved progress, the ruler starts ten minutes in the past.
		var firedAgain bool
		observe(10*time.Second, func(state GroupState) {
			if len(state.Rules) > 0 && len(state.Rules[0].Alerts) > 0 {
				firedAgain = true
				require.True(t, state.Outdated)
			}
		})
		require.True(t, firedAgain)
		observe(2*time.Minute, requireCurrent)
	})
}
