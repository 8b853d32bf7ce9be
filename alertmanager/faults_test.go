package alertmanager

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/test/testseed"
)

type score struct {
	sent, duplicates, falseResolutions, lostFirings, lostResolutions int
	// interrupted counts the unavoidable duplicates, whose sender crashed before the receiver responded.
	interrupted int
}

// judge compares the messages of one group with the periods of its alerts, by instance.
func (s *score) judge(messages []message, alerts map[string][]state.Period) {
	s.sent += len(messages)
	for i := 1; i < len(messages); i++ {
		m, previous := messages[i], messages[i-1]
		news := slices.ContainsFunc(m.resolved, func(id string) bool { return !slices.Contains(previous.resolved, id) })
		if slices.Equal(previous.firing, m.firing) && !news && m.at.Sub(previous.at) < time.Hour {
			if previous.sender.diedAt.Sub(previous.at).Abs() <= time.Second {
				s.interrupted++
			} else {
				s.duplicates++
			}
		}
	}

	for instance, periods := range alerts {
		// listed reports whether the receiver lists the alert as firing at any time in a range.
		listed := func(from, to time.Time) (found bool) {
			for _, m := range messages {
				if m.at.Before(to) && (m.at.Before(from) || !found) {
					found = slices.Contains(m.firing, instance)
				}
			}
			return found
		}
		for i, p := range periods {
			for _, m := range messages {
				fires := m.at.Sub(p.Start) > 6*time.Minute && p.End.After(m.at)
				if fires && (len(m.firing) == 0 || slices.Contains(m.resolved, instance)) {
					s.falseResolutions++
				}
			}
			if p.End.Sub(p.Start) > 330*time.Second && !listed(p.Start, p.End.Add(state.MaxLateness)) {
				s.lostFirings++
			}
			next := time.Now()
			if i+1 < len(periods) {
				next = periods[i+1].Start
			}
			if next.Sub(p.End) > 30*time.Minute && listed(next, next) {
				s.lostResolutions++
			}
		}
	}
}

type faultCase struct {
	name string
	// inject causes a fault that involves node i, and ends it.
	inject    func(w *world, i int)
	bothSides bool // true if the alerts reach both sides of a partition
}

func during(d time.Duration, change func(w *world, i int)) func(*world, int) {
	return func(w *world, i int) {
		w.set(func() { change(w, i) })
		time.Sleep(d)
		w.set(func() { change(w, none) })
	}
}

func crashOne(w *world, i int) {
	w.crash(i)
	time.Sleep(5 * time.Minute)
	w.start(i)
}

// Three replicas without disks get a fault every 10 to 45 minutes.
func TestFaults(t *testing.T) {
	isolate := during(10*time.Minute, func(w *world, i int) { w.isolated, w.changed = i, time.Now() })
	for _, c := range []faultCase{
		{name: "slow receiver", inject: during(10*time.Minute, func(w *world, i int) {
			if w.latency = time.Second; i != none {
				w.latency = 20 * time.Second
			}
		})},
		{name: "receiver down", inject: during(15*time.Minute, func(w *world, i int) { w.receiverDown = i != none })},
		{name: "no egress", inject: during(10*time.Minute, func(w *world, i int) { w.noEgress = i })},
		{name: "crash", inject: crashOne},
		{name: "crash without bucket", inject: func(w *world, i int) {
			w.set(func() { w.bucketDown = true })
			crashOne(w, i)
		}},
		{name: "rolling restart", inject: func(w *world, _ int) {
			w.each(func(i int) {
				w.crash(i)
				time.Sleep(10 * time.Second)
				w.start(i)
				time.Sleep(30 * time.Second)
			})
		}},
		{name: "all crash", inject: func(w *world, _ int) { w.restart(2 * time.Minute) }},
		{name: "isolation", inject: isolate},
		{name: "partition", inject: isolate, bothSides: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			seeds, length := uint64(1), time.Hour
			if testseed.Long() {
				seeds, length = 4, 4*time.Hour
			}
			var s score
			for seed := range seeds {
				simulate(t, Replicas, func(w *world) { c.run(w, rand.New(rand.NewPCG(seed, 1)), length, &s) })
			}
			t.Logf("%+v", s)
			require.LessOrEqual(t, s.interrupted, 1)
			require.Equal(t, score{sent: max(s.sent, 1), interrupted: s.interrupted}, s)
		})
	}
}

func (c faultCase) run(w *world, random *rand.Rand, length time.Duration, s *score) {
	w.configure(basicConfig)
	w.set(func() { w.latency = time.Second })
	// post reaches the first replica that is up. The alert is lost if there is none.
	post := func(a model.Alert) {
		posted := false
		w.each(func(i int) {
			isolated, up := get(w, &w.isolated) == i, !get(w, &get(w, &w.nodes[i]).dead)
			if up && (isolated && c.bothSides || !isolated && !posted) {
				posted = w.tryPost(i, a) == nil && !isolated || posted
			}
		})
	}

	groups := []map[string][]state.Period{{}, {}, {}, {}}
	var senders sync.WaitGroup
	for i := range 12 {
		periods := randomPeriods(random, length)
		groups[i%4][strconv.Itoa(i)] = periods
		senders.Go(func() { replay(newAlert(i%4, i, 0), periods, 15*time.Minute, post) })
	}
	for begin := time.Now(); time.Since(begin) < length; {
		time.Sleep(between(random, 10*time.Minute, 30*time.Minute))
		c.inject(w, random.IntN(Replicas))
	}
	senders.Wait()

	all := w.receive(30 * time.Minute)
	for name, alerts := range groups {
		other := func(m message) bool { return !hasAlert(m.Alerts, model.LabelValue(strconv.Itoa(name))) }
		s.judge(slices.DeleteFunc(slices.Clone(all), other), alerts)
	}
}
