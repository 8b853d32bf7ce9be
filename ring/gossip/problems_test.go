package gossip

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/faketime"
)

// TestReplicationFactorMismatch checks that a member with a different replication factor uses
// the factor of the record, for any role, and reports the mismatch.
func TestReplicationFactorMismatch(t *testing.T) {
	for _, role := range []ring.Role{ring.RoleIngester, ring.RoleDistributor} {
		t.Run(string(role), func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				w := newTestNetwork(t, "a-0", "b-0", "c-0", "c-1")
				activateThreeZones(w)
				w.rings.ReplicationFactor = 5
				late := w.at("c-1").activate(func(_ *Config, s *Instance) { s.Roles = []ring.Role{role} })
				w.advance(time.Minute)
				require.Equal(t, 3, late.Ring().RF())
				require.Contains(t, late.Problems()[0],
					"-ring.replication-factor is 5, but the cluster has replication factor 3")
				require.Positive(t, w.at("a-0").Ring().Placement("", 0).Share("c-0"))

				late.stop()
				w.rings.ReplicationFactor = 3
				late.activate()
				w.advance(time.Minute)
				require.Empty(t, late.Problems())
			})
		})
	}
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
		h := w.at("a-0").start()
		for i := range 360 {
			h.SetProblem(ProblemRecord, fmt.Errorf("denied, request id %d", i))
			w.advance(250 * time.Millisecond)
		}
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
			require.Equal(t, h.cfg.Join, h.joinMissing(t.Context(), false, nil).missing)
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
		met := h.joinMissing(t.Context(), false, func() { t.Error("joined was called without another member") })
		require.Equal(t, map[string]int{"cluster/1": 1}, met.byCluster)
	})
}

func TestZoneMisconfigurationIsReported(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "a-1", "b-1")
		w.at("a-0").activate()
		w.at("b-0").activate()
		require.False(t, zoneProblemLogged(w.at("a-0")), "the problem must not be logged during the grace period")
		w.eventually("too few zones", func() bool { return zoneProblemLogged(w.at("a-0")) })
		require.Contains(t, w.at("a-0").Problems()[0], "zone-a, zone-b")
		w.at("a-1").activate(func(_ *Config, s *Instance) { s.Zone = "zone-c" })
		w.eventually("three zones", func() bool { return len(w.at("a-0").Problems()) == 0 })
		w.at("b-1").activate(func(_ *Config, s *Instance) { s.Zone = "" })
		w.eventually("an ingester without a zone is reported", func() bool {
			return len(w.at("a-0").Problems()) == 1 && w.at("a-0").Problems()[0] == zonesProblem(w.at("a-0").Ring())
		})
	})
}

func zoneProblemLogged(h *host) bool { return h.log.has("kind=zones") }
