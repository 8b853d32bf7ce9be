package app

import (
	"bytes"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/golang/snappy"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/poll"
)

// pushHelp sends the metadata of a gauge for tenant "team-a".
func (n *node) pushHelp(family, help string) {
	n.t.Helper()
	body, err := (&prompb.WriteRequest{Metadata: []prompb.MetricMetadata{
		{MetricFamilyName: family, Type: prompb.MetricMetadata_GAUGE, Help: help, Unit: "bytes"},
	}}).Marshal()
	require.NoError(n.t, err)
	res := n.do("POST", "/api/v1/push", bytes.NewReader(snappy.Encode(nil, body)), tenant.HeaderName, "team-a",
		"Content-Type", "application/x-protobuf", "Content-Encoding", "snappy")
	require.Less(n.t, res.status, 300, res.body)
}

func (n *node) metadata(tenantID, params string) string {
	return n.do("GET", "/prometheus/api/v1/metadata?"+params, nil, tenant.HeaderName, tenantID).body
}

// TestMetadataOutlivesClusterAndIsDeletedWithTenant replaces a cluster by a node with an empty disk.
func TestMetadataOutlivesClusterAndIsDeletedWithTenant(t *testing.T) {
	c := newCluster(t)
	for _, zone := range []string{"a", "b", "c"} {
		c.start("node-"+zone+"-0", zone, roleAll)
	}
	c.waitActive()
	c.nodes["node-a-0"].pushHelp("x", "Old.")
	c.nodes["node-b-0"].pushHelp("y", "Kept.")
	for _, n := range c.nodes {
		n.stop()
	}

	bucketDir := filepath.Join(c.dir, "bucket")
	n := startNode(t, testConfig(t.TempDir(), "-bucket.filesystem.directory="+bucketDir,
		"-manifest.reconcile-interval=1s", "-manifest.tenant-deletion-grace-period=0"))
	const y = `"y":[{"type":"gauge","help":"Kept.","unit":"bytes"}]`
	require.JSONEq(t, `{"status":"success","data":{`+y+`}}`, n.metadata("team-a", "metric=y"))
	require.JSONEq(t, `{"status":"success","data":{}}`, n.metadata("team-b", ""))
	require.Contains(t, n.metadata("team-a|team-b", ""), "Old.")
	n.pushHelp("x", "New.")
	require.JSONEq(t, `{"status":"success","data":{"x":[{"type":"gauge","help":"New.","unit":"bytes"}],`+y+`}}`,
		n.metadata("team-a", ""))

	res := n.do("POST", "/compactor/delete_tenant", nil, tenant.HeaderName, "team-a")
	require.Less(t, res.status, http.StatusMultipleChoices, res.body)
	poll.Until(t, func() bool {
		objects, _ := os.ReadDir(filepath.Join(bucketDir, "~duramen", "metadata", "team-a"))
		return len(objects) == 0
	}, 20*time.Second, 20*time.Millisecond)
	require.NotContains(t, n.metadata("team-a", ""), "Kept.")
}
