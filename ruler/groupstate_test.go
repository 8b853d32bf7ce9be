package ruler

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/writestatus"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/poll"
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

// outdated reports whether the API would warn about the alerts of s now.
func (s GroupState) outdated() bool { return time.Now().After(s.AlertsCurrentUntil) }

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
					require.Zero(t, w.member("a").ruler.Groups(testTenant)[0].AlertsCurrentUntil)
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

// A ruler does not evaluate a definition for times before its edit. After a restart, the alerts can therefore be
// unknown for a whole interval.
func TestStateHasNoTimeUntilAlertsReturn(t *testing.T) {
	for _, change := range []string{"none", "edited"} {
		t.Run(change, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				w := newTestEnv(t)
				dir := w.dir()
				m := w.startMember("a", dir)
				w.sleep(time.Second)
				group := alwaysGroup(w)
				group.Interval = model.Duration(time.Minute)
				group.Rules[0].Expr += slowSuffix
				w.define(group)
				// untilFiring checks each state in which the alert is missing, and returns the number of these states.
				untilFiring := func() (missing int) {
					poll.Until(t, func() bool {
						for _, s := range m.ruler.Groups(testTenant) {
							if len(s.Rules) > 0 && len(s.Rules[0].Alerts) > 0 {
								return true
							}
							missing++
							require.Zero(t, s.AlertsCurrentUntil, "%+v", s)
						}
						return false
					}, 2*time.Minute, 10*time.Millisecond)
					return missing
				}
				require.Positive(t, untilFiring())

				if change != "none" {
					group.ChangedAt = time.Now().UnixMilli()
					group.Limit = 10
					w.define(group)
				}
				w.sleep(time.Second)
				m.kill()
				m = w.startMember("a", dir)
				require.Positive(t, untilFiring())
				w.sleep(time.Second)
				require.False(t, m.ruler.Groups(testTenant)[0].outdated())
			})
		})
	}
}

// A rule that is at fault has no alerts, as in Prometheus. Once the fault ends, the rule needs its stored state.
func TestStateLosesItsTimeIfLaterRestoreFails(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.statesErr = errNoBucket
		group := alwaysGroup(w)
		group.Limit = 1
		group.Rules[0].Expr = fmt.Sprintf("vector(1) or load and on() vector(time()) < %d",
			w.start.Add(2*time.Minute).Unix())
		w.define(group)
		m := w.startMember("a", w.dir())
		w.sleep(90 * time.Second)
		s := m.ruler.Groups(testTenant)[0]
		require.Contains(t, s.Rules[0].LastError, "limit")
		require.False(t, s.outdated())

		poll.Until(t, func() bool {
			s = m.ruler.Groups(testTenant)[0]
			return s.Rules[0].State == "unknown"
		}, 5*time.Minute, time.Second)
		require.Zero(t, s.AlertsCurrentUntil)
		require.Equal(t, "a rule fails: no bucket", s.AlertsCause)
	})
}

func TestStateOfGroupWithoutAlertingRules(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.parser = slowParser{parser.NewParser(parser.Options{})}
		w.define(groupOf(rulefmt.Rule{Record: "r", Expr: "slow"}))
		m := w.startMember("a", w.dir())
		poll.Until(t, func() bool { return len(m.ruler.Groups(testTenant)) > 0 }, time.Minute, 100*time.Millisecond)
		require.Zero(t, m.ruler.Groups(testTenant)[0].AlertsCurrentUntil, "the rules are not loaded yet")

		w.setStoreDown(true)
		w.sleep(2 * time.Minute)
		require.False(t, m.ruler.Groups(testTenant)[0].outdated())
	})
}

// A skipped evaluation does not update the alerts.
func TestStateIsOutdatedWhileRulesAreDisabled(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.define(alwaysGroup(w))
		m := w.startMember("a", w.dir())
		for _, disabled := range []bool{false, true, false} {
			w.rulesDisabled.Store(disabled)
			w.sleep(3 * time.Minute)
			s := m.ruler.Groups(testTenant)[0]
			require.Equal(t, disabled, s.outdated())
			require.Equal(t, disabled, strings.Contains(s.AlertsCause, "rules_disabled"))
		}
	})
}

// A replay of a few seconds is within toleratedLateness, but the previous owner has reported newer alerts.
func TestStateIsOutdatedDuringShortReplay(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		group := alwaysGroup(w)
		group.Interval = model.Duration(time.Second)
		w.define(group)
		dir := w.dir()
		m := w.startMember("a", dir)
		w.sleep(time.Minute + 2*time.Second)
		reported := m.ruler.Groups(testTenant)[0].EvaluatedUpTo
		m.kill()

		m = w.startMember("a", dir)
		var replayed bool
		for range 1000 {
			w.sleep(10 * time.Millisecond)
			for _, s := range m.ruler.Groups(testTenant) {
				if s.EvaluatedUpTo.Before(reported) && time.Since(s.EvaluatedUpTo) < toleratedLateness {
					replayed = true
					require.True(t, s.outdated(), "%+v", s)
				}
			}
		}
		require.True(t, replayed)
		require.False(t, m.ruler.Groups(testTenant)[0].outdated())
	})
}

func TestTimeOfCurrentAlertsFollowsEditedInterval(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		group := alwaysGroup(w)
		setInterval := func(d time.Duration) {
			group.ChangedAt, group.Interval = time.Now().UnixMilli(), model.Duration(d)
			w.define(group)
		}
		setInterval(5 * time.Second)
		m := w.startMember("a", w.dir())
		w.sleep(time.Minute)

		setInterval(10 * time.Minute)
		for range 600 {
			w.sleep(time.Second)
			require.False(t, m.ruler.Groups(testTenant)[0].outdated())
		}

		w.setStoreDown(true)
		setInterval(5 * time.Second)
		w.sleep(30 * time.Second)
		require.True(t, m.ruler.Groups(testTenant)[0].outdated())
	})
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
		requireCurrent := func(state GroupState) { require.False(t, state.outdated()) }

		w.startMember("a", w.dir())
		w.sleep(70 * time.Second) // until the first evaluation
		observe(2*time.Minute, requireCurrent)
		w.sleep(5 * time.Minute)
		w.member("a").kill()

		w.startMember("a", w.dir()) // Without saved progress, the ruler starts ten minutes in the past.
		var firedAgain bool
		observe(10*time.Second, func(state GroupState) {
			if len(state.Rules) > 0 && len(state.Rules[0].Alerts) > 0 {
				firedAgain = true
				require.True(t, state.outdated())
			}
		})
		require.True(t, firedAgain)
		observe(2*time.Minute, requireCurrent)
	})
}

// Evaluations become due while a new owner catches up, so the state stays old beyond the time of the takeover.
func TestStateIsOutdatedUntilCaughtUp(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		group := alwaysGroup(w)
		group.Interval = model.Duration(time.Second)
		w.define(group)
		w.sleep(catchUpTime)

		m, takenOver := w.startMember("a", w.dir()), time.Now()
		var oldAfterTakeover bool
		for ; time.Since(takenOver) < 5*time.Minute; w.sleep(10 * time.Millisecond) {
			for _, s := range m.ruler.Groups(testTenant) {
				if s.BehindSeconds > toleratedLateness.Seconds() && len(s.Rules) > 0 && len(s.Rules[0].Alerts) > 0 {
					require.True(t, s.outdated(), "%+v", s)
					oldAfterTakeover = oldAfterTakeover || s.EvaluatedUpTo.After(takenOver)
				}
			}
		}
		require.True(t, oldAfterTakeover)
		require.False(t, m.ruler.Groups(testTenant)[0].outdated())
	})
}

// A group can also be slightly behind because its rules are slow. That is not a result of the takeover.
func TestOutdatedStateEndsIfGroupCannotCatchUp(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		group := alwaysGroup(w)
		group.Interval, group.Rules = model.Duration(time.Second), nil
		for i := range 30 { // Each rule needs 40 ms for its query and its write.
			group.Rules = append(group.Rules, rulefmt.Rule{Alert: fmt.Sprint("A", i), Expr: "vector(1)"})
		}
		w.define(group)
		w.sleep(catchUpTime)

		m := w.startMember("a", w.dir())
		outdated := func() bool {
			return slices.ContainsFunc(m.ruler.Groups(testTenant), GroupState.outdated)
		}
		poll.Until(t, outdated, time.Minute, 10*time.Millisecond)
		poll.Until(t, func() bool { return !outdated() }, catchUpTime, time.Second)
		for range 100 {
			w.sleep(100 * time.Millisecond)
			require.False(t, outdated())
		}
		require.Positive(t, m.ruler.Groups(testTenant)[0].BehindSeconds)
	})
}

// A rule keeps its alerts while its queries fail. The alerts API does not show the rule's health.
func TestStateIsOutdatedWhileRuleFails(t *testing.T) {
	// A slow group skips old evaluations, including those of the failing rule.
	for name, otherRules := range map[string]int{"fast group": 0, "slow group": 30} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				w := newTestEnv(t)
				group := alwaysGroup(w)
				group.Interval = model.Duration(time.Second)
				for i := range otherRules {
					group.Rules = append(group.Rules, rulefmt.Rule{Record: fmt.Sprint("r", i), Expr: "vector(2)"})
				}
				w.define(group)
				m := w.startMember("a", w.dir())
				w.sleep(time.Minute)

				w.setUnavailableExpr(group.Rules[0].Expr)
				w.sleep(20 * time.Second)
				for end := time.Now().Add(catchUpTime + time.Minute); time.Now().Before(end); w.sleep(time.Second) {
					s := m.ruler.Groups(testTenant)[0]
					require.Len(t, s.Rules[0].Alerts, 1)
					require.True(t, s.outdated(), "%+v", s)
				}

				w.setUnavailableExpr("")
				w.sleep(2 * time.Minute)
				require.False(t, m.ruler.Groups(testTenant)[0].outdated())
			})
		})
	}
}

// Rules wait during a write outage, so their alerts keep the state from before the outage.
func TestStateIsOutdatedDuringWriteOutage(t *testing.T) {
	for name, begin := range outageKinds() {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				w := newTestEnv(t)
				w.startClient("slow", time.Second, time.Hour)
				// The value of each alert is the time of its evaluation.
				groups := outageGroups(w)
				groups[0].Rules = []rulefmt.Rule{
					{Alert: "Independent", Expr: "vector(time())"},
					{Record: "client:level", Expr: "last_over_time(level[30s])"},
					{Record: "clock", Expr: "vector(time())"},
					{Alert: "Dependent", Expr: "clock"},
				}
				groups[2].Rules[0].Expr = "time() + 0 * total:level"
				w.define(groups...)
				w.startMember("a", w.dir())
				w.startMember("b", w.dir())
				observe := func(d time.Duration, check func(GroupState)) {
					for end := time.Now().Add(d); time.Now().Before(end); w.sleep(50 * time.Millisecond) {
						for _, m := range w.members {
							if !m.died.IsZero() {
								continue
							}
							for _, state := range m.ruler.Groups(testTenant) {
								check(state)
							}
						}
					}
				}
				requireCurrent := func(s GroupState) { require.False(t, s.outdated(), "%+v", s) }
				var seenOld bool
				requireMarkedIfOld := func(s GroupState) {
					for _, r := range s.Rules {
						if r.Health != "ok" || len(r.Alerts) == 0 {
							continue
						}
						seconds, err := strconv.ParseFloat(r.Alerts[0].Value, 64)
						require.NoError(t, err)
						next := time.Unix(int64(seconds), 0).Add(queryOffset + time.Duration(groups[0].Interval))
						if late := time.Since(next); late > time.Duration(groups[0].Interval)+time.Second {
							seenOld = true
							require.True(t, s.outdated(), "%s is %s late: %+v", r.Name, late, s)
						}
					}
					if s.Name == "derived" && len(s.Rules) > 0 { // This group has no alerting rule.
						requireCurrent(s)
					}
				}

				w.sleep(time.Minute)
				observe(outageStart-time.Minute, requireCurrent)
				restore := begin(w)
				observe(3*time.Minute, requireMarkedIfOld)
				restore()
				observe(writestatus.MaxWait, requireMarkedIfOld)
				require.True(t, seenOld)
				observe(time.Minute, requireCurrent)
			})
		})
	}
}

// A healthy alerting rule waits for a rule whose results it reads, until that rule recovers or counts as broken.
func TestStateIsOutdatedWhileInputFails(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		group := alwaysGroup(w)
		group.Interval = model.Duration(15 * time.Second)
		group.Rules = []rulefmt.Rule{{Record: "input", Expr: "vector(1)"}, {Alert: "A", Expr: "input"}}
		w.define(group)
		m := w.startMember("a", w.dir())
		outdatedAfter := func(d time.Duration) bool {
			w.sleep(d)
			return m.ruler.Groups(testTenant)[0].outdated()
		}

		require.False(t, outdatedAfter(time.Minute))
		w.setWritesFail(true)
		require.True(t, outdatedAfter(time.Minute))
		w.setWritesFail(false)
		require.False(t, outdatedAfter(time.Minute))

		w.setWritesFail(true)
		require.False(t, outdatedAfter(maxFailingTime+2*time.Minute))
	})
}

// An edit moves the next evaluation of a rule, but the rule keeps its alerts.
func TestStateStaysOutdatedAfterEdit(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		group := alwaysGroup(w)
		group.Interval = model.Duration(5 * time.Second)
		w.define(group)
		m := w.startMember("a", w.dir())
		w.sleep(time.Minute)
		w.setStoreDown(true)
		w.sleep(time.Minute)

		group.ChangedAt, group.Interval = time.Now().UnixMilli(), model.Duration(2*time.Minute)
		group.Rules = []rulefmt.Rule{{Alert: "Always", Expr: "vector(2)"}}
		w.define(group)
		for range 300 {
			w.sleep(time.Second)
			s := m.ruler.Groups(testTenant)[0]
			require.Len(t, s.Rules[0].Alerts, 1)
			require.True(t, s.outdated(), "%+v", s)
		}

		w.setStoreDown(false)
		w.sleep(time.Minute)
		require.False(t, m.ruler.Groups(testTenant)[0].outdated())
	})
}

// A query that hangs causes no error until its timeout, which can be many intervals later.
func TestStateIsOutdatedWhileQueryHangs(t *testing.T) {
	for name, tt := range map[string]struct {
		hanging             string
		interval, tolerated time.Duration
	}{
		"own query":     {"input", 5 * time.Second, 15 * time.Second},
		"input":         {"vector(1)", 5 * time.Second, 15 * time.Second},
		"long interval": {"vector(1)", 40 * time.Second, 40 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				w := newTestEnv(t)
				group := alwaysGroup(w)
				group.Interval = model.Duration(tt.interval)
				group.Rules = []rulefmt.Rule{{Record: "input", Expr: "vector(1)"}, {Alert: "A", Expr: "input"}}
				w.define(group)
				m := w.startMember("a", w.dir())
				stateAfter := func(d time.Duration) GroupState {
					w.sleep(d)
					return m.ruler.Groups(testTenant)[0]
				}
				require.False(t, stateAfter(time.Minute).outdated())

				w.setBlockedExpr(tt.hanging)
				poll.Until(t, func() bool { return stateAfter(0).BehindSeconds > 0 }, time.Minute, time.Second)
				require.False(t, stateAfter(tt.tolerated-2*time.Second).outdated())
				s := stateAfter(3 * time.Second)
				require.Equal(t, []string{"ok", "ok"}, []string{s.Rules[0].Health, s.Rules[1].Health})
				require.True(t, s.outdated(), "%+v", s)

				w.setBlockedExpr("")
				require.False(t, stateAfter(2*time.Minute).outdated())
			})
		})
	}
}

// A rule that recovers from failed queries repeats the missed evaluations, and is healthy meanwhile.
func TestStateIsOutdatedAfterRuleRecovers(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		group := alwaysGroup(w)
		group.Interval = model.Duration(15 * time.Second)
		w.define(group)
		m := w.startMember("a", w.dir())
		w.sleep(time.Minute)
		w.setStoreDown(true)
		w.sleep(5 * time.Minute)
		w.setStoreDown(false)

		var seenOld bool
		for end := time.Now().Add(time.Minute); time.Now().Before(end); w.sleep(10 * time.Millisecond) {
			if s := m.ruler.Groups(testTenant)[0]; s.Rules[0].Health == "ok" && s.BehindSeconds > 30 {
				seenOld = true
				require.True(t, s.outdated(), "%+v", s)
			}
		}
		require.True(t, seenOld)
		require.False(t, m.ruler.Groups(testTenant)[0].outdated())
	})
}

// Rules that run on different workers can keep up although one evaluation of the group is always in progress.
func TestOutdatedStateEndsIfEvaluationsOverlap(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		group := alwaysGroup(w)
		group.Interval = model.Duration(slowQueryTime * 5 / 3)
		group.Rules = []rulefmt.Rule{
			{Record: "first", Expr: "vector(1)" + slowSuffix},
			{Record: "second", Expr: "first" + slowSuffix},
			{Alert: "A", Expr: "second"},
		}
		w.define(group)
		w.sleep(time.Minute)

		m := w.startMember("a", w.dir())
		w.sleep(catchUpTime)
		for range 100 {
			w.sleep(time.Second)
			s := m.ruler.Groups(testTenant)[0]
			require.Less(t, s.BehindSeconds, 3*slowQueryTime.Seconds())
			require.False(t, s.outdated(), "%+v", s)
		}
	})
}
