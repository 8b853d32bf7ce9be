package tiered

import (
	"testing"
	"time"

	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

// A series list reads the samples of the series that a deletion matches. The maximum query length
// must not apply to that read, but it must apply to every other read of samples.
func TestSeriesListWithDeletionIgnoresMaxQueryLength(t *testing.T) {
	ctx, mint, maxt := tenantContext(t, tenantID), defaultCut, now.UnixMilli()
	recent := &querytest.Recent{TB: t}
	recent.Respond = func(ingesterapi.PinnedManifest, int64, int64) (
		*querytest.ListQuerier, ingesterapi.Coverage, error,
	) {
		points := []querytest.Point{{Series: 0, Time: mint}, {Series: 1, Time: mint}}
		return &querytest.ListQuerier{Points: points}, ingesterapi.Coverage{}, nil
	}
	manifests := &querytest.Manifests{Latest: &manifest.Manifest{Version: 1}}
	s := newStorage(t, recent, &querytest.Store{TB: t}, manifests)
	s.limits = tenant.StaticLimits(tenant.Values{MaxQueryLength: time.Hour})
	deletion := manifest.Deletion{Selectors: []string{`m{i="1"}`}, MaxTime: maxt, CreatedAt: maxt}
	_, err := manifests.Delete(ctx, tenantID, deletion)
	require.NoError(t, err)

	q := s.NewQuerier(mint, maxt, unlimited{}, false)
	defer func() { require.NoError(t, q.Close()) }()
	hints := &storage.SelectHints{Start: mint, End: maxt, Func: "series"}
	set := q.Select(ctx, true, hints, matchAll)
	require.NoError(t, set.Err())
	require.True(t, set.Next())
	require.Equal(t, "0", set.At().Labels().Get("i"))
	require.False(t, set.Next())

	require.ErrorContains(t, q.Select(ctx, true, nil, matchAll).Err(), "max_query_length")
	require.ErrorContains(t, q.SelectChunks(ctx, true, hints, matchAll).Err(), "max_query_length")
	w := &rollup.Windows{First: mint, Last: maxt, Step: 1, Length: 1}
	require.ErrorContains(t, q.SelectWindows(ctx, w, nil).Err(), "max_query_length")
}
