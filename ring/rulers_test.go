package ring

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestEvaluatedUpTo checks the time at which a ruler resumes a group that it takes over, including
// from a dead ruler.
func TestEvaluatedUpTo(t *testing.T) {
	ruler := func(id string, heartbeatAge, evaluated time.Duration) Member {
		m := Member{
			ID:        id,
			Roles:     []Role{RoleRuler},
			State:     Active,
			Heartbeat: ms(start.Add(-heartbeatAge)),
			Seen:      ms(start.Add(-heartbeatAge)),
		}
		if evaluated > 0 {
			m.EvaluatedUpTo = ms(start.Add(-evaluated))
		}
		return m
	}
	left := func(m Member) Member {
		m.State = Left
		return m
	}
	stretched := ruler("b", 6*time.Minute, 7*time.Minute)
	stretched.Interval = 30_000
	self := ruler("self", 0, 10*time.Second)
	for _, tc := range []struct {
		name  string
		peers []Member
		want  time.Duration // age of the expected time; 0 means the zero time
	}{
		{"alone", nil, 0},
		{"ruler without announced progress", []Member{ruler("a", 0, 0)}, 0},
		{
			"the earliest",
			[]Member{ruler("a", 0, 20*time.Second), ruler("b", 0, 40*time.Second), ruler("c", 0, 0)},
			40 * time.Second,
		},
		{
			"unreachable ruler",
			[]Member{ruler("a", 0, 20*time.Second), ruler("b", 2*time.Minute, 3*time.Minute)},
			3 * time.Minute,
		},
		{
			"ruler that left",
			[]Member{ruler("a", 0, 20*time.Second), left(ruler("b", time.Minute, 2*time.Minute))},
			2 * time.Minute,
		},
		{
			"groups taken over by another ruler",
			[]Member{ruler("a", 0, 20*time.Second), ruler("b", 20*time.Minute, 21*time.Minute)},
			20 * time.Second,
		},
		{"groups taken over by this ruler", []Member{ruler("b", 20*time.Minute, 21*time.Minute)}, 0},
		{
			"a stretched heartbeat interval delays the takeover",
			[]Member{ruler("a", 0, 20*time.Second), stretched},
			7 * time.Minute,
		},
		{
			"live ruler that lags",
			[]Member{ruler("a", 0, 20*time.Second), ruler("b", 0, 9*time.Minute)},
			9 * time.Minute,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got := ringOf(3, append(tc.peers, self)...).EvaluatedUpTo("self")
			if tc.want == 0 {
				require.Zero(t, got)
				return
			}
			require.Equal(t, tc.want, start.Sub(got))
		})
	}
}
