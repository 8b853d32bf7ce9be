package merge

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/testseed"
)

// TestRandomBlocks merges random blocks and compares every sample with the result of an in-memory
// merge.
func TestRandomBlocks(t *testing.T) {
	var sum Result
	for seed := range testseed.Each(t, 40) {
		r := rand.New(rand.NewPCG(seed, 6))
		result := checkMerge(t, randomFixture(t, r), seed)
		sum.Deleted += result.Deleted
		sum.Conflicts += result.Conflicts
		sum.Duplicates += result.Duplicates
		sum.ChunksCopied += result.ChunksCopied
		sum.ChunksEncoded += result.ChunksEncoded
		sum.ChunksDropped += result.ChunksDropped
	}
	if testseed.Rounds(40) >= 100 {
		for name, n := range map[string]uint64{
			"deleted":    sum.Deleted,
			"conflicts":  sum.Conflicts,
			"duplicates": sum.Duplicates,
			"copied":     sum.ChunksCopied,
			"encoded":    sum.ChunksEncoded,
			"dropped":    sum.ChunksDropped,
		} {
			require.NotZero(t, n, name)
		}
	}
}

// randomFixture returns random blocks from blockgen. Some blocks have unsorted, overlapping chunks
// that no correct writer produces. Half of the fixtures have deletions.
func randomFixture(t testing.TB, r *rand.Rand) *fixture {
	t.Helper()
	g, err := blockgen.NewRandom(r)
	require.NoError(t, err)
	w := &fixture{blocks: g.Blocks, series: g.Series}
	if r.IntN(3) == 0 {
		w.addOverlappingChunks(t, r, r.IntN(len(w.blocks)))
	}
	if r.IntN(2) == 0 {
		for id := range 1 + r.Uint64N(3) {
			w.deletions = append(w.deletions, randomDeletion(r, g, id+1))
		}
		for _, b := range w.blocks {
			b.Entry.DeletedThrough = r.Uint64N(uint64(len(w.deletions)))
		}
	}
	return w
}

func randomDeletion(r *rand.Rand, g *blockgen.Random, id uint64) manifest.Deletion {
	d := manifest.Deletion{ID: id, MinTime: math.MinInt64, MaxTime: math.MaxInt64, CreatedAt: math.MaxInt64}
	length := g.MaxTime - g.MinTime
	if r.IntN(4) > 0 {
		d.MinTime = g.MinTime + r.Int64N(length)
		d.MaxTime = d.MinTime + r.Int64N(length)
	}
	for range 1 + r.IntN(2) {
		selector := fmt.Sprintf(`i=~".*[%d-%d]"`, r.IntN(5), 5+r.IntN(5))
		if r.IntN(2) == 0 {
			selector += `,__name__` + []string{`!="m0"`, `="m0"`, `=~"m0|m1"`, `=~"m.*"`}[r.IntN(4)]
		}
		d.Selectors = append(d.Selectors, "{"+selector+"}")
	}
	return d
}

// addOverlappingChunks rebuilds block n with extra, overlapping chunks in some series.
func (w *fixture) addOverlappingChunks(t testing.TB, r *rand.Rand, n int) {
	t.Helper()
	e := w.blocks[n].Entry
	var series []blockgen.Series
	for _, s := range w.series[n] {
		if len(s.Chunks) > 0 && r.IntN(2) == 0 {
			s.Chunks = append(slices.Clone(s.Chunks), randomChunk(t, r, e.MinTime, e.MaxTime))
			if r.IntN(2) == 0 {
				s.Chunks = append(s.Chunks, s.Chunks[r.IntN(len(s.Chunks))]) // an exact duplicate
			}
			r.Shuffle(len(s.Chunks), func(i, j int) { s.Chunks[i], s.Chunks[j] = s.Chunks[j], s.Chunks[i] })
		}
		series = append(series, s)
	}
	w.series[n] = series
	o := blockgen.Options{ULID: e.ULID, MinTime: e.MinTime, MaxTime: e.MaxTime, Level: e.Level, Unordered: true}
	if r.IntN(2) == 0 {
		o.Scatter = r.Uint64()
	}
	var err error
	w.blocks[n], err = blockgen.Build(o, series)
	require.NoError(t, err)
}

// randomChunk returns a float chunk with random timestamps in [mint, maxt).
func randomChunk(t testing.TB, r *rand.Rand, mint, maxt int64) blockgen.Chunk {
	t.Helper()
	times := map[int64]bool{}
	for range 1 + r.IntN(5) {
		times[mint+r.Int64N(maxt-mint)] = true
	}
	c := chunkenc.NewXORChunk()
	app, err := c.Appender()
	require.NoError(t, err)
	sorted := slices.Sorted(maps.Keys(times))
	for _, ts := range sorted {
		app.Append(0, ts, float64(r.IntN(3)))
	}
	return blockgen.Chunk{
		MinTime:  sorted[0],
		MaxTime:  sorted[len(sorted)-1],
		Encoding: chunkenc.EncXOR,
		Data:     c.Bytes(),
		Samples:  len(sorted),
	}
}
