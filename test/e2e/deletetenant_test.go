package e2e

import (
	"context"
	"encoding/json"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/poll"
)

// deletionStatus is the JSON response of the tenant deletion endpoints.
type deletionStatus struct {
	State         string `json:"state"`
	BlocksDeleted bool   `json:"blocks_deleted"`
	DeletedBlocks int    `json:"deleted_blocks"`
}

// requestDeletionAPI sends a request to a tenant deletion endpoint. It returns the HTTP status code
// and, if the code is 200, the decoded response.
func requestDeletionAPI(
	ctx context.Context, t *testing.T, n *node, tenant, method, path string,
) (status int, d deletionStatus) {
	t.Helper()
	req, err := http.NewRequestWithContext(ctx, method, n.URL+"/compactor/"+path, http.NoBody)
	require.NoError(t, err)
	req.Header.Set("X-Scope-OrgID", tenant)
	resp, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	defer http.DefaultClient.CloseIdleConnections()
	body, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	require.NoError(t, resp.Body.Close())
	if resp.StatusCode == http.StatusOK {
		require.NoError(t, json.Unmarshal(body, &d), "%s", body)
	}
	return resp.StatusCode, d
}

// tenantObjects returns the paths of the tenant's objects in the node's bucket, relative to the
// tenant's directory.
func tenantObjects(t *testing.T, n *node, tenant string) []string {
	t.Helper()
	var found []string
	root := n.bucketDir(tenant)
	require.NoError(t, filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			found = append(found, strings.TrimPrefix(path, root+string(filepath.Separator)))
		}
		return err
	}))
	return found
}

// TestTenantDeletion checks the life cycle of a tenant deletion. During the grace period, writes
// and queries are rejected, and canceling the deletion restores all data. A second deletion
// completes even though the node is killed. Only a deletion receipt remains, and the tenant ID can
// be used again. Tenant "ab", whose ID starts with the deleted ID "a", loses no data.
func TestTenantDeletion(t *testing.T) {
	t.Parallel() // The test mostly waits.
	n := startNode(t, t.TempDir(), "-manifest.tenant-deletion-grace-period=10s", "-manifest.reconcile-interval=1s")
	now := client.Now()
	push := func(tenant string, at int64) int {
		c := client.Duramen(n.URL, tenant)
		defer c.CloseIdle()
		a, err := c.Push(t.Context(), client.V1,
			singleSampleRequest(t, map[string]string{"__name__": "kept", "of": tenant}, at, float64(at%1000)))
		require.NoError(t, err)
		return a.Status
	}
	read := func(tenant string) []client.Point {
		c := client.Duramen(n.URL, tenant)
		defer c.CloseIdle()
		got, err := c.Samples(t.Context(), "kept", now+1000, 60_000)
		require.NoError(t, err)
		if len(got) == 0 {
			return nil
		}
		require.Len(t, got, 1)
		return got[0].Values
	}
	both := []client.Point{
		{T: now - 2000, V: float64((now - 2000) % 1000)}, {T: now - 1000, V: float64((now - 1000) % 1000)},
	}
	for _, tenant := range []string{"a", "ab"} {
		require.Less(t, push(tenant, now-2000), 300)
		c := client.Duramen(n.URL, tenant)
		require.True(t, flush(t.Context(), c))
		c.CloseIdle()
		require.Less(t, push(tenant, now-1000), 300) // This sample stays in the head.
		require.Equal(t, both, read(tenant))
	}
	writeRejected := func() bool { return push("a", now-1000) == http.StatusGone }
	within := func(condition string, f func() bool) {
		poll.Until(t, f, 40*time.Second, 50*time.Millisecond, condition)
	}

	status, d := requestDeletionAPI(t.Context(), t, n, "a", http.MethodPost, "delete_tenant")
	require.Equal(t, http.StatusOK, status)
	require.Equal(t, "grace", d.State)
	within("writes are rejected", writeRejected)
	c := client.Duramen(n.URL, "a")
	defer c.CloseIdle()
	var queryErr *client.QueryError
	require.ErrorAs(t, c.Query(t.Context(), "kept", now, &struct{}{}), &queryErr)
	require.Equal(t, http.StatusGone, queryErr.Status, queryErr.Text)
	require.Equal(t, both, read("ab"))
	status, d = requestDeletionAPI(t.Context(), t, n, "a", http.MethodPost, "undelete_tenant")
	require.Equal(t, http.StatusOK, status)
	require.Equal(t, "none", d.State)
	// Resends a sample that is already stored.
	within("writes are accepted again", func() bool { return push("a", now-1000) < 300 })
	require.Equal(t, both, read("a"), "canceling the deletion must restore all samples")

	status, _ = requestDeletionAPI(t.Context(), t, n, "a", http.MethodPost, "delete_tenant")
	require.Equal(t, http.StatusOK, status)
	within("writes are rejected", writeRejected)
	n.killAndRestart()
	within("writes are still rejected after a kill", writeRejected)
	within("the tenant is deleted", func() bool {
		status, d := requestDeletionAPI(t.Context(), t, n, "a", http.MethodGet, "delete_tenant_status")
		return status == http.StatusOK && d.State == "deleted" && d.BlocksDeleted && d.DeletedBlocks > 0
	})
	status, _ = requestDeletionAPI(t.Context(), t, n, "a", http.MethodPost, "undelete_tenant")
	require.Equal(t, http.StatusGone, status)
	within("only the deletion receipt remains", func() bool {
		left := tenantObjects(t, n, "a")
		return len(left) == 1 && strings.HasPrefix(left[0], "duramen")
	})
	mark, err := os.ReadFile(filepath.Join(n.bucketDir("__markers__"), "a", "tenant-deletion-mark.json"))
	require.NoError(t, err)
	require.Contains(t, string(mark), `"finished_time"`)

	within("the tenant ID can be reused", func() bool { return push("a", now) < 300 })
	require.Equal(t, []client.Point{{T: now, V: float64(now % 1000)}}, read("a"))
	require.Equal(t, both, read("ab"))
}
