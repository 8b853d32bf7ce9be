package ruler

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/test/testseed"
)

// phase is the duration of one phase of the ledger scenario. Each phase changes the rules and then
// may inject a failure.
const phase = 10 * time.Minute

// ledgerGroups returns the rule groups of the given phase. Three groups never change, one changes
// its rules, one changes its interval, and one is replaced by a new group every other phase.
func ledgerGroups(w *testEnv, number int) []rulestore.Group {
	at := w.start.Add(time.Duration(number) * phase)
	steady := []rulestore.Group{
		testGroup("fast", 10*time.Second, w.start), testGroup("normal", 15*time.Second, w.start),
		testGroup("slow", 3*time.Minute, w.start),
	}
	changing := testGroup("changing", 30*time.Second, at)
	changing.Rules[1].Expr = fmt.Sprintf("sum by (job) (load) + %d", number)
	varyingInterval := testGroup("pace", time.Duration(10+7*number)*time.Second, at)
	temporary := testGroup(fmt.Sprintf("passing%d", number/2), 10*time.Second,
		w.start.Add(time.Duration(number/2*2)*phase))
	return append(steady, changing, varyingInterval, temporary)
}

// ledgerScenario returns a scenario that injects one random failure per phase. Rulers are killed or
// stopped and restart with or without their disk, and the store becomes unavailable.
func ledgerScenario(t *testing.T, random *rand.Rand, phases int) func(w *testEnv) {
	return func(w *testEnv) {
		dirs := map[string]string{"a": w.dir(), "b": w.dir(), "c": w.dir()}
		upTo := func(limit time.Duration) time.Duration { return time.Duration(random.Int64N(int64(limit))) }
		w.define(ledgerGroups(w, 0)...)
		for name, dir := range dirs {
			w.startMember(name, dir)
		}
		for number := range phases {
			w.sleep(time.Until(w.start.Add(time.Duration(number) * phase)))
			w.define(ledgerGroups(w, number)...)
			if number%2 == 0 {
				// A group was deleted. A ruler that is killed before this wait ends would not write
				// the stale markers.
				w.sleep(20 * time.Second)
			}
			w.sleep(time.Second + upTo(time.Minute))
			name := string(rune('a' + random.IntN(3)))
			m := w.member(name)
			event := random.IntN(5)
			t.Logf("%s: event %d at %s", time.Since(w.start), event, name)
			switch event {
			case 0: // A ruler is killed and restarts quickly.
				m.kill()
				w.sleep(upTo(time.Minute))
				w.startMember(name, dirs[name])
			case 1: // A ruler is killed and loses its disk.
				m.kill()
				w.sleep(upTo(3 * time.Minute))
				dirs[name] = w.dir()
				w.startMember(name, dirs[name])
			case 2: // A ruler stops gracefully.
				m.stop()
				w.sleep(upTo(2 * time.Minute))
				w.startMember(name, dirs[name])
			case 3: // The store is unavailable.
				w.setStoreDown(true)
				w.sleep(upTo(5 * time.Minute))
				w.setStoreDown(false)
			case 4: // A ruler is killed while the store is unavailable.
				w.setStoreDown(true)
				w.sleep(upTo(2 * time.Minute))
				m.kill()
				w.sleep(upTo(2 * time.Minute))
				w.startMember(name, dirs[name])
				w.sleep(upTo(time.Minute))
				w.setStoreDown(false)
			}
		}
		w.sleep(time.Until(w.start.Add(time.Duration(phases) * phase)))
		w.define()
		w.sleep(8 * time.Minute) // Wait for the stale markers of the deleted groups.
	}
}

// Despite ruler and store failures, the stored samples must equal the samples of a single ruler
// without failures. Each evaluation of each group is stored exactly once.
func TestLedger(t *testing.T) {
	const phases = 5
	want := runScenario(t, func(w *testEnv) {
		w.define(ledgerGroups(w, 0)...)
		w.startMember("a", w.dir())
		for number := range phases {
			w.sleep(time.Until(w.start.Add(time.Duration(number) * phase)))
			w.define(ledgerGroups(w, number)...)
		}
		w.sleep(time.Until(w.start.Add(phases * phase)))
		w.define()
		w.sleep(8 * time.Minute)
		requireEveryEvaluation(w, "fast", 10*time.Second, phases*phase)
		requireEveryEvaluation(w, "slow", 3*time.Minute, phases*phase)
	})
	for seed := range testseed.Each(t, 2) {
		got := runScenario(t, ledgerScenario(t, rand.New(rand.NewPCG(seed, 0)), phases))
		require.Empty(t, differences(want, got))
	}
}

// requireEveryEvaluation checks the samples of a rule that always has a result. There must be one
// sample per evaluation, plus the final stale marker.
func requireEveryEvaluation(w *testEnv, group string, interval, during time.Duration) {
	w.t.Helper()
	name := fmt.Sprintf(`{__name__="evaluated:time", group="%s"}`, group)
	s := scheduleOf(rules.NewGroup(rules.GroupOptions{
		Name:     group,
		File:     testTenant + "/ns",
		Interval: interval,
		Opts:     &rules.ManagerOptions{Metrics: newLibraryMetrics()},
	}))
	evaluations, found := 0, map[string]bool{}
	for line := range strings.Lines(w.results()) {
		if rest, ok := strings.CutPrefix(line, name); ok {
			found[strings.Fields(rest)[0]] = true
		}
	}
	for evalTime := s.first(w.start); evalTime.Before(w.start.Add(during)); evalTime = evalTime.Add(interval) {
		require.Contains(w.t, found, time.UnixMilli(evalTime.Add(-queryOffset).UnixMilli()).Sub(w.start).String())
		evaluations++
	}
	require.Len(w.t, found, evaluations+1)
}
