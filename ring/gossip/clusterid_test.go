package gossip

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/faketime"
)

// withBucket returns an option that sets the join list and the cluster ID that the bucket provides.
// An empty ID makes the bucket fail.
func withBucket(bucket string, join ...string) func(c *Config, s *Instance) {
	return func(c *Config, s *Instance) {
		c.Join = join
		s.NewClusterID = func(context.Context) (string, error) {
			if bucket == "" {
				return "", errors.New("bucket unavailable")
			}
			return bucket, nil
		}
	}
}

// knownIDs returns the instance IDs in the ring of the named host.
func (w *testNetwork) knownIDs(name string) (ids []string) {
	for _, e := range w.at(name).Ring().Entries() {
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
		var done []func() bool
		for _, name := range []string{"a-0", "b-0", "c-0"} {
			done = append(done, w.runAsync(w.at(name).start(first).Activate))
		}
		for _, name := range []string{"a-5", "b-5", "c-5"} {
			done = append(done, w.runAsync(w.at(name).start(second).Activate))
		}
		for _, d := range done {
			w.eventually("all are ACTIVE", d)
		}
		w.advance(time.Minute)
		require.Equal(t, []string{"a-0", "b-0", "c-0"}, w.knownIDs("b-0"))
		require.Equal(t, []string{"a-5", "b-5", "c-5"}, w.knownIDs("b-5"))

		w.at("c-0").kill()
		w.at("c-0").wipe()
		h := w.at("c-0").activate(second, func(_ *Config, s *Instance) { s.ID = "a-6" })
		w.advance(5 * time.Minute)
		require.Equal(t, "second", h.Cluster())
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
			return w.at("query").Cluster() == "first" && len(w.knownIDs("query")) == 4
		})
	})
}

// TestJoinListWithoutIngesters checks that the listed members learn the cluster ID from the
// ingesters that connect to them.
func TestJoinListWithoutIngesters(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "write", "query", "a-0", "b-0", "c-0")
		var done []func() bool
		for _, name := range []string{"write", "query", "a-0", "b-0", "c-0"} {
			bucket, role := "bucket", ring.RoleIngester
			if !strings.Contains(name, "-") {
				bucket, role = "", ring.RoleQuerier
			}
			done = append(done, w.runAsync(w.at(name).start(withBucket(bucket, "127.0.0.1:1", "127.0.0.1:2"),
				func(_ *Config, s *Instance) {
					s.Roles = []ring.Role{role}
				}).Activate))
		}
		for _, d := range done {
			w.eventually("all are ACTIVE", d)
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
		var done []func() bool
		for _, name := range []string{"b-0", "c-0"} {
			done = append(done, w.runAsync(w.at(name).start(withBucket("ours", "127.0.0.1:2", "127.0.0.1:3")).Activate))
		}
		for _, d := range done {
			w.eventually("both are ACTIVE", d)
		}
		w.eventually("the member joins the right cluster", func() bool {
			return h.Cluster() == "ours" && len(w.knownIDs("write")) == 3
		})
	})
}

// TestPartitionedBootstrapFormsOneCluster starts six new ingesters in two halves that cannot reach
// each other.
func TestPartitionedBootstrapFormsOneCluster(t *testing.T) {
	for name, tc := range map[string]struct {
		join   []string
		active []int // minimum and maximum number of ACTIVE ingesters in the first half
	}{
		"the join list is in one half": {[]string{"127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"}, []int{3, 3}},
		"the join list is in both": {[]string{
			"127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3", "127.0.0.1:4", "127.0.0.1:5", "127.0.0.1:6",
		}, []int{0, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				halves := [][]string{{"a-0", "b-0", "c-0"}, {"a-1", "b-1", "c-1"}}
				w := newTestNetwork(t, append(halves[0], halves[1]...)...)
				w.partition(1, halves[1]...)
				var done []func() bool
				for _, names := range halves {
					for _, name := range names {
						done = append(done, w.runAsync(w.at(name).start(withBucket("bucket", tc.join...)).Activate))
					}
				}
				w.advance(5 * time.Minute)
				active := len(w.at("a-0").Ring().Members(ring.RoleIngester))
				require.True(t, tc.active[0] <= active && active <= tc.active[1], "%d are ACTIVE", active)
				require.LessOrEqual(t, len(w.at("a-1").Ring().Members(ring.RoleIngester)), 1,
					"the second half must not form a quorum")
				w.partition(0, halves[1]...)
				for _, d := range done {
					w.eventually("all are ACTIVE", d)
				}
				w.eventually("the rings converge", func() bool { return w.agree(6) })
			})
		})
	}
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

// TestNewIngesterWaitsForReadQuorum checks that a new ingester stays JOINING while two zones, a
// full read quorum, do not know it.
func TestNewIngesterWaitsForReadQuorum(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0", "a-1")
		activateThreeZones(w)
		w.partition(1, "b-0", "c-0")
		w.advance(time.Minute)
		done := w.runAsync(w.at("a-1").start().Activate)
		w.advance(10 * time.Minute)
		require.False(t, done())
		require.Contains(t, w.at("a-1").NotActive(), "2 zones are required")
		require.Error(t, w.at("a-1").CheckWritable())
		w.partition(0, "b-0", "c-0")
		w.eventually("it is ACTIVE", done)
		require.NoError(t, w.at("a-1").CheckWritable())
	})
}
