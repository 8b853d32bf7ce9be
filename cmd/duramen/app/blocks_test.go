package app

import (
	"encoding/json"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/test/poll"
)

// TestInventory follows a sample from the head to a block in the bucket, and expects no warnings
// after reconciliation.
func TestInventory(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), "-manifest.reconcile-interval=1s"))
	blocks := func(parameters string) (v admin.Inventory) {
		res := n.do("GET", "/api/v1/blocks"+parameters, nil, "X-Scope-OrgID", "acme")
		require.Equal(t, http.StatusOK, res.status, res.body)
		require.NoError(t, json.Unmarshal([]byte(res.body), &v))
		return v
	}
	require.Zero(t, blocks("").All.Blocks)

	at := time.Now().Add(-time.Minute)
	require.Equal(t, http.StatusOK, n.push("/api/v1/push", "acme", "up", 1, at).status)
	v := blocks("")
	require.Equal(t, at.UnixMilli(), v.Unshipped[0].Memory.MinTime)
	require.Empty(t, v.Missing)

	require.Equal(t, http.StatusOK, n.do("POST", "/ingester/flush?tenant=acme&wait=true", nil).status)
	v = blocks(fmt.Sprintf("?from=%d&to=%d", at.UnixMilli(), at.UnixMilli()+1))
	require.Len(t, v.Blocks, 1)
	require.EqualValues(t, 1, v.Blocks[0].Samples)
	require.NotEmpty(t, v.Blocks[0].Reason)
	require.Zero(t, v.Unshipped[0].Memory)
	require.Empty(t, blocks(fmt.Sprintf("?to=%d", at.Add(-24*time.Hour).UnixMilli())).Blocks)
	poll.Until(t, func() bool { return blocks("").Compared }, 30*time.Second, 20*time.Millisecond)

	require.Empty(t, blocks("").Warnings)

	res := n.do("GET", "/api/v1/blocks?from=yesterday", nil)
	require.Equal(t, http.StatusBadRequest, res.status)
	require.Contains(t, res.body, `must be milliseconds since the Unix epoch`)
}
