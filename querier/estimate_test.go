package querier

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/querytest"
)

// TestEstimate compares estimates with the stored data, which has one sample per minute and series.
func TestEstimate(t *testing.T) {
	p := newServerPair(t)
	estimate := func(params ...string) (reader.Estimate, error) {
		r := httptest.NewRequestWithContext(tenantContext(t, tenantID), http.MethodGet,
			"/?"+querytest.Form(params...).Encode(), nil)
		require.NoError(t, r.ParseForm())
		return p.querier.Estimate(r, tenantID)
	}
	start, end := "start="+querytest.Ago(22*time.Hour), "end="+querytest.Ago(18*time.Hour)
	one, err := estimate("query=sum(requests_total)", start, end, "step=60")
	require.NoError(t, err)
	require.Positive(t, one.Blocks)
	require.Zero(t, one.UnknownBlocks)
	require.GreaterOrEqual(t, one.Series, int64(3))
	require.InDelta(t, 3*4*60, one.Samples, 3*60)
	require.Positive(t, one.Bytes)

	both, err := estimate("query=requests_total or requests_total", start, end, "step=60")
	require.NoError(t, err)
	require.Equal(t, 2*one.Samples, both.Samples)
	none, err := estimate("query=nothing", start, end, "step=60")
	require.NoError(t, err)
	require.Zero(t, none.Samples)
	recent, err := estimate("query=requests_total", "start="+querytest.Ago(time.Hour),
		"end="+querytest.Ago(0), "step=60")
	require.NoError(t, err)
	require.Zero(t, recent, "a recent range reads no blocks")

	for _, wrong := range [][]string{
		{"query=sum(", start, end}, {"query=up", end}, {"query=up", "start=" + querytest.Ago(0), end},
	} {
		_, err := estimate(wrong...)
		require.Equal(t, errkind.Invalid, errkind.Of(err))
	}
	requireNoneRunning(t, p.querier)
}
