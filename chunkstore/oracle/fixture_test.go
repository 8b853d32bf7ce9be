package oracle

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/blockgen"
)

const tenantID = "t1"

// fixture is a set of random blocks, stored in a bucket for the store under test and on the local
// disk for the reference.
type fixture struct {
	*blockgen.Random

	bkt    *bucket.InMemory
	dir    string
	local  []*tsdb.Block
	blocks []manifest.Block
}

// newFixture generates the fixture for a seed. The caller must call close.
func newFixture(t testing.TB, seed uint64) *fixture {
	t.Helper()
	random, err := blockgen.NewRandom(rand.New(rand.NewPCG(seed, 1)))
	require.NoError(t, err, "seed %d", seed)
	w := &fixture{Random: random, bkt: bucket.NewInMemory()}
	dir, err := os.MkdirTemp(memoryDir, "") //nolint:usetesting // Many small files, so use memory if possible.
	require.NoError(t, err)
	w.dir = dir
	r := rand.New(rand.NewPCG(seed, 8))
	external := r.IntN(4) == 0
	for i, b := range random.Blocks {
		require.NoError(t, b.Put(t.Context(), w.bkt, tenantID))
		if external {
			b = w.addExternal(t, r, i)
		}
		_, err := b.WriteDir(dir)
		require.NoError(t, err)
		local, err := tsdb.OpenBlock(nopLog, filepath.Join(dir, b.Entry.ULID.String()), nil, nil)
		require.NoError(t, err, "seed %d", seed)
		w.local = append(w.local, local)
		w.blocks = append(w.blocks, random.Blocks[i].Entry)
	}
	return w
}

// addExternal gives block i random external labels. It returns an equivalent block that stores
// these labels on each series.
func (w *fixture) addExternal(t testing.TB, r *rand.Rand, i int) *blockgen.Block {
	t.Helper()
	b := w.Blocks[i]
	b.Entry.Labels = map[string]string{}
	for name, values := range map[string][]string{
		// These names sort before and after __name__, and series already have mod.
		"replica": {"a", "b"}, "Cluster": {"eu", "us"}, "mod": {"1", "x"},
	} {
		if v := r.IntN(2 * len(values)); v < len(values) {
			b.Entry.Labels[name] = values[v]
		}
	}
	series := slices.Clone(w.Series[i])
	for j := range series {
		lb := labels.NewBuilder(series[j].Labels)
		for name, value := range b.Entry.Labels {
			lb.Set(name, value)
		}
		series[j].Labels = lb.Labels()
		w.Labels = append(w.Labels, series[j].Labels)
	}
	slices.SortFunc(series, func(a, b blockgen.Series) int { return labels.Compare(a.Labels, b.Labels) })
	whole, err := blockgen.Build(blockgen.Options{
		ULID: b.Entry.ULID, MinTime: b.Entry.MinTime, MaxTime: b.Entry.MaxTime, Foreign: true,
	}, series)
	require.NoError(t, err)
	return whole
}

func (w *fixture) close(t testing.TB) {
	t.Helper()
	for _, b := range w.local {
		require.NoError(t, b.Close())
	}
	require.NoError(t, os.RemoveAll(w.dir))
}

// reference returns a querier that reads the blocks from the local disk with Prometheus' block
// reader.
func (w *fixture) reference(t testing.TB, mint, maxt int64) storage.Querier {
	t.Helper()
	var qs []storage.Querier
	for _, b := range w.local {
		if b.OverlapsClosedInterval(mint, maxt) {
			q, err := tsdb.NewBlockQuerier(b, mint, maxt)
			require.NoError(t, err)
			qs = append(qs, q)
		}
	}
	return storage.NewMergeQuerier(qs, nil, samplemerge.Series)
}

// chunkReference is like reference but returns a chunk querier.
func (w *fixture) chunkReference(t testing.TB, mint, maxt int64) storage.ChunkQuerier {
	t.Helper()
	var qs []storage.ChunkQuerier
	for _, b := range w.local {
		if b.OverlapsClosedInterval(mint, maxt) {
			q, err := tsdb.NewBlockChunkQuerier(b, mint, maxt)
			require.NoError(t, err)
			qs = append(qs, q)
		}
	}
	return storage.NewMergeChunkQuerier(qs, nil, samplemerge.ChunkSeries)
}
