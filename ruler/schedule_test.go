package ruler

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/timecmp"
	"github.com/duramendb/duramen/test/testseed"
)

// noon is an evaluation time of the everyMinute schedule.
var noon = time.Date(2026, 3, 1, 12, 0, 7, 0, time.UTC)

func everyMinute() schedule { return schedule{time.Minute, 7 * time.Second} }

func TestScheduleNext(t *testing.T) {
	for _, c := range []struct {
		name      string
		done, now time.Duration // since noon
		slow      bool
		evalTime  time.Duration
		skipped   int
	}{
		{name: "on time", done: 0, now: 0, evalTime: 0},
		{name: "follows the last evaluation", done: 1, now: 30 * time.Second, evalTime: time.Minute},
		{name: "late evaluations run in order", done: 1, now: 9 * time.Minute, evalTime: time.Minute},
		{name: "oldest evaluation in the window", done: 1, now: 11 * time.Minute, evalTime: time.Minute},
		{name: "one evaluation too old", done: 1, now: 11*time.Minute + 1, evalTime: 2 * time.Minute, skipped: 1},
		{name: "one hour of downtime", done: 1, now: time.Hour, evalTime: 50 * time.Minute, skipped: 49},
		{name: "clock was ahead", done: time.Hour, now: 30 * time.Second, evalTime: time.Minute},
		{name: "slow group", done: 1, now: 10*time.Minute + 1, slow: true, evalTime: 9 * time.Minute, skipped: 8},
	} {
		t.Run(c.name, func(t *testing.T) {
			evalTime, skipped := everyMinute().next(noon.Add(c.done), noon.Add(c.now),
				everyMinute().oldest(noon.Add(c.now), c.slow))
			require.Equal(t, noon.Add(c.evalTime), evalTime)
			require.Equal(t, c.skipped, skipped)
		})
	}
}

func TestTakeOver(t *testing.T) {
	never := -1000 * time.Hour
	for _, c := range []struct {
		name          string
		done, changed time.Duration // relative to noon; the current time is one hour after noon
		first         time.Duration
		skipped       int
		unknown       bool
	}{
		{
			name:    "repeats the last completed evaluation",
			done:    59*time.Minute + 1,
			changed: never,
			first:   59 * time.Minute,
		},
		{name: "done equals an evaluation time", done: 59 * time.Minute, changed: never, first: 58 * time.Minute},
		{name: "unknown progress", unknown: true, changed: never, first: 50 * time.Minute},
		{name: "clock was ahead", done: 90 * time.Minute, changed: never, first: 59 * time.Minute},
		{name: "long downtime", done: 10*time.Minute + 1, changed: never, first: 50 * time.Minute, skipped: 39},
		{
			name:    "long downtime with a new group",
			done:    10 * time.Minute,
			changed: 48*time.Minute - 1,
			first:   50 * time.Minute,
			skipped: 2,
		},
		{
			name:    "changed right after the last evaluation",
			done:    57*time.Minute + 1,
			changed: 57*time.Minute + 2,
			first:   58 * time.Minute,
		},
		{
			name:    "changed after a missed evaluation",
			done:    56*time.Minute + 1,
			changed: 57*time.Minute + 2,
			first:   58 * time.Minute,
		},
		{name: "group was just stored", unknown: true, changed: time.Hour - 1, first: time.Hour},
	} {
		t.Run(c.name, func(t *testing.T) {
			done := noon.Add(c.done)
			if c.unknown {
				done = time.Time{}
			}
			now := noon.Add(time.Hour)
			first, skipped := everyMinute().takeOver(done, noon.Add(c.changed), now, everyMinute().oldest(now, false))
			require.Equal(t, noon.Add(c.first), first)
			require.Equal(t, c.skipped, skipped)
		})
	}
}

// Evaluation times must match Prometheus' rules package. Each must be visited once, and none may be
// outside the catch-up window.
func TestScheduleMatchesPrometheus(t *testing.T) {
	for seed := range testseed.Each(t, 200) {
		random := rand.New(rand.NewPCG(seed, 0))
		interval := time.Duration(1+random.IntN(7200)) * time.Second / 2
		group := rules.NewGroup(rules.GroupOptions{
			Name:     string(rune('a' + random.IntN(26))),
			File:     "f",
			Interval: interval,
			Opts:     &rules.ManagerOptions{Metrics: newLibraryMetrics()},
		})
		s, now := scheduleOf(group), noon.Add(time.Duration(random.Int64N(int64(24*time.Hour))))
		require.Equal(t, group.EvalTimestamp(now.UnixNano()), s.last(now))

		done := now
		for range 20 {
			evalTime, skipped := s.next(done, now, s.oldest(now, false))
			require.False(t, evalTime.Before(done))
			require.Equal(t, evalTime, group.EvalTimestamp(evalTime.UnixNano()))
			require.Equal(t, evalTime, s.first(done).Add(time.Duration(skipped)*interval))
			require.LessOrEqual(t, now.Sub(evalTime), max(catchUpTime, catchUpIntervals*interval))
			done = evalTime.Add(1)
			now = timecmp.Later(now, evalTime).Add(time.Duration(random.Int64N(int64(3 * interval))))
		}
	}
}
