package wallclock

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// step is one clock reading in a test scenario, with the expected decision.
type step struct {
	up       time.Duration // Process uptime.
	off      time.Duration // How far the clock is ahead of the true time.
	downtime time.Duration // How long the machine was off or suspended just before the reading.
	observed []Observation // Other clocks. Up holds each clock's offset from the true time.
	trust    bool
}

func TestJudgeScenarios(t *testing.T) {
	const (
		month = 30 * day
		years = 400 * day
	)
	clockAt := func(name string, off time.Duration) Observation {
		return Observation{Name: name, Reading: Reading{Up: off}}
	}
	sample := func(off time.Duration) Observation {
		return Observation{Name: "senders", Reading: Reading{Up: off}, Sample: true}
	}
	right, rightBucket := []Observation{sample(0)}, []Observation{clockAt("bucket", 0)}
	since1970 := -time.Duration(time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC).Unix()) * time.Second

	for _, s := range []struct {
		name  string
		fresh bool // True for a new data directory.
		steps []step
	}{
		{"an ordinary restart", false, []step{{downtime: time.Minute, trust: true}}},
		{"first start", true, []step{{trust: true}, {up: time.Hour, trust: true}}},
		{"started 400 days ahead, no writes", false, []step{
			{off: years},
			{up: time.Hour, off: years},
			{up: 2 * time.Hour, trust: true}, // The clock is corrected.
		}},
		{"started 400 days ahead, sample timestamps are correct", false, []step{
			{off: years, observed: right},
			{up: time.Hour, off: years, observed: right},
			{up: 3 * day, off: years, observed: right},
		}},
		{"jumps 400 days ahead for 20 seconds", false, []step{
			{trust: true},
			{up: time.Hour, off: years},
			{up: time.Hour + 20*time.Second, trust: true},
		}},
		{"jumps 400 days ahead together with a client that shares the clock", false, []step{
			{trust: true},
			{up: time.Hour, off: years, observed: []Observation{sample(years)}},
			{up: time.Hour + 20*time.Second, off: years, observed: []Observation{sample(years)}},
		}},
		{"jumps 400 days ahead together with all clients, but the bucket disagrees", false, []step{
			{trust: true},
			{up: time.Hour, off: years, observed: []Observation{sample(years), clockAt("bucket", 0)}},
			{up: 3 * day, off: years, observed: []Observation{sample(years), clockAt("bucket", 0)}},
		}},
		{"starts in 1970 until NTP corrects it", false, []step{
			{off: since1970},
			{up: time.Minute, off: since1970, observed: right},
			{up: 2 * time.Minute, observed: right, trust: true},
		}},
		{"first start is in 1970", true, []step{
			{off: since1970},
			{up: 2 * day, off: since1970, observed: right}, // Sample timestamps contradict the clock.
			{up: 2*day + time.Minute, trust: true},
		}},
		{"an hour behind until NTP corrects it, as with a hardware clock in local time", false, []step{
			{off: -time.Hour},
			{up: time.Minute, trust: true},
		}},
		{"an hour ahead until NTP corrects it", false, []step{
			{off: time.Hour, trust: true},
			{up: time.Minute, trust: true},
			{up: 2 * time.Minute, off: -time.Hour},
		}},
		{"jumps 20 hours ahead and is corrected", false, []step{
			{trust: true},
			{up: time.Hour, off: 20 * time.Hour, trust: true},
			{up: 3 * time.Hour, trust: true},
		}},
		{"the first start is an hour ahead, so no history confirms the correction", true, []step{
			{off: time.Hour, trust: true},
			{up: time.Minute},
			{up: 2 * time.Hour, trust: true},
		}},
		{"falls behind by the length of an old downtime", false, []step{
			{downtime: time.Hour, trust: true},
			{up: 2 * day, trust: true},
			{up: 2*day + time.Minute, off: -time.Hour},
		}},
		{"a laptop that was off for a night", false, []step{{downtime: 16 * time.Hour, trust: true}}},
		{"a laptop that was off for a month, with a filesystem bucket", false, []step{
			{downtime: month},
			{up: time.Hour},
			{up: day, trust: true},
			{up: day + time.Minute, trust: true},
		}},
		{"a laptop that was off for a month, with samples that are 15 minutes late", false, []step{
			{downtime: month, observed: []Observation{sample(-15 * time.Minute)}},
			{up: time.Hour, observed: []Observation{sample(-15 * time.Minute)}},
			{up: day, observed: []Observation{sample(-15 * time.Minute)}, trust: true},
		}},
		{"a laptop that was off for a month, with S3", false, []step{
			{downtime: month, observed: rightBucket},
			{up: 10 * time.Minute, observed: rightBucket, trust: true},
		}},
		{"a laptop that was off for 400 days, with a filesystem bucket and a remote client", false, []step{
			{downtime: years},
			{up: 10 * time.Minute, observed: right}, // The client may share the local clock.
			{up: day, observed: right, trust: true},
		}},
		{"all clients stopped a month ago", false, []step{
			{trust: true},
			{up: month, trust: true},
			{up: month, observed: []Observation{sample(-month)}, trust: true},
		}},
		{"one client has a wrong clock", false, []step{
			{trust: true},
			{up: time.Minute, observed: []Observation{sample(years)}, trust: true},
			{up: time.Hour, observed: []Observation{sample(-years)}, trust: true},
		}},
		{"another member has a wrong clock", false, []step{
			{observed: []Observation{clockAt("b", years)}, trust: true},
			{up: time.Minute, observed: []Observation{clockAt("b", years), clockAt("c", 0)}, trust: true},
		}},
		{"this member has a wrong clock", true, []step{
			{off: years, trust: true}, // A new disk has no history.
			{up: time.Second, off: years, observed: []Observation{clockAt("b", 0), clockAt("c", 0)}},
			{up: 3 * day, off: years, observed: []Observation{clockAt("b", 0), clockAt("c", 0)}},
			// The clock is corrected.
			{up: 3*day + time.Second, observed: []Observation{clockAt("b", 0), clockAt("c", 0)}},
			{up: 3*day + 11*time.Minute, observed: []Observation{clockAt("b", 0), clockAt("c", 0)}, trust: true},
		}},
		{"the whole cluster is restarted", false, []step{
			{downtime: 5 * time.Minute, trust: true},
			{up: time.Minute, observed: []Observation{clockAt("b", 0), clockAt("c", 0)}, trust: true},
		}},
		{"the whole cluster was off for a month", false, []step{
			{downtime: month},
			{up: 10 * time.Minute, observed: []Observation{clockAt("b", 0), clockAt("c", 0)}, trust: true},
		}},
		{"a virtual machine was suspended for an hour", false, []step{
			{trust: true}, {up: time.Hour, downtime: time.Hour, trust: true},
		}},
		{"a virtual machine was suspended for a month", false, []step{
			{trust: true},
			{up: time.Hour, downtime: month},
			{up: time.Hour + 10*time.Minute, observed: rightBucket, trust: true},
		}},
		// Time zones do not affect the readings.
		{"daylight saving time begins", false, []step{{trust: true}, {up: time.Hour, trust: true}}},
	} {
		t.Run(s.name, func(t *testing.T) {
			start := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
			built, h := start.Add(-month), History{}
			if !s.fresh {
				h = History{Trusted: Reading{Wall: start}, Latest: Reading{Wall: start}, Steady: 90 * day}
			}
			away := time.Duration(0)
			for i, m := range s.steps {
				away += m.downtime
				truth := start.Add(away + m.up)
				var observed []Observation
				for _, w := range m.observed {
					w.Reading = Reading{Wall: truth.Add(w.Up), Up: m.up}
					observed = append(observed, w)
				}
				var reason string
				h, reason = Judge(h, Reading{Wall: truth.Add(m.off), Up: m.up}, built, observed)
				require.Equal(t, m.trust, reason == "", "step %d: %s", i, reason)
			}
		})
	}
}

func TestReasonListsOtherClocks(t *testing.T) {
	at := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	_, reason := Judge(History{Trusted: Reading{Wall: at}, Latest: Reading{Wall: at}}, Reading{Wall: at.Add(400 * day)},
		at, []Observation{
			{Name: "bucket", Reading: Reading{Wall: at}}, {Name: "member b", Reading: Reading{Wall: at.Add(400 * day)}},
		})
	require.Equal(t, "local clock reads 2027-04-05T00:00:00Z and is not trusted: compared with its last trusted "+
		"reading it is 400 days ahead; bucket is 400 days behind, member b agrees", reason)
}
