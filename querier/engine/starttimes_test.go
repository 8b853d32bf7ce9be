package engine

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/admission"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

// startTimestampsFor enables start timestamps for one tenant.
type startTimestampsFor struct {
	Limits
	tenantID string
}

func (l startTimestampsFor) StartTimestamps(id string) bool { return id == l.tenantID }

// Queries and rules must use start timestamps only if a queried tenant has the limit. All other
// queries must use leaves.
func TestStartTimestampsDependOnQueriedTenants(t *testing.T) {
	options := tsdb.DefaultOptions()
	options.EnableSTStorage, options.FloatChunkEncoding = true, chunkenc.EncXOR2
	db, err := tsdb.Open(t.TempDir(), nil, nil, options, nil)
	require.NoError(t, err)
	defer db.Close()
	app := db.AppenderV2(t.Context())
	for at := now.Add(-10 * time.Minute); !at.After(now); at = at.Add(time.Minute) {
		_, err := app.Append(0, labels.FromStrings("__name__", "m"), at.Add(-time.Minute).UnixMilli(), at.UnixMilli(),
			60, nil, nil, storage.AOptions{})
		require.NoError(t, err)
	}
	require.NoError(t, app.Commit())

	e := newEngine(t, &querytest.TSDBRecent{DB: db}, querytest.BrokenStore{},
		querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}})
	e.limits = startTimestampsFor{noLimits, "deltas"}
	var leaves atomic.Int64 // Only leaves request a core.
	e.cores = admission.New(admission.Config{Capacity: 1, MaxWaiting: func(string) int {
		leaves.Add(1)
		return 0
	}})

	const expr = "max(rate(m[5m]))"
	for _, c := range []struct {
		tenants []string
		rate    float64
	}{{[]string{"deltas"}, 1}, {[]string{"a", "deltas"}, 1}, {[]string{"a"}, 0}, {[]string{"a", "b"}, 0}} {
		ctx := tenant.WithScope(t.Context(), tenant.Scope{Tenants: c.tenants})
		query, err := e.NewQuery(Options{}).NewInstantQuery(ctx, nil, expr, now)
		require.NoError(t, err)
		got, err := query.Exec(ctx).Vector()
		require.NoError(t, err)
		require.InDelta(t, c.rate, got[0].F, 1e-9, c.tenants)
		query.Close()
		require.Equal(t, c.rate == 0, leaves.Swap(0) > 0, "use of leaves by a query of %v", c.tenants)

		got, _, err = e.QueryRule(t.Context(), "owner", c.tenants, expr, now)
		require.NoError(t, err)
		require.InDelta(t, c.rate, got[0].F, 1e-9, c.tenants)
		require.Equal(t, c.rate == 0, leaves.Swap(0) > 0, "use of leaves by a rule over %v", c.tenants)
	}
}

// A query with start timestamps must neither read nor fill the result cache.
func TestStartTimestampsBypassResultCache(t *testing.T) {
	recent := newCountingRecent(t)
	recent.store(0, now.Add(-time.Hour))
	e := newCachingEngine(t, recent, noLimits)
	usesCache := func(enabledFor string) bool {
		e.limits = startTimestampsFor{noLimits, enabledFor}
		before := testutil.ToFloat64(e.metrics.steps.WithLabelValues(stepCached))
		result := queryRange(t, e, "count(m)", now.Add(-2*time.Hour), now)
		require.NoError(t, result.Err)
		require.Len(t, result.Value.(promql.Matrix), 1)
		return testutil.ToFloat64(e.metrics.steps.WithLabelValues(stepCached)) > before
	}

	require.False(t, usesCache(tenantID))
	require.False(t, usesCache("other"), "the first query must not have filled the cache")
	require.True(t, usesCache("other"))
	require.False(t, usesCache(tenantID))
}
