package app

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/poll"
)

// awaitEvictionProbe waits until the response of /ready?for=eviction starts with want.
func (n *node) awaitEvictionProbe(want string) {
	n.t.Helper()
	poll.Until(n.t, func() bool {
		res := n.do(http.MethodGet, "/ready?for=eviction", nil)
		return strings.HasPrefix(res.body, want) && (res.status == http.StatusOK) == (want == "ready")
	}, 20*time.Second, 10*time.Millisecond, "%s must respond with %q", n.instanceID, want)
	require.Equal(n.t, http.StatusOK, n.do(http.MethodGet, "/ready", nil).status)
}

// restart stops a member and starts it with the given arguments. If loseDisk is set, it deletes the
// data directory in between.
func (c *cluster) restart(name string, loseDisk bool, args ...string) *node {
	c.t.Helper()
	old := c.nodes[name]
	old.stop()
	if loseDisk {
		require.DirExists(c.t, filepath.Join(c.dir, name))
		require.NoError(c.t, os.RemoveAll(filepath.Join(c.dir, name)))
	}
	return c.start(name, old.cfg.Ring.InstanceZone, roleAll, args...)
}

// delayUploads keeps changes of the ring pending, because their uploads wait for future samples.
func (c *cluster) delayUploads() {
	c.waitActive()
	res := c.nodes["a-0"].push("/api/v1/push", "team-a", "m", 1, time.Now().Add(9*time.Minute))
	require.Less(c.t, res.status, 300, res.body)
}

func TestEvictionProbe(t *testing.T) {
	const fullDisk = "-ingester.min-free-bytes=1000000000000000"
	c := newCluster(t)
	for _, zone := range []string{"a", "b", "c"} {
		c.start(zone+"-0", zone, roleAll).awaitEvictionProbe("ready")
	}
	c.start("a-1", "a", roleIngester).awaitEvictionProbe("ready")
	c.waitActive()

	c.restart("b-0", false, fullDisk).awaitEvictionProbe("not ready: this ingester rejects writes")
	c.restart("c-0", false, fullDisk).awaitEvictionProbe("ready")
	c.nodes["b-0"].awaitEvictionProbe("ready")
	c.restart("c-0", false).awaitEvictionProbe("ready")

	c.delayUploads()
	c.restart("b-0", true).awaitEvictionProbe("not ready: this ingester's zone may be missing recent samples")
	c.nodes["a-0"].awaitEvictionProbe("ready")
	c.restart("c-0", true).awaitEvictionProbe("ready")
	c.nodes["b-0"].awaitEvictionProbe("ready")
}

func TestEvictionProbeIgnoresLossWithoutFaultTolerance(t *testing.T) {
	c := newCluster(t)
	c.start("a-0", "a", roleAll)
	c.start("b-0", "b", roleAll)
	c.waitActive()
	c.delayUploads()
	n := c.restart("b-0", true)
	poll.Until(t, func() bool { return n.ring.Ring().HoldsOnlyGap("b-0") }, 20*time.Second, time.Millisecond)
	n.awaitEvictionProbe("ready")
}
