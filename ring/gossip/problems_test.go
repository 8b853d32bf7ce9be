package gossip

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/faketime"
)

// TestReplicationFactorMismatch checks that a member with a different replication factor stays
// JOINING, for any role, and that both sides report it.
func TestReplicationFactorMismatch(t *testing.T) {
	for _, role := range []ring.Role{ring.RoleIngester, ring.RoleDistributor} {
		t.Run(string(role), func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				w := newTestNetwork(t, "a-0", "b-0", "c-0", "c-1")
				activateThreeZones(w)
				w.rings.ReplicationFactor = 5
				late := w.at("c-1").start(func(_ *Config, s *Instance) { s.Roles = []ring.Role{role} })
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				require.ErrorContains(t, late.Activate(ctx), "has replication factor 3, but this member has 5")
				require.Equal(t, ring.Joining, late.Self().State)
				require.Contains(t, late.Problems()[0], "-ring.replication-factor")
				require.Contains(t, w.at("a-0").Problems(), "c-1 at "+late.address+
					" has replication factor 5, but this member has 3; set the same -ring.replication-factor on "+
					"all members")
				require.Positive(t, w.at("a-0").Ring().Placement("", 0).Share("c-0"))

				late.stop()
				w.rings.ReplicationFactor = 3
				late.activate()
				w.eventually("the problem is cleared", func() bool { return len(w.at("a-0").Problems()) == 0 })
			})
		})
	}
}

// TestReplicationFactorChanges checks that the replication factor can be changed after all ingesters
// have left.
func TestReplicationFactorChanges(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		activateThreeZones(w)
		w.advance(2 * saveInterval)
		for _, name := range []string{"a-0", "b-0", "c-0"} {
			w.at(name).Update(func(m *ring.Member) { m.State = ring.Left })
		}
		w.advance(saveInterval)
		for _, name := range []string{"a-0", "b-0", "c-0"} {
			w.at(name).stop()
		}
		w.rings.ReplicationFactor = 1
		activateThreeZones(w)
		w.eventually("no problem is reported", func() bool { return len(w.at("a-0").Problems()) == 0 })
		require.Len(t, w.at("a-0").Ring().Ingesters(), 3)
	})
}

// TestUnreachableJoinListIsReported checks the problem of a member that reaches none of its
// configured peers.
func TestUnreachableJoinListIsReported(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		h := w.at("a-0").activate()
		w.eventually("the problem is logged", func() bool { return h.log.has("kind=isolated") })
		require.Contains(t, h.Problems()[0], "no member responds at -memberlist.join (127.0.0.1:1, ")
		w.at("b-0").activate()
		w.at("c-0").activate()
		w.eventually("the problem is cleared", func() bool { return len(h.Problems()) == 0 })
	})
}

// TestChangingProblemTextIsRateLimited uses a bucket error that has a new request ID several times
// per second.
func TestChangingProblemTextIsRateLimited(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0")
		calls := 0
		h := w.at("a-0").start(func(_ *Config, s *Instance) {
			s.NewClusterID = func(context.Context) (string, error) {
				calls++
				return "", fmt.Errorf("denied, request id %d", calls)
			}
		})
		w.runAsync(h.Activate)
		w.advance(90 * time.Second)
		require.Greater(t, calls, 100)
		h.log.mtx.Lock()
		defer h.log.mtx.Unlock()
		require.Equal(t, 2, strings.Count(strings.Join(h.log.text, "\n"), "denied, request id"))
	})
}

// TestBlockedUDPIsLogged checks that the operator is informed if UDP is blocked and memberlist
// falls back to TCP.
func TestBlockedUDPIsLogged(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0")
		w.noPackets = true
		a := w.at("a-0").start()
		w.at("b-0").start()
		w.eventually("the warning is logged", func() bool {
			return a.log.has("INFO memberlist text=[WARN] memberlist: Was able to connect")
		})
	})
}

// TestMissingAddressesAreSorted checks that the order is stable, because a problem is logged again
// if its text changes.
func TestMissingAddressesAreSorted(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h := newTestNetwork(t, "a-0").at("a-0").start(func(c *Config, _ *Instance) {
			c.Join = []string{"127.0.0.1:5", "127.0.0.1:6", "127.0.0.1:7", "127.0.0.1:8"}
		})
		for range 20 {
			require.Equal(t, h.cfg.Join, h.joinMissing(t.Context(), nil).missing)
		}
	})
}

// TestJoiningOwnAliasDoesNotCountAsJoined uses a join address that leads back to the member, as
// behind a NAT.
func TestJoiningOwnAliasDoesNotCountAsJoined(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h := newTestNetwork(t, "a-0").at("a-0")
		h.alias = "127.0.0.1:5"
		h.start(func(c *Config, _ *Instance) { c.Join = []string{h.alias} })
		met := h.joinMissing(t.Context(), func() { t.Error("joined was called although no other member exists") })
		require.Equal(t, map[string]int{"cluster": 1}, met.byCluster)
	})
}
