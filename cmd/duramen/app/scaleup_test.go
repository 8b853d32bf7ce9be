package app

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/poll"
)

// clusterPage returns the response of /api/v1/cluster.
func (n *node) clusterPage() (page admin.ClusterHealth) {
	n.t.Helper()
	res := n.do(http.MethodGet, "/api/v1/cluster", nil)
	require.Equal(n.t, http.StatusOK, res.status, res.body)
	require.NoError(n.t, json.Unmarshal([]byte(res.body), &page))
	return page
}

// TestClusterPageReportsNoFailureDuringScaleUp adds an ingester to every zone at once, and polls the
// page until all of them are ACTIVE.
func TestClusterPageReportsNoFailureDuringScaleUp(t *testing.T) {
	c := newCluster(t)
	zones := []string{"a", "b", "c"}
	for _, zone := range zones {
		c.start(zone+"-0", zone, roleAll)
	}
	c.waitActive()
	observer := c.nodes["a-0"]
	poll.Until(t, func() bool { return observer.clusterPage().Level == ring.LevelOK },
		time.Minute, 5*time.Millisecond)

	for _, zone := range zones {
		a, err := New(c.config(zone+"-1", zone, roleIngester), io.Discard)
		require.NoError(t, err)
		ended := make(chan error)
		go func() { ended <- a.Run(t.Context()) }()
		t.Cleanup(func() { require.NoError(t, <-ended) })
	}

	poll.Until(t, func() error {
		page := observer.clusterPage()
		require.NotEqual(t, ring.LevelBad, page.Level, page.Summary)
		if page.Level == ring.LevelOK && len(observer.ring.Ring().Members(ring.RoleIngester)) == 2*len(zones) {
			return nil
		}
		return fmt.Errorf("the scale-up did not finish: %s", page.Reasons)
	}, time.Minute, 10*time.Millisecond)
}
