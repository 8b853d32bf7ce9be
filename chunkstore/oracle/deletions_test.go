package oracle

import (
	"math"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tombstone"
)

// With deletions that apply to some of the blocks, the samples and chunks must match the result of
// making the same deletions on Prometheus blocks.
func TestDeletionsMatchPrometheus(t *testing.T) {
	eachSeed(t, 8, func(t *testing.T, seed uint64) {
		w := newFixture(t, seed)
		defer w.close(t)
		r := rand.New(rand.NewPCG(seed, 44))
		hidden := w.deleteSome(t, r)
		st, closeStore := newStore(t, w.bkt, storeOptions{small: r.IntN(4) == 0})
		defer closeStore()
		for range 3 {
			a := w.randomQuery(r)
			a.hints = &storage.SelectHints{Start: a.mint, End: a.maxt}

			w.compareVisible(t, st, hidden, a, seed)
			w.compareVisibleChunks(t, st, hidden, a, seed)
		}
	})
}

// compareVisible compares the samples that remain after deletions. It reads the reference without a
// time range, because Prometheus panics when it trims a chunk after two deletions.
func (w *fixture) compareVisible(t *testing.T, st store, hidden *tombstone.Set, a testQuery, seed uint64) {
	t.Helper()
	reference := w.reference(t, math.MinInt64, math.MaxInt64)
	defer requireClose(t, reference)
	q, err := st.Querier(tenantID, w.blocks, hidden, a.mint, a.maxt)
	require.NoError(t, err)
	defer requireClose(t, q)
	want := visible(t, a, reference.Select(t.Context(), true, nil, a.cloneMatchers()...))
	got := visible(t, a, q.Select(t.Context(), true, a.selectHints(), a.cloneMatchers()...))
	require.Equal(t, want, got, "seed %d: %s", seed, a)
}

func (w *fixture) compareVisibleChunks(t *testing.T, st store, hidden *tombstone.Set, a testQuery, seed uint64) {
	t.Helper()
	chunked := w.chunkReference(t, math.MinInt64, math.MaxInt64)
	defer requireClose(t, chunked)
	cq, err := st.ChunkQuerier(tenantID, w.blocks, hidden, a.mint, a.maxt)
	require.NoError(t, err)
	defer requireClose(t, cq)
	want := visibleChunks(t, a, chunked.Select(t.Context(), true, nil, a.cloneMatchers()...))
	got := visibleChunks(t, a, cq.Select(t.Context(), true, a.selectHints(), a.cloneMatchers()...))
	require.Equal(t, want, got, "seed %d: chunks: %s", seed, a)
}

// deleteSome creates random deletions and applies each one to the reference copies of the blocks
// that it affects.
func (w *fixture) deleteSome(t testing.TB, r *rand.Rand) *tombstone.Set {
	t.Helper()
	var ds []manifest.Deletion
	for id := range uint64(1 + r.IntN(4)) {
		d := manifest.Deletion{ID: id + 1, MinTime: w.MinTime + r.Int64N(w.MaxTime-w.MinTime)}
		d.MaxTime = d.MinTime + r.Int64N(3000)
		d.CreatedAt = 1000 + r.Int64N(1e12) // Same range as the timestamps in the block ULIDs.
		for range 1 + r.IntN(2) {
			lset := w.Labels[r.IntN(len(w.Labels))]
			matchers := []*labels.Matcher{labels.MustNewMatcher(labels.MatchEqual, "__name__", lset.Get("__name__"))}
			lset.Range(func(l labels.Label) {
				if l.Name != "__name__" && r.IntN(3) == 0 {
					typ := []labels.MatchType{labels.MatchEqual, labels.MatchNotEqual, labels.MatchRegexp}[r.IntN(3)]
					matchers = append(matchers, labels.MustNewMatcher(typ, l.Name, regexp.QuoteMeta(l.Value)))
				}
			})
			if r.IntN(4) == 0 {
				matchers[0] = labels.MustNewMatcher(labels.MatchRegexp, "__name__", ".+")
			}
			d.Selectors = append(d.Selectors, selectorOf(matchers))
		}
		ds = append(ds, d)
	}
	for i := range w.blocks {
		b := &w.blocks[i]
		b.Writer = []string{"", "", manifest.IngesterWriter + "a", manifest.CompactorWriter + "b"}[r.IntN(4)]
		b.DeletedThrough = uint64(r.IntN(2))
		for j := range ds {
			if !ds[j].Affects(b) {
				continue
			}
			selectors, err := parser.NewParser(parser.Options{}).ParseMetricSelectors(ds[j].Selectors)
			require.NoError(t, err)
			for _, matchers := range selectors {
				require.NoError(t, w.local[i].Delete(t.Context(), ds[j].MinTime, ds[j].MaxTime, matchers...))
			}
		}
	}
	hidden, err := tombstone.New(ds)
	require.NoError(t, err)
	return hidden
}

func selectorOf(matchers []*labels.Matcher) string {
	parts := make([]string, len(matchers))
	for i, m := range matchers {
		parts[i] = m.String()
	}
	return "{" + strings.Join(parts, ",") + "}"
}

// visible returns the samples in the query range for each series that has any. It ignores counter
// reset hints, because Prometheus keeps hints that refer to a deleted sample.
func visible(t testing.TB, a testQuery, set storage.SeriesSet) map[string]string {
	t.Helper()
	out := map[string]string{}
	for set.Next() {
		var b []byte
		it := set.At().Iterator(nil)
		for typ := it.Next(); typ != chunkenc.ValNone; typ = it.Next() {
			if a.mint <= it.AtT() && it.AtT() <= a.maxt {
				b = appendSample(b, it, typ, false)
			}
		}
		require.NoError(t, it.Err())
		if len(b) > 0 {
			out[set.At().Labels().String()] += string(b)
		}
	}
	require.NoError(t, set.Err())
	return out
}

// visibleChunks is like visible for a chunk series set. It also verifies the time range of each
// chunk.
func visibleChunks(t testing.TB, a testQuery, set storage.ChunkSeriesSet) map[string]string {
	t.Helper()
	out := map[string]string{}
	for set.Next() {
		var b []byte
		metas := set.At().Iterator(nil)
		for metas.Next() {
			meta := metas.At()
			it := meta.Chunk.Iterator(nil)
			for typ := it.Next(); typ != chunkenc.ValNone; typ = it.Next() {
				require.GreaterOrEqual(t, it.AtT(), meta.MinTime)
				require.LessOrEqual(t, it.AtT(), meta.MaxTime)
				if a.mint <= it.AtT() && it.AtT() <= a.maxt {
					b = appendSample(b, it, typ, false)
				}
			}
			require.NoError(t, it.Err())
		}
		require.NoError(t, metas.Err())
		if len(b) > 0 {
			out[set.At().Labels().String()] += string(b)
		}
	}
	require.NoError(t, set.Err())
	return out
}
