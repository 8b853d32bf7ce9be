package gossip

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/faketime"
)

// testClock is a fake Clock that records how far other clocks are ahead. Check returns skewErr.
type testClock struct {
	mtx     sync.Mutex
	skewErr error
	ahead   map[string]time.Duration
}

func (c *testClock) Check(time.Time) error {
	c.mtx.Lock()
	defer c.mtx.Unlock()
	return c.skewErr
}

func (c *testClock) Observe(name string, theirs, now time.Time, _ bool) {
	c.mtx.Lock()
	defer c.mtx.Unlock()
	c.ahead[name] = theirs.Sub(now)
}

// TestClockSkewPreventsAutomaticForget checks that no member is forgotten while the local clock is
// skewed, because the proof relies on timestamps. It also checks that heartbeats are reported to
// the Clock.
func TestClockSkewPreventsAutomaticForget(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		w.at("c-0").clock.Store(-int64(time.Minute))
		clock := &testClock{skewErr: errors.New("jumped"), ahead: map[string]time.Duration{}}
		for _, name := range []string{"a-0", "b-0", "c-0"} {
			w.at(name).start(func(_ *Config, s *Instance) { s.Clock = clock })
		}
		for _, name := range []string{"a-0", "b-0", "c-0"} {
			require.NoError(t, w.at(name).Activate(t.Context()))
		}
		w.advance(2 * time.Minute)
		w.at("a-0").kill()
		for _, name := range []string{"b-0", "c-0"} {
			w.at(name).Update(func(m *ring.Member) { m.ShippedUpTo = time.Now().Add(4 * time.Hour).UnixMilli() })
		}
		w.advance(4 * forgetInterval)
		require.Len(t, w.at("b-0").Ring().Ingesters(), 3)
		clock.mtx.Lock()
		require.InDelta(t, -60, clock.ahead["member c-0"].Seconds(), 3)
		clock.skewErr = nil
		clock.mtx.Unlock()
		w.eventually("a-0 is forgotten", func() bool { return len(w.at("b-0").Ring().Ingesters()) == 2 })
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
