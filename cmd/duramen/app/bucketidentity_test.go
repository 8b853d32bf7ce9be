package app

import (
	"context"
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/poll"
)

// TestAcceptNewBucketIdentityAppliesOnce checks that bucket.accept_new_identity allows exactly one
// change of the bucket.
func TestAcceptNewBucketIdentityAppliesOnce(t *testing.T) {
	dir := t.TempDir()
	startNode(t, testConfig(dir)).stop()
	var stored struct {
		ID string `json:"id"`
	}
	data, err := os.ReadFile(filepath.Join(dir, "bucket.json"))
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(data, &stored))

	other := "-bucket.filesystem.directory=" + filepath.Join(dir, "other")
	requireRejected := func(args ...string) {
		a, err := New(testConfig(dir, args...), &logBuffer{})
		require.NoError(t, err)
		require.ErrorIs(t, a.Run(t.Context()), identity.ErrMismatch)
	}
	requireRejected(other)
	accept := "-bucket.accept-new-identity=" + stored.ID
	n := startNode(t, testConfig(dir, other, accept))
	require.Equal(t, http.StatusOK, n.do(http.MethodGet, "/healthz", nil).status)
	n.stop()
	startNode(t, testConfig(dir, other, accept)).stop()
	requireRejected(accept) // Switching back is a second change.
	requireRejected("-bucket.filesystem.directory="+filepath.Join(dir, "third"), accept)

	require.NoError(t, os.WriteFile(filepath.Join(dir, "bucket.json"), []byte("{"), 0o600))
	startNode(t, testConfig(dir)).stop()
	again, err := os.ReadFile(filepath.Join(dir, "bucket.json"))
	require.NoError(t, err)
	require.Equal(t, string(data), string(again), "the identity is restored from the bucket")
}

// TestUpgradeWithUnmountedBucket covers a data directory from before bucket identities existed,
// whose bucket volume is not mounted. The node must keep working, must not bind itself to the empty
// directory, and must use its bucket once that is back.
func TestUpgradeWithUnmountedBucket(t *testing.T) {
	dir := t.TempDir()
	bucketDir, moved, idFile := filepath.Join(dir, "bucket"), filepath.Join(dir,
		"aside"), filepath.Join(dir, "bucket.json")
	old := time.Now().Add(-20 * time.Hour)
	n := startNode(t, testConfig(dir))
	require.Less(t, n.push("/api/v1/push", "", "m", 7, old).status, 300)
	require.Equal(t, http.StatusOK, n.do(http.MethodPost, "/ingester/flush?wait=true", nil).status)
	n.stop()
	require.NoError(t, os.Remove(idFile))
	require.NoError(t, os.Remove(filepath.Join(bucketDir, identity.Key)))
	require.NoError(t, os.Rename(bucketDir, moved))

	n = startNode(t, testConfig(dir))
	require.Less(t, n.push("/api/v1/push", "", "recent", 8, time.Now()).status, 300)
	require.Equal(t, http.StatusOK, n.do(http.MethodPost, "/ingester/flush?wait=true", nil).status)
	require.Equal(t, http.StatusOK, n.do(http.MethodGet, "/healthz", nil).status)
	require.Contains(t, n.log.String(), "failed to store a unique ID in the bucket")
	n.stop()
	require.NoFileExists(t, idFile)
	require.NoFileExists(t, filepath.Join(bucketDir, identity.Key))
	require.NoError(t, os.RemoveAll(bucketDir))
	require.NoError(t, os.Rename(moved, bucketDir))
	n = startNode(t, testConfig(dir))
	require.Equal(t, "7", n.query("", "m", old))
	require.FileExists(t, idFile)
	n.stop()

	// The health check must not write to a different bucket. A probe of this bucket would fail with
	// another error.
	require.NoError(t, os.Rename(bucketDir, moved))
	require.NoError(t, os.MkdirAll(filepath.Join(bucketDir, "~duramen"), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(bucketDir, "~duramen", "probe"), nil, 0o600))
	a, err := New(testConfig(dir), &logBuffer{})
	require.NoError(t, err)
	require.ErrorIs(t, a.checkBucket(t.Context()), identity.ErrMismatch)
	require.ErrorIs(t, a.Run(t.Context()), identity.ErrMismatch)
}

// TestQuerierDetectsWrongBucketFromRing checks that a member without a stored bucket ID learns from
// the ingesters that its empty bucket is the wrong one.
func TestQuerierDetectsWrongBucketFromRing(t *testing.T) {
	c := newCluster(t)
	all := c.start("node-a-0", "a", roleAll, "-ring.replication-factor=1")
	reader := c.start("reader-0", "a", roleQuerier+","+roleStoreGateway, "-ring.replication-factor=1",
		"-bucket.filesystem.directory="+filepath.Join(c.dir, "elsewhere"))
	c.waitActive()
	old := time.Now().Add(-20 * time.Hour)
	require.Less(t, all.push("/api/v1/push", "team-a", "m", 7, old).status, 300)
	res := all.do(http.MethodPost, "/ingester/flush?tenant=team-a&wait=true", nil)
	require.Equal(t, http.StatusOK, res.status, res.body)

	poll.Until(t, func() bool { // Wait for gossip to deliver the ingester's bucket ID.
		return strings.Contains(reader.do(http.MethodGet, "/healthz", nil).body, "found no identity")
	}, 20*time.Second, 10*time.Millisecond)
	res = reader.do(http.MethodGet, "/prometheus/api/v1/query?query=m&time="+old.UTC().Format(time.RFC3339Nano), nil,
		tenant.HeaderName, "team-a")
	require.Equal(t, http.StatusServiceUnavailable, res.status, res.body)
	require.Contains(t, res.body, "the cluster uses the bucket")
	require.Contains(t, reader.do(http.MethodGet, "/healthz", nil).body, "found no identity, but the cluster")
	require.Equal(t, http.StatusOK, reader.do(http.MethodGet, "/ready", nil).status)
	require.Equal(t, "7", all.query("team-a", "m", old))
	stored, _, err := reader.dataDir.BucketID(reader.logger("bucket"))
	require.NoError(t, err)
	require.Empty(t, stored)
}

// TestClusterFormsAfterFirstStartWithoutBucket restarts a new cluster with corrected bucket settings.
func TestClusterFormsAfterFirstStartWithoutBucket(t *testing.T) {
	c := newCluster(t)
	a, err := New(c.config("node-a-0", "a", roleAll, "-ring.replication-factor=1", "-bucket.backend=s3",
		"-bucket.filesystem.directory=", "-bucket.s3.endpoint="+freePort(t), "-bucket.s3.bucket-name=metrics",
		"-bucket.s3.region=test"), &logBuffer{})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_ = a.Run(ctx) // The data directory exists now, and the process has never reached a bucket.

	n := c.start("node-a-0", "a", roleAll, "-ring.replication-factor=1")
	require.Equal(t, ring.Active, n.ring.Self().State)
	require.FileExists(t, filepath.Join(c.dir, "bucket", identity.Key))
}
