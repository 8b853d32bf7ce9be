package wallclock

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// step is one clock reading in a test scenario, with the expected decision.
type moment struct {
	up    time.Duration // Process uptime.
	off   time.Duration // How far the clock is ahead of the true time.
	away  time.Duration // How long the machine was off or suspended just before the reading.
	heard []Observation // Other clocks. Up holds each clock's offset from the true time.
	trust bool
}

func TestSituations(t *testing.T) {
	const (
		month = 30 * day
		years = 400 * day
	)
	says := func(name string, off time.Duration) Observation {
		return Observation{Name: name, Reading: Reading{Up: off}}
	}
	sample := func(off time.Duration) Observation {
		return Observation{Name: "senders", Reading: Reading{Up: off}, Sample: true}
	}
	right, rightBucket := []Observation{sample(0)}, []Observation{says("bucket", 0)}
	since1970 := -time.Duration(time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC).Unix()) * time.Second

	for _, s := range []struct {
		name    string
		fresh   bool // True for a new data directory.
		moments []moment
	}{
		{"an ordinary restart", false, []moment{{away: time.Minute, trust: true}}},
		{"first start", true, []moment{{trust: true}, {up: time.Hour, trust: true}}},
		{"started 400 days ahead, no writes", false, []moment{
			{off: years},
			{up: time.Hour, off: years},
			{up: 2 * time.Hour, trust: true}, // The clock is corrected.
		}},
		{"started 400 days ahead, sample timestamps are correct", false, []moment{
			{off: years, heard: right},
			{up: time.Hour, off: years, heard: right},
			{up: 3 * day, off: years, heard: right},
		}},
		{"jumps 400 days ahead for 20 seconds", false, []moment{
			{trust: true},
			{up: time.Hour, off: years},
			{up: time.Hour + 20*time.Second, trust: true},
		}},
		{"jumps 400 days ahead together with a client that shares the clock", false, []moment{
			{trust: true},
			{up: time.Hour, off: years, heard: []Observation{sample(years)}},
			{up: time.Hour + 20*time.Second, off: years, heard: []Observation{sample(years)}},
		}},
		{"jumps 400 days ahead together with all clients, but the bucket disagrees", false, []moment{
			{trust: true},
			{up: time.Hour, off: years, heard: []Observation{sample(years), says("bucket", 0)}},
			{up: 3 * day, off: years, heard: []Observation{sample(years), says("bucket", 0)}},
		}},
		{"starts in 1970 until NTP corrects it", false, []moment{
			{off: since1970},
			{up: time.Minute, off: since1970, heard: right},
			{up: 2 * time.Minute, heard: right, trust: true},
		}},
		{"first start is in 1970", true, []moment{
			{off: since1970},
			{up: 2 * day, off: since1970, heard: right}, // Sample timestamps contradict the clock.
			{up: 2*day + time.Minute, trust: true},
		}},
		{"an hour behind until NTP corrects it, as with a hardware clock in local time", false, []moment{
			{off: -time.Hour},
			{up: time.Minute, trust: true},
		}},
		{"an hour ahead until NTP corrects it", false, []moment{
			{off: time.Hour, trust: true},
			{up: time.Minute, trust: true},
			{up: 2 * time.Minute, off: -time.Hour},
		}},
		{"jumps 20 hours ahead and is corrected", false, []moment{
			{trust: true},
			{up: time.Hour, off: 20 * time.Hour, trust: true},
			{up: 3 * time.Hour, trust: true},
		}},
		{"the first start is an hour ahead, so no history confirms the correction", true, []moment{
			{off: time.Hour, trust: true},
			{up: time.Minute},
			{up: 2 * time.Hour, trust: true},
		}},
		{"falls behind by the length of an old downtime", false, []moment{
			{away: time.Hour, trust: true},
			{up: 2 * day, trust: true},
			{up: 2*day + time.Minute, off: -time.Hour},
		}},
		{"a laptop that was off for a night", false, []moment{{away: 16 * time.Hour, trust: true}}},
		{"a laptop that was off for a month, with a filesystem bucket", false, []moment{
			{away: month},
			{up: time.Hour},
			{up: day, trust: true},
			{up: day + time.Minute, trust: true},
		}},
		{"a laptop that was off for a month, with samples that are 15 minutes late", false, []moment{
			{away: month, heard: []Observation{sample(-15 * time.Minute)}},
			{up: time.Hour, heard: []Observation{sample(-15 * time.Minute)}},
			{up: day, heard: []Observation{sample(-15 * time.Minute)}, trust: true},
		}},
		{"a laptop that was off for a month, with S3", false, []moment{
			{away: month, heard: rightBucket},
			{up: 10 * time.Minute, heard: rightBucket, trust: true},
		}},
		{"a laptop that was off for 400 days, with a filesystem bucket and a remote client", false, []moment{
			{away: years},
			{up: 10 * time.Minute, heard: right}, // The client may share the local clock.
			{up: day, heard: right, trust: true},
		}},
		{"all clients stopped a month ago", false, []moment{
			{trust: true},
			{up: month, trust: true},
			{up: month, heard: []Observation{sample(-month)}, trust: true},
		}},
		{"one client has a wrong clock", false, []moment{
			{trust: true},
			{up: time.Minute, heard: []Observation{sample(years)}, trust: true},
			{up: time.Hour, heard: []Observation{sample(-years)}, trust: true},
		}},
		{"another member has a wrong clock", false, []moment{
			{heard: []Observation{says("b", years)}, trust: true},
			{up: time.Minute, heard: []Observation{says("b", years), says("c", 0)}, trust: true},
		}},
		{"this member has a wrong clock", true, []moment{
			{off: years, trust: true}, // A new disk has no history.
			{up: time.Second, off: years, heard: []Observation{says("b", 0), says("c", 0)}},
			{up: 3 * day, off: years, heard: []Observation{says("b", 0), says("c", 0)}},
			{up: 3*day + time.Second, heard: []Observation{says("b", 0), says("c", 0)}}, // The clock is corrected.
			{up: 3*day + 11*time.Minute, heard: []Observation{says("b", 0), says("c", 0)}, trust: true},
		}},
		{"the whole cluster is restarted", false, []moment{
			{away: 5 * time.Minute, trust: true},
			{up: time.Minute, heard: []Observation{says("b", 0), says("c", 0)}, trust: true},
		}},
		{"the whole cluster was off for a month", false, []moment{
			{away: month},
			{up: 10 * time.Minute, heard: []Observation{says("b", 0), says("c", 0)}, trust: true},
		}},
		{"a virtual machine was suspended for an hour", false, []moment{
			{trust: true}, {up: time.Hour, away: time.Hour, trust: true},
		}},
		{"a virtual machine was suspended for a month", false, []moment{
			{trust: true},
			{up: time.Hour, away: month},
			{up: time.Hour + 10*time.Minute, heard: rightBucket, trust: true},
		}},
		// Time zones do not affect the readings.
		{"daylight saving time begins", false, []moment{{trust: true}, {up: time.Hour, trust: true}}},
	} {
		t.Run(s.name, func(t *testing.T) {
			start := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
			built, h := start.Add(-month), History{}
			if !s.fresh {
				h = History{Trusted: Reading{Wall: start}, Latest: Reading{Wall: start}, Steady: 90 * day}
			}
			away := time.Duration(0)
			for i, m := range s.moments {
				away += m.away
				truth := start.Add(away + m.up)
				var heard []Observation
				for _, w := range m.heard {
					w.Reading = Reading{Wall: truth.Add(w.Up), Up: m.up}
					heard = append(heard, w)
				}
				var reason string
				h, reason = Judge(h, Reading{Wall: truth.Add(m.off), Up: m.up}, built, heard)
				require.Equal(t, m.trust, reason == "", "step %d: %s", i, reason)
			}
		})
	}
}

func TestReasonNamesWhatWitnessesSay(t *testing.T) {
	at := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	_, reason := Judge(History{Trusted: Reading{Wall: at}, Latest: Reading{Wall: at}}, Reading{Wall: at.Add(400 * day)}, at,
		[]Observation{{Name: "bucket", Reading: Reading{Wall: at}}, {Name: "member b", Reading: Reading{Wall: at.Add(400 * day)}}})
	require.Equal(t, "local clock reads 2027-04-05T00:00:00Z and is not trusted: compared with its last trusted reading it is 400 days ahead; "+
		"bucket is 400 days behind, member b agrees", reason)
}
