package querier

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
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
		for _, n := range []int{1, tiered.MaxTransientFailures - 1} {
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

// The series of several tenants are sorted in memory, so a later query of a stream can need a large slot.
func TestStreamedReadDoesNotRepeatEarlierQueries(t *testing.T) {
	db := querytest.OpenDB(t)
	app := db.Appender(t.Context())
	for i := range 500 {
		_, err := app.Append(0, labels.FromStrings("__name__", "m", "i", fmt.Sprint(i)), now.UnixMilli(), 1)
		require.NoError(t, err)
	}
	require.NoError(t, app.Commit())
	cfg := testConfig(t)
	cfg.MaxConcurrent, cfg.MemoryBytes = 15, 4<<20
	q, err := newStack(cfg, &querytest.TSDBRecent{DB: db}, nil, querytest.BrokenStore{},
		querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}}, noLimits, clock, nopLog)
	require.NoError(t, err)

	one := labels.MustNewMatcher(labels.MatchEqual, "i", "1")
	body := readRequest(t, []prompb.ReadRequest_ResponseType{streamed},
		readQuery(defaultCut, now.UnixMilli(), one), readQuery(defaultCut, now.UnixMilli(), matchAll))
	w := read(t, withTenants(q.Handler("/prometheus"), "a", "b"), body)
	require.Equal(t, http.StatusOK, w.Code, w.Body)
	series, _, err := decodeFrames(t, w.Body)
	require.NoError(t, err)
	require.InDelta(t, 1, q.metric(t, "memory_retries_total"), 0)
	var counts [2]int
	for _, s := range series {
		counts[s.query]++
	}
	require.Equal(t, [2]int{2, 1000}, counts)
}

// withTenants makes all requests read the given tenants.
func withTenants(h http.Handler, ids ...string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h.ServeHTTP(w, r.WithContext(tenant.WithScope(r.Context(), tenant.Scope{Tenants: ids})))
	})
}
