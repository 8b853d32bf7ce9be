package gossip

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/record"
	"github.com/duramendb/duramen/test/faketime"
)

// withBucket returns an option that sets the join list and the cluster ID that the bucket provides.
// An empty ID leaves the member without a record.
func withBucket(bucket string, join ...string) func(c *Config, s *Instance) {
	return func(c *Config, s *Instance) {
		c.Join = join
		s.Record = nil
		if bucket != "" {
			s.Record = firstRecord(bucket)
		}
	}
}

// knownIDs returns the instance IDs in the table of the named host.
func (w *testNetwork) knownIDs(name string) (ids []string) {
	n := w.at(name).Node
	n.mtx.Lock()
	defer n.mtx.Unlock()
	for _, e := range n.table.Entries() {
		ids = append(ids, e.ID())
	}
	return ids
}

// TestReusedAddressDoesNotMergeClusters moves an address between two clusters with the same label,
// while the first cluster keeps contacting it.
func TestReusedAddressDoesNotMergeClusters(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0", "a-5", "b-5", "c-5", "query")
		first, second := withBucket("first", "127.0.0.1:1", "127.0.0.1:2"), withBucket("second", "127.0.0.1:4",
			"127.0.0.1:5", "127.0.0.1:6")
		for _, name := range []string{"a-0", "b-0", "c-0"} {
			w.at(name).activate(first)
		}
		for _, name := range []string{"a-5", "b-5", "c-5"} {
			w.at(name).activate(second)
		}
		w.advance(time.Minute)
		require.Equal(t, []string{"a-0", "b-0", "c-0"}, w.knownIDs("b-0"))
		require.Equal(t, []string{"a-5", "b-5", "c-5"}, w.knownIDs("b-5"))

		w.at("c-0").kill()
		w.at("c-0").wipe()
		h := w.at("c-0").activate(second, func(_ *Config, s *Instance) { s.ID = "a-6" })
		w.advance(5 * time.Minute)
		require.Equal(t, "second/1", h.Cluster())
		require.Equal(t, []string{"a-0", "b-0", "c-0"}, w.knownIDs("b-0"))
		require.Equal(t, []string{"a-5", "a-6", "b-5", "c-5"}, w.knownIDs("b-5"))
		require.Equal(t, []string{"a-5", "a-6", "b-5", "c-5"}, w.knownIDs("c-0"))
		require.Empty(t, w.at("b-0").Problems(), "a reused address must not be reported as a problem")

		// A member whose cluster ID differs from that of its join list reports a problem.
		querier := func(c *Config, s *Instance) {
			c.Join, s.Roles = []string{"127.0.0.1:2"}, []ring.Role{ring.RoleQuerier}
		}
		w.at("query").activate(querier)
		w.eventually("the problem is reported", func() bool {
			return strings.Contains(strings.Join(w.at("query").Problems(), "\n"), "belongs to cluster cluster")
		})
		w.at("query").stop()
		w.at("query").wipe()
		w.at("query").activate(withBucket("", "127.0.0.1:2"), querier)
		w.eventually("the member adopts the cluster ID", func() bool {
			return w.at("query").Cluster() == "first/1" && len(w.knownIDs("query")) == 4
		})
	})
}

// TestJoinListWithoutIngesters checks that the listed members learn the cluster ID from the
// ingesters that connect to them.
func TestJoinListWithoutIngesters(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "write", "query", "a-0", "b-0", "c-0")
		for _, name := range []string{"write", "query", "a-0", "b-0", "c-0"} {
			bucket, role := "bucket", ring.RoleIngester
			if !strings.Contains(name, "-") {
				bucket, role = "", ring.RoleQuerier
			}
			w.at(name).activate(withBucket(bucket, "127.0.0.1:1", "127.0.0.1:2"),
				func(_ *Config, s *Instance) {
					s.Roles = []ring.Role{role}
				})
		}
		w.eventually("the rings converge", func() bool { return w.agree(3) && len(w.knownIDs("write")) == 5 })
	})
}

// TestMinorityOfJoinListDoesNotSetClusterID uses a join list with two unreachable addresses and one
// that another cluster has reused.
func TestMinorityOfJoinListDoesNotSetClusterID(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0", "write")
		w.at("a-0").activate(withBucket("other", "127.0.0.1:1"))
		h := w.at("write").activate(withBucket("", "127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"),
			func(_ *Config, s *Instance) {
				s.Roles = []ring.Role{ring.RoleDistributor}
			})
		w.advance(5 * time.Minute)
		require.Empty(t, h.Cluster())
		require.NotEmpty(t, h.NotActive(), "the member must not be ready")
		require.Contains(t, strings.Join(h.Problems(), "\n"),
			"1 of 3 addresses in -memberlist.join lead to cluster other")
		for _, name := range []string{"b-0", "c-0"} {
			w.at(name).activate(withBucket("ours", "127.0.0.1:2", "127.0.0.1:3"))
		}
		w.eventually("the member joins the right cluster", func() bool {
			return h.Cluster() == "ours/1" && len(w.knownIDs("write")) == 3
		})
	})
}

// TestSequentialBootstrap starts each of the first members only after Activate has returned for the
// previous one.
func TestSequentialBootstrap(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		for _, name := range []string{"a-0", "b-0", "c-0"} {
			w.at(name).activate(withBucket("bucket", "127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"))
		}
		w.eventually("the rings converge", func() bool { return w.agree(3) })
	})
}

func TestRecordSpreads(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		activateThreeZones(w)
		h := w.at("b-0")
		old := h.Ring().Record()
		next := old.Next()
		w.at("a-0").SetRecord(next)
		w.eventually("all members have the record", func() bool {
			return w.all(func(h *host) bool { return h.Ring().Epoch() == next.Epoch })
		})

		foreign, invalid := next.Next(), next.Next()
		foreign.Cluster, invalid.Factor = "other/1", 0
		for name, rec := range map[string]*record.Record{"old": old, "foreign": foreign, "invalid": invalid} {
			h.MergeRemoteState(h.encode(message{Record: rec}))
			require.Equal(t, next, h.Ring().Record(), name)
		}

		h.stop()
		w.partition(1, "b-0")
		require.Equal(t, next, h.start().Ring().Record(), "the record must survive a restart")
	})
}

func TestMemberWithOtherProtocolIsRejected(t *testing.T) {
	for _, role := range []ring.Role{ring.RoleIngester, ring.RoleQuerier} {
		for _, knowsCluster := range []bool{false, true} {
			faketime.Test(t, func(t *testing.T) {
				w := newTestNetwork(t, "old", "new")
				old := w.at("old").start(func(_ *Config, s *Instance) { s.Version = "0.9.1-dev" })
				bucket := ""
				if knowsCluster {
					bucket, _ = record.FirstBucket(old.Cluster())
				}
				h := w.at("new").start(withBucket(bucket, "127.0.0.1:1"),
					func(_ *Config, s *Instance) { s.Roles, s.Protocol = []ring.Role{role}, 1 })
				w.advance(time.Minute)

				require.Equal(t, knowsCluster, h.Cluster() == old.Cluster())
				require.Equal(t, []string{"new"}, w.knownIDs("new"))
				require.Equal(t, []string{"old"}, w.knownIDs("old"))
				_, err := h.ListedCluster()
				require.ErrorContains(t, err, "127.0.0.1:1 runs release 0.9.1-dev, which has another protocol version")
				require.Contains(t, h.Problems(), err.Error())
			})
		}
	}
}

func TestOtherClusterWithOtherProtocolBlocksNoUpgrade(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "foreign", "new")
		w.at("foreign").start()
		h := w.at("new").start(withBucket("other", "127.0.0.1:1"), func(_ *Config, s *Instance) { s.Protocol = 1 })
		w.advance(time.Minute)

		require.NoError(t, h.CheckProtocols())
		require.Equal(t, []string{"new"}, w.knownIDs("new"))
	})
}
