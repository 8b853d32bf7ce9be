package e2e

import (
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
)

// TestBucketIdentityMismatch replaces a node's bucket with an empty directory. The node must fail
// to start in that state. If the bucket is replaced while the node runs, queries for old samples
// fail with 503 and no blocks are uploaded, but recent samples are still accepted and served. All
// data is available again once the bucket is restored.
func TestBucketIdentityMismatch(t *testing.T) {
	n := startNode(t, t.TempDir())
	c := client.Duramen(n.URL, "team-a")
	defer c.CloseIdle()
	now := client.Now()
	old := now - (20 * time.Hour).Milliseconds()
	push := func(name string, at int64) {
		a, err := c.Push(t.Context(), client.V1, singleSampleRequest(t, map[string]string{"__name__": name}, at, 42))
		require.NoError(t, err)
		require.True(t, a.OK(), a)
	}
	serves := func() bool {
		got, err := c.Samples(t.Context(), "old", old, 1000)
		return err == nil && len(got) == 1 && len(got[0].Values) == 1
	}
	push("old", old)
	require.True(t, flush(t.Context(), c))
	require.True(t, serves())

	bucket, backup := n.bucketDir(""), filepath.Join(n.Dir, "aside")
	require.NoError(t, n.Terminate(startTimeout))
	require.NoError(t, os.Rename(bucket, backup))
	require.Error(t, n.start())
	require.Contains(t, n.LogTail(3000), "bucket.accept_new_identity=")
	require.Contains(t, n.LogTail(3000), "bucket.filesystem.directory")
	require.NoError(t, os.RemoveAll(bucket))
	require.NoError(t, os.Rename(backup, bucket))
	require.NoError(t, n.start())

	// Remove all objects while the node is running, before it has read any of them.
	moveContents(t, bucket, backup)
	requireHealth(t, c, http.StatusServiceUnavailable, "found no identity")
	var result []any
	err := c.Query(t.Context(), "old", old, &result)
	var queryErr *client.QueryError
	require.ErrorAs(t, err, &queryErr)
	require.Equal(t, http.StatusServiceUnavailable, queryErr.Status)
	require.Contains(t, queryErr.Text, "bucket.filesystem.directory")
	recent := client.Now()
	push("recent", recent)
	require.False(t, flush(t.Context(), c))
	// The node has not read the bucket since it started.
	if got, err := c.Samples(t.Context(), "recent", recent, 1); err != nil {
		require.ErrorContains(t, err, "query failed with status 200, warnings: deleted samples may be shown")
	} else {
		require.Len(t, got, 1)
	}
	entries, err := os.ReadDir(bucket)
	require.NoError(t, err)
	for _, e := range entries {
		require.Equal(t, ".temp~", e.Name(), "the node must not write to the empty bucket")
	}
	requireReady(t, c)

	moveContents(t, backup, bucket)
	requireHealth(t, c, http.StatusOK, "bucket")
	require.True(t, serves())
	require.True(t, flush(t.Context(), c))
}

// moveContents moves all entries of a directory to another directory, except for the bucket's
// directory for temporary files.
func moveContents(t *testing.T, from, to string) {
	t.Helper()
	require.NoError(t, os.MkdirAll(to, 0o755))
	entries, err := os.ReadDir(from)
	require.NoError(t, err)
	for _, e := range entries {
		if e.Name() != ".temp~" {
			require.NoError(t, os.Rename(filepath.Join(from, e.Name()), filepath.Join(to, e.Name())))
		}
	}
}
