package querier

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

// missingBlockStore is a fake store in which some blocks are missing from the bucket. Select
// reports the error, or, if late is true, the chunk iterator does.
type missingBlockStore struct {
	*querytest.Store
	gone map[ulid.ULID]bool
	late bool
}

func (s missingBlockStore) ChunkQuerier(
	id string, blocks []manifest.Block, hidden *tombstone.Set, mint, maxt int64,
) (storage.ChunkQuerier, error) {
	q, err := s.Store.ChunkQuerier(id, blocks, hidden, mint, maxt)
	if err != nil {
		return nil, err
	}
	list := q.(*querytest.ListQuerier)
	for _, b := range blocks {
		if s.gone[b.ULID] {
			err := errkind.New(errkind.Unavailable, "block %s: %w", b.ULID, reader.ErrGone)
			if s.late {
				return lateQuerier{list, err}, nil
			}
			list.Err = err
		}
	}
	return list, nil
}

// lateQuerier returns series whose chunk iterators fail.
type lateQuerier struct {
	*querytest.ListQuerier
	err error
}

func (q lateQuerier) Select(
	ctx context.Context, sorted bool, hints *storage.SelectHints, m ...*labels.Matcher,
) storage.ChunkSeriesSet {
	return lateSet{q.ListQuerier.Select(ctx, sorted, hints, m...), q.err}
}

type lateSet struct {
	storage.ChunkSeriesSet
	err error
}

func (s lateSet) At() storage.ChunkSeries {
	return &storage.ChunkSeriesEntry{
		Lset: s.ChunkSeriesSet.At().Labels(), ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator {
			return failingIterator{storage.NewListChunkSeriesIterator(), s.err}
		},
	}
}

// failingIterator returns no chunks and an error.
type failingIterator struct {
	chunks.Iterator
	err error
}

func (i failingIterator) Err() error { return i.err }

// newMissingBlockQuerier returns a querier whose current manifest lists a block that is missing
// from the bucket. The newest manifest replaces it with a block that has the same samples, unless
// unchanged is true.
func newMissingBlockQuerier(t *testing.T, late, unchanged bool) (*stack, *querytest.Manifests, *querytest.Store) {
	t.Helper()
	pts := querytest.Points(defaultCut-4*hour, defaultCut-2*hour, hour/60)
	merged, left := querytest.BlockOf(querytest.BlockID(2), pts), querytest.BlockOf(querytest.BlockID(1), pts)
	manifests := &querytest.Manifests{
		Latest: &manifest.Manifest{Version: 1, Blocks: []manifest.Block{left}},
		Fresh:  &manifest.Manifest{Version: 2, Blocks: []manifest.Block{merged}},
	}
	if unchanged {
		manifests.Fresh = nil
	}
	rec := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{Points: querytest.Points(defaultCut, defaultCut+hour, hour/60)},
				ingesterapi.Coverage{}, nil
		},
	}
	store := &querytest.Store{TB: t, Blocks: map[ulid.ULID][]querytest.Point{merged.ULID: pts, left.ULID: pts}}
	q := newQuerier(t, rec, missingBlockStore{store, map[ulid.ULID]bool{left.ULID: true}, late}, manifests)
	return q, manifests, store
}

// blockRequests returns a request for each route that reads blocks. If late is true, it returns
// only the requests that read samples.
func blockRequests(t *testing.T, late bool) map[string]func(h http.Handler) *httptest.ResponseRecorder {
	t.Helper()
	get := func(path string, kv ...string) func(h http.Handler) *httptest.ResponseRecorder {
		return func(h http.Handler) *httptest.ResponseRecorder {
			return querytest.Do(t, h, http.MethodGet, path, querytest.Form(kv...))
		}
	}
	remote := func(accept ...prompb.ReadRequest_ResponseType) func(h http.Handler) *httptest.ResponseRecorder {
		body := readRequest(t, accept, readQuery(0, now.UnixMilli(), matchAll))
		return func(h http.Handler) *httptest.ResponseRecorder { return read(t, h, body) }
	}
	start := "start=" + querytest.Ago(16*time.Hour)
	requests := map[string]func(h http.Handler) *httptest.ResponseRecorder{
		"query":       get("query", "query=sum(m) + sum(count_over_time(m[1h]))", "time="+querytest.Ago(13*time.Hour)),
		"query_range": get("query_range", "query=m", start, "end="+querytest.Ago(10*time.Hour), "step=600"),
		"read":        remote(), "stream": remote(streamed),
	}
	if !late {
		requests["series"] = get("series", "match[]=m", start)
		requests["several series"] = get("series", "match[]=m", "match[]=up", start)
		requests["labels"] = get("labels", start)
		requests["label values"] = get("label/i/values", start)
	}
	return requests
}

func TestMissingBlockIsRetriedWithFreshManifest(t *testing.T) {
	for _, late := range []bool{false, true} {
		right, rightManifests, _ := newMissingBlockQuerier(t, late, false)
		rightManifests.Latest = rightManifests.Fresh
		want := right.Handler("/prometheus")
		q, manifests, store := newMissingBlockQuerier(t, late, false)
		h, old := q.Handler("/prometheus"), manifests.Latest
		for name, request := range blockRequests(t, late) {
			manifests.Latest = old
			w := request(h)
			require.Equal(t, http.StatusOK, w.Code, "%s, late %t: %s", name, late, w.Body)
			require.Equal(t, request(want).Body.Bytes(), w.Body.Bytes(), "%s, late %t", name, late)
			require.Equal(t, manifests.Fresh, manifests.Latest, "%s was served from the old manifest", name)
			for _, o := range store.Opened {
				require.Equal(t, 1, o.Closed)
			}
		}
	}
}

func TestMissingBlockInNewestManifestIsCorruption(t *testing.T) {
	for _, late := range []bool{false, true} {
		q, manifests, store := newMissingBlockQuerier(t, late, true)
		h := q.Handler("/prometheus")
		for name, request := range blockRequests(t, late) {
			store.Opened, manifests.Calls = nil, 0
			w := request(h)
			require.Equal(t, http.StatusInternalServerError, w.Code, "%s, late %t: %s", name, late, w.Body)
			require.Contains(t, w.Body.String(),
				"tenant t1: the newest manifest (block list) includes a block that is missing from the bucket: ", name)
			require.Contains(t, w.Body.String(), "block "+querytest.BlockID(1).String(), name)
			require.LessOrEqual(t, len(store.Opened), 2, "%s: no third attempt", name)
			require.Equal(t, 2, manifests.Calls, name)
			for _, o := range store.Opened {
				require.Equal(t, 1, o.Closed)
			}
		}
	}
}

func TestFederationRetriesMissingBlock(t *testing.T) {
	pts := []querytest.Point{{Series: 1, Time: now.UnixMilli() - 60_000, Value: 4}}
	left, merged := querytest.BlockOf(querytest.BlockID(1), pts), querytest.BlockOf(querytest.BlockID(2), pts)
	store := missingBlockStore{
		&querytest.Store{TB: t, Blocks: map[ulid.ULID][]querytest.Point{left.ULID: pts, merged.ULID: pts}},
		map[ulid.ULID]bool{left.ULID: true},
		false,
	}
	manifests := &querytest.Manifests{
		Latest: &manifest.Manifest{Version: 1, Blocks: []manifest.Block{left}},
		Fresh:  &manifest.Manifest{Version: 2, Blocks: []manifest.Block{merged}},
	}
	rec := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			// An ingester with a new disk.
			return &querytest.ListQuerier{}, ingesterapi.Coverage{Floor: now.UnixMilli()}, nil
		},
	}
	q := newQuerier(t, rec, store, manifests)
	// The first request makes the querier record the floor. The second request starts with the old
	// manifest.
	outdated := manifests.Latest
	require.Equal(t, http.StatusOK, getFederate(t.Context(), q.Federate(), nil, "m").Code)
	manifests.Latest = outdated
	w := getFederate(t.Context(), q.Federate(), nil, "m")
	require.Equal(t, http.StatusOK, w.Code, w.Body)
	require.Contains(t, w.Body.String(), `m{i="1",instance=""} 4`)
	require.InDelta(t, 1, q.metric(t, "missing_blocks_total"), 0)
}

// A later query of a streamed request can be planned again after frames of the first query were
// sent, because none of its own data has been read.
func TestStreamedReadReplansLaterQuery(t *testing.T) {
	old, recent := querytest.Points(defaultCut-4*hour, defaultCut-2*hour, hour/4), querytest.Points(defaultCut-2*hour,
		now.UnixMilli(), hour/4)
	b := querytest.BlockOf(querytest.BlockID(1), old)
	body := readRequest(t, []prompb.ReadRequest_ResponseType{streamed},
		readQuery(defaultCut, now.UnixMilli(), matchAll), readQuery(0, now.UnixMilli(), matchAll))
	for _, deleted := range []uint64{2, 3} { // the newest manifest version, and a version that does not exist yet
		manifests := &querytest.Manifests{
			Latest: &manifest.Manifest{Version: 1},
			Fresh:  &manifest.Manifest{Version: 2, Blocks: []manifest.Block{b}},
		}
		rec := &querytest.Recent{
			TB: t,
			Respond: func(
				ingesterapi.PinnedManifest, int64, int64,
			) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
				return &querytest.ListQuerier{Points: recent},
					ingesterapi.Coverage{Floor: defaultCut - 2*hour, DeletedVersion: deleted}, nil
			},
		}
		h := newQuerier(t, rec, &querytest.Store{TB: t, Blocks: map[ulid.ULID][]querytest.Point{b.ULID: old}},
			manifests).Handler("/prometheus")
		if deleted == 3 {
			require.PanicsWithValue(t, http.ErrAbortHandler, func() { read(t, h, body) })
			require.Len(t, rec.Opened, 1+tiered.MaxTransientFailures)
		} else {
			series, _, err := decodeFrames(t, read(t, h, body).Body)
			require.NoError(t, err)
			samples := [2]int{}
			for _, s := range series {
				samples[s.query] += len(s.samples)
			}
			require.Equal(t, [2]int{int((now.UnixMilli() - defaultCut) * 4 / hour), len(old) + len(recent)}, samples)
			require.Len(t, rec.Opened, 3)
		}
		for _, o := range rec.Opened {
			require.Equal(t, 1, o.Closed)
		}
	}
}

func TestRestrictedQueryDoesNotQuoteCorruptData(t *testing.T) {
	q := newQuerier(t, querytest.EmptyRecent{TB: t}, querytest.BrokenStore{}, &querytest.Manifests{})
	run := func(only ...*labels.Matcher) error {
		ctx := tenant.WithScope(t.Context(), tenant.Scope{Tenants: []string{tenantID}, Only: only})
		return q.NewQuery(engine.Options{}).Retry(ctx, now.UnixMilli(), nil, func() error {
			return promql.ErrStorage{Err: errkind.New(errkind.Corrupt, `series {person="secret"} is out of order`)}
		})
	}
	require.ErrorContains(t, run(), "secret")
	err := run(labels.MustNewMatcher(labels.MatchEqual, "team", "shop"))
	require.NotContains(t, err.Error(), "secret")
	require.Equal(t, errkind.Corrupt, errkind.Of(err))
}
