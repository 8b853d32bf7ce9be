package oracle

import (
	"bytes"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"
)

// TestResultsMatchPrometheus runs several queries per fixture against one store, so that some data
// comes from the caches.
func TestResultsMatchPrometheus(t *testing.T) {
	eachSeed(t, 40, func(t *testing.T, seed uint64) {
		w := newFixture(t, seed)
		defer w.close(t)
		r := rand.New(rand.NewPCG(seed, 4))
		st, closeStore := newStore(t, w.bkt, storeOptions{noMemory: r.IntN(4) == 0, small: r.IntN(4) == 0})
		defer closeStore()
		for i := range 6 {
			a := w.randomQuery(r)
			switch i % 3 {
			case 0, 1:
				w.compareSamples(t, st, a, seed)
			default:
				w.compareChunks(t, st, a, seed)
			}
			if i == 0 {
				w.compareLabels(t, st, a, r, seed)
			}
		}
	})
}

// requireClose closes c and asserts that this succeeds. Tests defer it so that it also runs after a
// failure, because closing a block waits for its readers.
func requireClose(t testing.TB, c io.Closer) {
	t.Helper()
	require.NoError(t, c.Close())
}

func (w *fixture) compareSamples(t *testing.T, st store, a testQuery, seed uint64) {
	t.Helper()
	reference := w.reference(t, a.mint, a.maxt)
	defer requireClose(t, reference)
	q, err := st.Querier(tenantID, w.blocks, nil, a.mint, a.maxt)
	require.NoError(t, err)
	defer requireClose(t, q)
	want, err := a.read(reference.Select(t.Context(), a.sorted, a.selectHints(), a.cloneMatchers()...))
	require.NoError(t, err, "seed %d: %s: reference", seed, a)
	got, err := a.read(q.Select(t.Context(), a.sorted, a.selectHints(), a.cloneMatchers()...))
	require.NoError(t, err, "seed %d: %s", seed, a)
	if !a.sorted {
		slices.SortFunc(want, bytes.Compare)
		slices.SortFunc(got, bytes.Compare)
	}
	requireEqual(t, want, got, "seed %d: %s", seed, a)
	if a.sorted && a.hints != nil && a.hints.Func == "" && len(want) > 0 {
		w.compareLimit(t, q, a, want, seed)
	}
}

// compareLimit verifies that a query with a limit returns a prefix of the full result that is at
// least as long as the limit.
func (w *fixture) compareLimit(t *testing.T, q storage.Querier, a testQuery, all [][]byte, seed uint64) {
	t.Helper()
	a.readMode = streaming
	h := a.selectHints()
	h.Limit = 1 + int(a.seed%uint64(len(all)))
	got, err := a.read(q.Select(t.Context(), true, h, a.cloneMatchers()...))
	require.NoError(t, err, "seed %d: %s", seed, a)
	require.GreaterOrEqual(t, len(got), h.Limit, "seed %d: %s", seed, a)
	for i, part := range got {
		line, _, _ := bytes.Cut(all[i], []byte("\n"))
		require.True(t, bytes.HasPrefix(part, line), "seed %d: %s: series %d with limit %d", seed, a, i, h.Limit)
	}
}

func (w *fixture) compareChunks(t *testing.T, st store, a testQuery, seed uint64) {
	t.Helper()
	if a.hints == nil {
		a.hints = &storage.SelectHints{Start: a.mint, End: a.maxt}
	}
	a.hints.Func, a.hints.DisableTrimming = "", true
	reference := w.chunkReference(t, a.mint, a.maxt)
	defer requireClose(t, reference)
	q, err := st.ChunkQuerier(tenantID, w.blocks, nil, a.mint, a.maxt)
	require.NoError(t, err)
	defer requireClose(t, q)
	exact := len(w.blocks) == 1
	want, err := a.readChunks(reference.Select(t.Context(), true, a.selectHints(), a.cloneMatchers()...), exact)
	require.NoError(t, err, "seed %d: %s: reference", seed, a)
	got, err := a.readChunks(q.Select(t.Context(), true, a.selectHints(), a.cloneMatchers()...), exact)
	require.NoError(t, err, "seed %d: %s", seed, a)
	requireEqual(t, want, got, "seed %d: chunks, exact %t: %s", seed, exact, a)
}

func (w *fixture) compareLabels(t *testing.T, st store, a testQuery, r *rand.Rand, seed uint64) {
	t.Helper()
	reference := w.reference(t, a.mint, a.maxt)
	defer requireClose(t, reference)
	q, err := st.Querier(tenantID, w.blocks, nil, a.mint, a.maxt)
	require.NoError(t, err)
	defer requireClose(t, q)
	for _, with := range []bool{false, true} {
		labelQuery := a
		if !with {
			labelQuery.matchers = nil
		}
		limit := &storage.LabelHints{Limit: 1 + r.IntN(4)}
		check := func(desc string, get func(storage.Querier, *storage.LabelHints) ([]string, error)) {
			want, err := get(reference, nil)
			require.NoError(t, err)
			got, err := get(q, nil)
			require.NoError(t, err, "seed %d: %s: %s", seed, desc, labelQuery)
			slices.Sort(want)
			require.Equal(t, append([]string{}, want...), append([]string{}, got...), "seed %d: %s: %s",
				seed, desc, labelQuery)
			limited, err := get(q, limit)
			require.NoError(t, err)
			require.Len(t, limited, min(limit.Limit, len(want)), "seed %d: %s, limit %d: %s",
				seed, desc, limit.Limit, labelQuery)
			require.Subset(t, want, limited)
		}
		for _, name := range []string{"__name__", "i", "mod", "pod", "rare0", "Zone", "absent", "replica"} {
			check("values of "+name, func(q storage.Querier, h *storage.LabelHints) ([]string, error) {
				values, _, err := q.LabelValues(t.Context(), name, h, labelQuery.cloneMatchers()...)
				return values, err
			})
		}
		check("names", func(q storage.Querier, h *storage.LabelHints) ([]string, error) {
			names, _, err := q.LabelNames(t.Context(), h, labelQuery.cloneMatchers()...)
			return names, err
		})
	}
}
