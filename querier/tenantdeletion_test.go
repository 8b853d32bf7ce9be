package querier

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/querytest"
)

// While the manifest marks a tenant for deletion, queries of both tiers must fail. After the
// deletion has finished, they must succeed.
func TestTenantBeingDeletedIsRejected(t *testing.T) {
	rec := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{}, ingesterapi.Coverage{}, nil
		},
	}
	for _, c := range []struct {
		deletion *manifest.TenantDeletion
		status   int
	}{
		{nil, http.StatusOK},
		{&manifest.TenantDeletion{RequestedAt: 1, GraceUntil: 2}, http.StatusGone},
		{&manifest.TenantDeletion{RequestedAt: 1, GraceUntil: 2, FinishedAt: 3}, http.StatusOK},
	} {
		m := &manifest.Manifest{Version: 1, TenantDeletion: c.deletion}
		h := newQuerier(t, rec, &querytest.Store{TB: t}, &querytest.Manifests{Latest: m}).Handler("/prometheus")
		for _, f := range [][]string{
			{"query", "query=m", "time=" + querytest.Ago(14*time.Hour)},
			{"query", "query=m", "time=" + querytest.Ago(time.Hour)},
			{"query_range", "query=m", "start=" + querytest.Ago(20*time.Hour), "end=" + querytest.Ago(0), "step=600"},
			{"series", "match[]=m"},
			{"labels"},
			{"label/i/values"},
		} {
			w := querytest.Do(t, h, http.MethodGet, f[0], querytest.Form(f[1:]...))
			require.Equal(t, c.status, w.Code, "%v: %s", f, w.Body)
		}
		require.Equal(t, c.status, read(t, h, readRequest(t, nil, readQuery(0, now.UnixMilli(), matchAll))).Code)
	}
}
