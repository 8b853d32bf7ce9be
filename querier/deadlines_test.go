package querier

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/querytest"
)

// hangingStore is a store whose reads block until their context is done. Each read sends a value to
// entered.
type hangingStore struct{ entered chan struct{} }

func newHangingStore() hangingStore { return hangingStore{make(chan struct{}, 100)} }

func (s hangingStore) ChunkQuerier(
	string, []manifest.Block, *tombstone.Set, int64, int64,
) (storage.ChunkQuerier, error) {
	return hangingQuerier(s), nil
}

type hangingQuerier struct{ entered chan struct{} }

func (q hangingQuerier) hang(ctx context.Context) error {
	q.entered <- struct{}{}
	<-ctx.Done()
	return fmt.Errorf("read from the store in Hamburg: %w", ctx.Err())
}

func (q hangingQuerier) Select(
	ctx context.Context, _ bool, _ *storage.SelectHints, _ ...*labels.Matcher,
) storage.ChunkSeriesSet {
	return storage.ErrChunkSeriesSet(q.hang(ctx))
}

func (q hangingQuerier) LabelValues(
	ctx context.Context, _ string, _ *storage.LabelHints, _ ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	return nil, nil, q.hang(ctx)
}

func (q hangingQuerier) LabelNames(
	ctx context.Context, _ *storage.LabelHints, _ ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	return nil, nil, q.hang(ctx)
}

func (q hangingQuerier) Close() error { return nil }

// newHangingStoreHandler returns the API of a querier whose store hangs. Its manifest lists one
// block that ends at the cut.
func newHangingStoreHandler(t *testing.T, timeout time.Duration) (http.Handler, hangingStore) {
	t.Helper()
	cfg := testConfig(t)
	cfg.Timeout = timeout
	store := newHangingStore()
	block := manifest.Block{ULID: querytest.BlockID(1), MinTime: 0, MaxTime: defaultCut}
	listing := querytest.FixedManifest{
		Manifest: &manifest.Manifest{Tenant: tenantID, Version: 1, Blocks: []manifest.Block{block}},
	}
	q, err := newStack(cfg, querytest.EmptyRecent{TB: t}, nil, store, listing, noLimits, clock, nopLog)
	require.NoError(t, err)
	return q.Handler("/prometheus"), store
}

// If the store hangs, the response must have status 503 and the store's error instead of a generic
// timeout.
func TestHangingStoreErrorIsReported(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h, _ := newHangingStoreHandler(t, 400*time.Millisecond)
		// The first request builds the router, which is slow.
		querytest.Do(t, h, http.MethodGet, "query", querytest.Form("query=1"))
		for _, r := range []request{
			{"query", querytest.Form("query=up", "time="+querytest.Ago(20*time.Hour))},
			{
				"query_range", querytest.Form("query=up", "start="+querytest.Ago(20*time.Hour),
					"end="+querytest.Ago(0), "step=60"),
			},
			{"series", querytest.Form("match[]=up", "start="+querytest.Ago(20*time.Hour))},
			{"labels", querytest.Form("start=" + querytest.Ago(20*time.Hour))},
			{"label/job/values", querytest.Form("start=" + querytest.Ago(20*time.Hour))},
		} {
			w := querytest.Do(t, h, http.MethodGet, r.path, r.form)
			require.Equal(t, http.StatusServiceUnavailable, w.Code, "%s: %s", r.path, w.Body)
			require.Contains(t, w.Body.String(), "read from the store in Hamburg", r.path)
		}
	})
}

// Queries of recent samples must run no matter how many queries wait for the store. The waiting
// queries must end within their timeout, although most never get a slot.
func TestHangingStoreLeavesSlotForRecentQueries(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const timeout = 2 * time.Second
		h, store := newHangingStoreHandler(t, timeout)
		// The first request builds the router, which is slow.
		querytest.Do(t, h, http.MethodGet, "query", querytest.Form("query=1"))
		var done sync.WaitGroup
		begin := time.Now()
		for range 12 { // There are 4 slots.
			done.Go(func() {
				w := querytest.Do(t, h, http.MethodGet, "query",
					querytest.Form("query=up", "time="+querytest.Ago(20*time.Hour)))
				if w.Code != http.StatusServiceUnavailable {
					t.Errorf("%d: %s", w.Code, w.Body)
				}
			})
		}
		for range 2 { // One slot is reserved for recent queries, and one for other tenants.
			<-store.entered
		}
		for range 10 {
			w := querytest.Do(t, h, http.MethodGet, "query",
				querytest.Form("query=up", "time="+querytest.Ago(time.Minute)))
			require.Equal(t, http.StatusOK, w.Code, w.Body)
		}
		require.Less(t, time.Since(begin), timeout, "recent queries must not wait for the store")
		require.Empty(t, store.entered)
		done.Wait()
		require.Less(t, time.Since(begin), 2*timeout)
	})
}
