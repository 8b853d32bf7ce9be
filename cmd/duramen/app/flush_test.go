package app

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/poll"
)

func TestFlushReachesAllIngesters(t *testing.T) {
	c := newCluster(t)
	n := c.start("a-0", "a", roleAll)
	c.start("b-0", "b", roleIngester)
	last := c.start("c-0", "c", roleIngester)
	c.waitActive()
	require.Less(t, n.push("/api/v1/push", "shop", "m", 1, time.Now().Add(-time.Minute)).status, 300)

	poll.Until(t, func() bool { // The write returns before the third ingester has it.
		res := n.do("POST", "/api/v1/flush?tenant=shop", nil)
		return res.status == http.StatusOK && strings.Count(res.body, `"tenants":1`) == 3
	}, time.Minute, 50*time.Millisecond)
	require.Equal(t, http.StatusNotFound, n.do("POST", "/api/v1/flush?tenant=shpo", nil).status)

	last.stop()
	delete(c.nodes, "c-0")
	res := n.do("POST", "/api/v1/flush", nil)
	require.Equal(t, http.StatusServiceUnavailable, res.status, res.body)
	require.Contains(t, res.body, `{"member":"c-0","tenants":0,"blocks":0,"error":`)
}
