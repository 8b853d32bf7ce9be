package e2e

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/poll"
)

// TestMetadataSurvivesKill sends metadata once, and kills the node after its periodic save.
func TestMetadataSurvivesKill(t *testing.T) {
	t.Parallel() // The test mostly waits.
	bucketDir := t.TempDir()
	n := startNode(t, t.TempDir(), "-bucket.filesystem.directory="+bucketDir)
	c := client.Duramen(n.URL, "a")
	defer c.CloseIdle()
	raw, err := (&prompb.WriteRequest{Metadata: []prompb.MetricMetadata{
		{MetricFamilyName: "backup_size", Type: prompb.MetricMetadata_GAUGE, Help: "Size.", Unit: "bytes"},
	}}).Marshal()
	require.NoError(t, err)
	res, err := c.Push(t.Context(), client.V1, raw)
	require.NoError(t, err)
	require.Less(t, res.Status, 300, res.Body)

	poll.Until(t, func() bool {
		objects, _ := filepath.Glob(filepath.Join(bucketDir, "~duramen", "metadata", "a", "*"))
		return len(objects) > 0
	}, 30*time.Second, 50*time.Millisecond)
	n.killAndRestart()
	require.JSONEq(t, `{"backup_size":[{"type":"gauge","help":"Size.","unit":"bytes"}]}`,
		fetchData(t, c, "/api/v1/metadata"))
}
