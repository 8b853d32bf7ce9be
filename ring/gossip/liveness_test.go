package gossip

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/faketime"
)

var largeClusterMembers = flag.Int("members", maxSmallCluster+2, "size of the cluster in TestLargeClusterLiveness")

// TestLargeClusterLiveness runs a cluster with the default gossip settings. `make suites ONLY=largecluster` runs
// it with 300 members, which takes minutes.
func TestLargeClusterLiveness(t *testing.T) {
	if testing.Short() {
		t.Skip("takes several CPU-seconds")
	}

	faketime.Test(t, func(t *testing.T) {
		var names []string
		for i := range *largeClusterMembers {
			names = append(names, fmt.Sprintf("%c-ingester-%d", 'a'+i%3, i/3))
		}
		w := newTestNetwork(t, names...)
		// The timeout is not longer than the stretched interval, as with 300 members and the defaults.
		interval := time.Duration(len(names)) * beatPerMember
		w.rings.HeartbeatTimeout = min(w.rings.HeartbeatTimeout, interval)
		var hosts []*host
		for _, name := range names {
			hosts = append(hosts, w.at(name).start(func(c *Config, s *Instance) {
				d := defaults()
				c.GossipInterval, c.HeartbeatInterval = d.GossipInterval, d.HeartbeatInterval
				s.Roles, s.StorageID = []ring.Role{ring.RoleQuerier, ring.RoleRuler}, fmt.Sprintf("%026d", len(hosts))
			}))
			w.advance(20 * time.Millisecond)
			hosts[len(hosts)-1].Update(func(m *ring.Member) { m.State = ring.Active })
		}
		count := func(condition func(r *ring.Ring) bool) (views int) {
			for _, h := range hosts {
				if condition(h.Ring()) {
					views++
				}
			}
			return views
		}
		seesAll := func(r *ring.Ring) bool { return len(r.Members(ring.RoleQuerier)) == len(hosts) }
		w.eventually("the cluster forms", func() bool {
			w.advance(time.Second)
			return w.all(func(h *host) bool { return len(h.nodes.all()) == len(hosts) && seesAll(h.Ring()) })
		})

		// Every third member reports its progress as a ruler every 10 s, and 20 manifests change per second.
		seconds := 0
		step := func() {
			seconds++
			for i := seconds % 10 * 3; i < len(hosts); i += 30 {
				hosts[i].Update(func(m *ring.Member) { m.EvaluatedUpTo = time.Now().UnixMilli() })
			}
			for i := range 20 {
				hosts[(seconds+i)%len(hosts)].AnnounceManifest(fmt.Sprint("team-", (seconds*20+i)%1000),
					uint64(seconds))
			}
			w.advance(time.Second)
		}
		secondsUntil := func(limit int, description string, condition func() bool) {
			begin := seconds
			for !condition() {
				require.Less(t, seconds-begin, limit, description)
				step()
			}
			t.Logf("%d members: %s after %d s", len(names), description, seconds-begin)
		}

		for range int(4 * interval / time.Second) {
			step()
			require.Equal(t, len(hosts), count(seesAll), "views without a dead member after %d s", seconds)
		}
		t.Logf("%d members: no false death in %d s", len(names), seconds)
		require.Equal(t, interval.Milliseconds(), hosts[1].Self().Interval)

		changed := hosts[4]
		changed.Update(func(m *ring.Member) { m.State = ring.ReadOnly })
		secondsUntil(10, "a change of state reaches 99%", func() bool {
			return 100*count(func(r *ring.Ring) bool {
				m, _ := r.Get(changed.name)
				return m.State == ring.ReadOnly
			}) >= 99*len(hosts)
		})

		killed := hosts[5]
		killed.Update(func(*ring.Member) {}) // A fresh heartbeat is the worst case.
		step()
		killed.kill()
		hosts = slices.Delete(hosts, 5, 6)
		secondsUntil(45, "a killed member is dead everywhere", func() bool {
			return count(func(r *ring.Ring) bool {
				return !slices.ContainsFunc(r.Members(ring.RoleQuerier),
					func(m ring.Member) bool { return m.ID == killed.name })
			}) == len(hosts)
		})
		require.Equal(t, len(hosts), count(seesAll))
	})
}

func TestNoQueueStarves(t *testing.T) {
	q := newQueues(func() int { return 300 })
	for i := range 100 {
		q.changes.QueueBroadcast(&broadcast{name: fmt.Sprint(i), msg: []byte("c")})
		q.entries.QueueBroadcast(&broadcast{name: fmt.Sprint(i), msg: []byte("e")})
		q.manifests.QueueBroadcast(&broadcast{name: fmt.Sprint(i), msg: []byte("m")})
	}
	sent := map[string]int{}
	for range 8 {
		for _, msg := range q.fill(2, 9) {
			sent[string(msg)]++
		}
	}
	require.Equal(t, map[string]int{"c": 12, "e": 9, "m": 3}, sent)
}

func TestLateHeartbeatDoesNotReviveUnreachableMember(t *testing.T) {
	now := time.Now()
	late := ring.Member{ID: "a", Interval: 30_000, Heartbeat: now.Add(-time.Minute).UnixMilli(), Seen: now.UnixMilli()}
	small := late
	small.ID, small.Interval = "b", 0
	entries := (&memberTable{network: &transport{}}).markReachable([]ring.Entry{{Member: late}, {Member: small}})
	r := ring.New(ring.Config{}, nil, nil, now)
	require.False(t, r.Alive(entries[0].Member, now))
	require.True(t, r.Alive(entries[1].Member, now), "clock skew must not affect liveness in a small cluster")
}
