package gossip

import (
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/faketime"
)

// testClock is a fake Clock that records how far other clocks are ahead.
type testClock struct {
	mtx   sync.Mutex
	ahead map[string]time.Duration
}

func (c *testClock) Observe(name string, theirs, now time.Time, _ bool) {
	c.mtx.Lock()
	defer c.mtx.Unlock()
	c.ahead[name] = theirs.Sub(now)
}

func TestHeartbeatsAreReportedToClock(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		w.at("c-0").clock.Store(-int64(time.Minute))
		clock := &testClock{ahead: map[string]time.Duration{}}
		for _, name := range []string{"a-0", "b-0", "c-0"} {
			w.at(name).start(func(_ *Config, s *Instance) { s.Clock = clock })
		}
		for _, name := range []string{"a-0", "b-0", "c-0"} {
			require.NoError(t, w.at(name).Activate(t.Context()))
		}
		w.advance(2 * time.Minute)
		clock.mtx.Lock()
		defer clock.mtx.Unlock()
		require.InDelta(t, -60, clock.ahead["member c-0"].Seconds(), 3)
	})
}

// TestDeadMemberIsNotReportedAsSkewed checks that relayed old heartbeats of a dead member are not
// used to measure clock skew.
func TestDeadMemberIsNotReportedAsSkewed(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		clock := &testClock{ahead: map[string]time.Duration{}}
		h := newTestNetwork(t, "a-0").at("a-0").start(func(_ *Config, s *Instance) { s.Clock = clock })
		dead := ring.Member{
			ID: "b-0", RunID: "gone", Roles: []ring.Role{ring.RoleIngester}, State: ring.Active, Epoch: 1,
		}
		for range 3 {
			dead.Counter++
			dead.Heartbeat = time.Now().Add(-2 * time.Hour).UnixMilli()
			h.MergeRemoteState(h.encode(message{Entries: []receivedEntry{{Entry: ring.MemberEntry(dead)}}}))
		}
		require.Empty(t, clock.ahead)
		require.Zero(t, testutil.ToFloat64(h.metrics.skewed))
		require.Zero(t, h.RingPage().Members[1].ClockSkew)
	})
}
