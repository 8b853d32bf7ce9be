package ruler

import (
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

// Until its state is restored, an alert has the wrong start time.
func TestStateHidesAlertsThatAreNotRestored(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.statesFail = true
		state := startFiringRule(w)
		w.sleep(3 * time.Minute)

		rule := state()
		require.Contains(t, rule.LastError, "no bucket")
		require.Equal(t, "unknown", rule.State)
		require.Empty(t, rule.Alerts)
	})
}
