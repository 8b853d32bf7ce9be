package app

import (
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestStartsWithUnwritableBucket simulates a full volume: the bucket directory exists, but nothing
// can be created in it.
func TestStartsWithUnwritableBucket(t *testing.T) {
	dir, now := t.TempDir(), time.Now()
	cfg := testConfig(dir)
	cfg.Bucket.Filesystem.Directory = filepath.Join(dir, "bucket")
	obstacle := filepath.Join(dir, "bucket", "~duramen") // a file where the probe needs a directory
	require.NoError(t, os.MkdirAll(filepath.Dir(obstacle), 0o777))
	require.NoError(t, os.WriteFile(obstacle, nil, 0o666))

	n := startNode(t, cfg)
	require.Less(t, n.push("/api/v1/push", "", "up", 1, now).status, 300)
	require.Equal(t, "1", n.query("", "up", now))
	health := n.do(http.MethodGet, "/healthz", nil)
	require.Equal(t, http.StatusServiceUnavailable, health.status, health.body)
	require.Contains(t, health.body, "probe")
	res := n.do(http.MethodPost, "/ingester/flush?tenant=anonymous&wait=true", nil)
	require.Equal(t, http.StatusServiceUnavailable, res.status, res.body)
	require.Equal(t, "1", n.query("", "up", now), "the block is compacted but not uploaded")

	require.NoError(t, os.Remove(obstacle))
	res = n.do(http.MethodPost, "/ingester/flush?tenant=anonymous&wait=true", nil)
	require.Equal(t, http.StatusOK, res.status, res.body)
	require.Equal(t, http.StatusOK, n.do(http.MethodGet, "/healthz", nil).status)
	require.Equal(t, "1", n.query("", "up", now))
}

// TestQueriesWarnOfUnknownDeletions restarts a node while its bucket is unavailable, so that it
// cannot load earlier deletions.
func TestQueriesWarnOfUnknownDeletions(t *testing.T) {
	dir := t.TempDir()
	n := startNode(t, testConfig(dir))
	require.Less(t, n.push("/api/v1/push", "", "first", 1, time.Now()).status, 300)
	now := time.Now() // The tenant was created before this time.
	for _, name := range []string{"kept", "deleted"} {
		require.Less(t, n.push("/api/v1/push", "", name, 1, now).status, 300)
	}
	res := n.do(http.MethodPost, "/prometheus/api/v1/admin/tsdb/delete_series?match[]=deleted", nil)
	require.Equal(t, http.StatusNoContent, res.status, res.body)
	n.stop()

	n = startNode(t, testConfig(dir, "-bucket.backend=s3", "-bucket.s3.bucket-name=metrics",
		// The lookback must not reach back before the disk was created.
		"-bucket.s3.endpoint=127.0.0.1:1", "-bucket.s3.region=x", "-querier.lookback-delta=1ms",
		"-bucket.s3.access-key-id=a", "-bucket.s3.secret-access-key=b"))
	require.Equal(t, "1", n.query("", "kept", now))
	res = n.do(http.MethodGet, "/prometheus/api/v1/query?query=deleted", nil)
	require.Contains(t, res.body, "deleted samples may be shown: could not read the list of deletions from the bucket")
}
