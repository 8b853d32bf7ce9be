package gossip

import (
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/settings/secret"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/faketime"
)

// twelveHosts returns the names of twelve hosts in three zones.
func twelveHosts() []string {
	var names []string
	for i := range 4 {
		for _, zone := range []string{"a", "b", "c"} {
			names = append(names, fmt.Sprintf("%s-%d", zone, i))
		}
	}
	return names
}

// agree reports whether all running nodes have the same ring version and see the given number of
// usable ingesters.
func (w *testNetwork) agree(active int) bool {
	var version uint64
	return w.all(func(h *host) bool {
		r := h.Ring()
		if version == 0 {
			version = r.Version()
		}
		return r.Version() == version && len(r.Members(ring.RoleIngester)) == active
	})
}

// state reports whether all running nodes see the member in this state.
func (w *testNetwork) state(id string, state ring.State) bool {
	return w.all(func(h *host) bool {
		m, ok := h.Ring().Get(id)
		return ok && m.State == state
	})
}

func TestTwelveMembersConverge(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, twelveHosts()...)
		began := time.Now()
		for _, name := range twelveHosts() {
			w.at(name).activate()
		}
		w.eventually("the rings converge", func() bool { return w.agree(12) })
		require.Less(t, time.Since(began), 15*time.Second, "time to activate the members sequentially")

		changed, version := w.at("c-3").Changed(), w.at("c-3").Ring().Version()
		began = time.Now()
		w.at("b-2").Update(func(m *ring.Member) { m.State = ring.ReadOnly })
		w.eventually("all members see the state change", func() bool { return w.state("b-2", ring.ReadOnly) })
		require.Less(t, time.Since(began), 5*time.Second)
		<-changed
		require.NotEqual(t, version, w.at("c-3").Ring().Version())

		w.at("a-1").kill()
		w.eventually("all members see a-1 as dead", func() bool { return w.agree(11) })
		m, ok := w.at("c-3").Ring().Get("a-1")
		require.True(t, ok && m.State == ring.Active, "a crashed ingester must stay in the ring")

		// The first seed restarts as the same instance with a higher epoch.
		w.at("a-0").kill()
		epoch := w.epochSeen("c-3", "a-0")
		w.at("a-0").activate()
		w.eventually("the seed is back", func() bool { return w.agree(11) && w.epochSeen("c-3", "a-0") == epoch+1 })
	})
}

func (w *testNetwork) epochSeen(by, id string) uint64 {
	m, _ := w.at(by).Ring().Get(id)
	return m.Epoch
}

// TestManifestVersionsReachAll checks that manifest announcements reach every member and do not
// change the ring.
func TestManifestVersionsReachAll(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, twelveHosts()...)
		for _, name := range twelveHosts() {
			w.at(name).start()
		}
		w.eventually("the rings converge", func() bool {
			return w.all(func(h *host) bool { return len(h.Ring().All()) == 12 })
		})
		version := w.at("c-3").Ring().Version()
		for v := range uint64(3) {
			w.at("a-0").AnnounceManifest("team-a", v+1)
		}
		w.at("b-1").AnnounceManifest("team-b", 300)
		began := time.Now()
		w.eventually("all members know both versions", func() bool {
			return w.all(func(h *host) bool {
				a, _ := h.manifests.Load("team-a")
				b, _ := h.manifests.Load("team-b")
				return (h.name == "a-0" || a == uint64(3)) && (h.name == "b-1" || b == uint64(300))
			})
		})
		require.Less(t, time.Since(began), 5*time.Second)
		require.Equal(t, version, w.at("c-3").Ring().Version())
	})
}

// TestPartitionHeals changes both sides of a partition that lasts until memberlist declares the
// other side dead.
func TestPartitionHeals(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, twelveHosts()...)
		for _, name := range twelveHosts() {
			w.at(name).activate()
		}
		w.eventually("the rings converge", func() bool { return w.agree(12) })
		// The whole join list is on the other side of the partition.
		w.partition(1, "a-2", "b-2", "c-2", "a-3", "b-3")
		w.advance(70 * time.Second)
		// A last heartbeat may have arrived late at some members.
		w.eventually("each side sees its own members", func() bool {
			return len(w.at("a-0").Ring().Members(ring.RoleIngester)) == 7 &&
				len(w.at("a-3").Ring().Members(ring.RoleIngester)) == 5
		})
		w.at("a-1").Update(func(m *ring.Member) { m.State = ring.ReadOnly })
		w.at("b-3").Update(func(m *ring.Member) { m.State = ring.ReadOnly })
		w.at("c-3").kill()
		w.partition(0, "a-2", "b-2", "c-2", "a-3", "b-3")
		w.eventually("the partition heals", func() bool {
			return w.agree(11) && w.state("a-1", ring.ReadOnly) && w.state("b-3", ring.ReadOnly)
		})
		w.eventually("gossip reaches all", func() bool { return w.all(func(h *host) bool { return h.size() == 11 }) })
	})
}

// TestPeersAreFoundWithoutTheJoinList checks that members reconnect through remembered addresses if
// the whole join list stays down.
func TestPeersAreFoundWithoutTheJoinList(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, twelveHosts()...)
		for _, name := range twelveHosts()[:6] {
			w.at(name).activate()
		}
		w.eventually("the rings converge", func() bool { return w.agree(6) })
		w.advance(2 * w.at("a-1").cfg.RejoinInterval) // Let the members save their peers' addresses.
		for _, name := range twelveHosts()[:6] {
			w.at(name).kill()
		}
		for _, name := range twelveHosts()[3:6] {
			w.at(name).activate()
		}
		w.eventually("the members reconnect", func() bool { return w.agree(3) })
		require.Len(t, w.at("a-1").Ring().Ingesters(), 6, "dead ingesters must stay in the ring")
	})
}

func TestForeignMembersAreRejected(t *testing.T) {
	key := func(keys ...string) func(c *Config, _ *Instance) {
		return func(c *Config, _ *Instance) {
			for _, k := range keys {
				c.EncryptionKeys += secret.Text(testKey(32, k) + ",")
			}
		}
	}
	label := func(c *Config, _ *Instance) { c.ClusterLabel = "another" }
	plain := func(*Config, *Instance) {}
	for name, tc := range map[string]struct {
		us, them func(c *Config, s *Instance)
		reason   string
	}{
		"another label":  {plain, label, reasonLabel},
		"another key":    {key("a"), key("b"), reasonKey},
		"no key":         {key("a"), plain, reasonKey},
		"unexpected key": {plain, key("a"), reasonKey},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				w := newTestNetwork(t, "a-0", "b-0", "c-0", "a-1")
				for _, name := range []string{"a-0", "b-0", "c-0"} {
					w.at(name).activate(tc.us)
				}
				w.at("a-1").activate(tc.them)
				w.advance(15 * time.Second)
				for _, name := range []string{"a-0", "b-0", "c-0"} {
					require.Len(t, w.knownIDs(name), 3)
					require.Equal(t, 3, w.at(name).size())
				}
				require.Len(t, w.knownIDs("a-1"), 1)
				require.Positive(t, testutil.ToFloat64(w.at("a-0").metrics.dropped.WithLabelValues(tc.reason)))
			})
		})
	}
	t.Run("keys are rotated", func(t *testing.T) {
		faketime.Test(t, func(t *testing.T) {
			w := newTestNetwork(t, "a-0", "b-0", "c-0")
			w.at("a-0").activate(key("a"))
			w.at("b-0").activate(key("a", "b"))
			w.at("c-0").activate(key("a", "b"))
			w.eventually("both keys", func() bool { return w.agree(3) })
			w.at("a-0").stop()
			w.at("a-0").activate(key("b", "a"))
			w.eventually("the new key first", func() bool { return w.agree(3) })
		})
	})
}

// TestStop checks that a stopped querier leaves the ring immediately and that a stopped ingester
// stays in it.
func TestStop(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0", "query")
		for _, name := range []string{"a-0", "b-0", "c-0"} {
			w.at(name).activate()
		}
		w.at("query").activate(func(_ *Config, s *Instance) { s.Roles = []ring.Role{ring.RoleQuerier} })
		w.eventually("the querier is known", func() bool { return w.state("query", ring.Active) })
		require.Equal(t, ring.NoOrdinal, w.at("query").Self().Ordinal)
		w.at("query").stop()
		w.eventually("the querier left", func() bool { return w.state("query", ring.Left) })
		w.at("c-0").stop()
		w.advance(2 * time.Minute)
		require.True(t, w.state("c-0", ring.Active))
		require.Equal(t, 2, w.at("a-0").size())
	})
}

func TestLoneMemberIsReadyPromptly(t *testing.T) {
	for _, join := range [][]string{nil, {"127.0.0.1:1"}, {"127.0.0.1:1", "127.0.0.1:2"}} {
		faketime.Test(t, func(t *testing.T) {
			began := time.Now()
			h := newTestNetwork(t, "a", "b").at("a").activate(withBucket("bucket", join...))
			require.Less(t, time.Since(began), time.Second, join)
			require.Empty(t, h.NotActive(), join)
		})
	}
}
