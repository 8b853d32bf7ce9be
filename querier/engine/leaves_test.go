package engine

import (
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/admission"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/test/querytest"
)

// Cores are shared fairly only if each leaf requests them under the ID of its tenant.
func TestLeavesQueueForCoresByTenant(t *testing.T) {
	recent := &querytest.Recent{TB: t}
	recent.Respond = func(ingesterapi.PinnedManifest, int64, int64) (
		*querytest.ListQuerier, ingesterapi.Coverage, error,
	) {
		points := []querytest.Point{{Time: now.UnixMilli(), Value: 1}}
		return &querytest.ListQuerier{Points: points}, ingesterapi.Coverage{}, nil
	}
	manifests := querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}}
	e := newEngine(t, recent, querytest.BrokenStore{}, manifests)

	var mu sync.Mutex
	var queues []string
	e.cores = admission.New(admission.Config{Capacity: 1, MaxWaiting: func(queue string) int {
		mu.Lock()
		defer mu.Unlock()
		queues = append(queues, queue)
		return 0
	}})

	ctx := tenantContext(t, tenantID)
	query, err := e.NewInstantQuery(ctx, e.Queryable(), nil, "sum(m)", now)
	require.NoError(t, err)
	defer query.Close()
	require.NoError(t, query.Exec(ctx).Err)
	_, err = e.QueryRule(t.Context(), tenantID, "sum(m)", now)
	require.NoError(t, err)
	require.Equal(t, []string{tenantID, "/" + tenantID}, slices.Compact(queues))
}
