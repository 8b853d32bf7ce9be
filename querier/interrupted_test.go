package querier

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/querier/tiered"
	"github.com/duramendb/duramen/test/querytest"
)

// newInterruptedQuerier returns a querier whose first reads from the ingester fail with
// tiered.ErrRetry. times is the number of failures.
func newInterruptedQuerier(t *testing.T, times int) (*stack, *querytest.Recent) {
	t.Helper()
	rec := &querytest.Recent{TB: t}
	rec.Respond = func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
		q := &querytest.ListQuerier{Points: querytest.Points(now.UnixMilli()-2*hour, now.UnixMilli(), hour/60)}
		if len(rec.Views) <= times {
			q.Err = errkind.New(errkind.Unavailable, "ingester-1 stopped responding: %w", tiered.ErrRetry)
		}
		return q, ingesterapi.Coverage{}, nil
	}
	m := &manifest.Manifest{Version: 1}
	return newQuerier(t, rec, &querytest.Store{TB: t}, &querytest.Manifests{Latest: m, Fresh: m}), rec
}

func TestInterruptedIngesterReadIsRetried(t *testing.T) {
	whole, _ := newInterruptedQuerier(t, 0)
	want := whole.Handler("/prometheus")
	times := 0
	q, rec := newInterruptedQuerier(t, 0)
	original := rec.Respond
	rec.Respond = func(
		v ingesterapi.PinnedManifest, mint, maxt int64,
	) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
		list, held, err := original(v, mint, maxt)
		if len(rec.Views) <= times {
			list.Err = errkind.New(errkind.Unavailable, "ingester-1 stopped responding: %w", tiered.ErrRetry)
		}
		return list, held, err
	}
	h := q.Handler("/prometheus") // Reuse the handler, because building one is slow.
	for name, request := range blockRequests(t, false) {
		again := func(n int) *httptest.ResponseRecorder {
			times, rec.Views, rec.Opened = n, nil, nil
			return request(h)
		}
		again(0)
		plans := len(rec.Views)
		for _, n := range []int{1, tiered.MaxAttempts - 1} {
			w := again(n)
			require.Equal(t, http.StatusOK, w.Code, "%s: %s", name, w.Body)
			require.Equal(t, request(want).Body.Bytes(), w.Body.Bytes(), name)
			require.LessOrEqual(t, len(rec.Views), plans*(n+1), name)
			for _, o := range rec.Opened {
				require.Equal(t, 1, o.Closed, name)
			}
		}
		w := again(1000)
		require.Equal(t, http.StatusServiceUnavailable, w.Code, "%s: %s", name, w.Body)
		require.Contains(t, w.Body.String(), "ingester-1 stopped responding", name)
	}
}
