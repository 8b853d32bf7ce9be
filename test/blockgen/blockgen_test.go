package blockgen

import (
	"bytes"
	"encoding/binary"
	"log/slog"
	"math/rand/v2"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	tsdbindex "github.com/prometheus/prometheus/tsdb/index"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/seriesindex"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var nopLog = slog.New(slog.DiscardHandler)

const start = 1_700_006_400_000 // 2023-11-15

func openBlock(t testing.TB, dir string) *tsdb.Block {
	t.Helper()
	b, err := tsdb.OpenBlock(nopLog, dir, nil, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, b.Close()) })
	return b
}

// checkBlock verifies every byte of a block in bkt with package blockcheck, which the operator
// tools also use.
func checkBlock(t testing.TB, bkt bucket.Bucket, b *Block) {
	t.Helper()
	sum, err := blockcheck.Check(t.Context(), blockcheck.InBucket(bkt, "t", b.Entry.ULID), b.Entry.ULID,
		blockcheck.Options{}, func(f blockcheck.Fault) { t.Errorf("block %s: %+v", b.Entry.ULID, f) })
	require.NoError(t, err)
	require.Equal(t, b.Entry.Series, sum.Series)
	require.Equal(t, b.Entry.Chunks, sum.Chunks)
	require.Equal(t, b.Entry.Samples, sum.Samples())
}

// TestGridMatchesFormula opens the blocks with the Prometheus block reader and compares every
// sample with Grid.Time and Grid.Value.
func TestGridMatchesFormula(t *testing.T) {
	g := Grid{Seed: 7, Metrics: 4, Series: 6, Interval: 600_000, Start: start, SamplesPerChunk: 50, SegmentBytes: 4000}
	dir := t.TempDir()
	blocks, err := g.Write(dir, 3)
	require.NoError(t, err)
	require.Len(t, blocks, 3)
	for day, b := range blocks {
		require.Equal(t, uint64(g.Samples()), b.Entry.Samples)
		tb := openBlock(t, dir+"/"+b.Entry.ULID.String())
		mint, maxt := g.Range(day)
		require.Equal(t, mint, tb.MinTime())
		require.Equal(t, maxt, tb.MaxTime())
		q, err := tsdb.NewBlockQuerier(tb, mint, maxt)
		require.NoError(t, err)
		for metric := range g.Metrics {
			for series := range g.Series {
				var ms []*labels.Matcher
				g.Labels(metric, series).Range(func(l labels.Label) {
					ms = append(ms, labels.MustNewMatcher(labels.MatchEqual, l.Name, l.Value))
				})
				set := q.Select(t.Context(), false, nil, ms...)
				require.True(t, set.Next())
				it := set.At().Iterator(nil)
				for k := range g.PerDay() {
					require.Equal(t, chunkenc.ValFloat, it.Next())
					ts, v := it.At()
					require.Equal(t, g.Time(metric, series, day, k), ts)
					require.Equal(t, g.Value(metric, series, k), v)
				}
				require.Equal(t, chunkenc.ValNone, it.Next())
				require.False(t, set.Next())
				require.NoError(t, set.Err())
			}
		}
		require.NoError(t, q.Close())
	}
}

func TestGridPassesBlockCheck(t *testing.T) {
	g := Grid{Seed: 7, Metrics: 3, Series: 20, Interval: 600_000, Start: start, SegmentBytes: 9000}
	bkt := bucket.NewInMemory()
	chunks := int64(0)
	for metric := range g.Metrics {
		n, err := g.ChunkBytes(metric, -1)
		require.NoError(t, err)
		chunks += n
	}
	require.NoError(t, g.Days(2, func(_ int, b *Block) error {
		size := int64(0)
		for _, f := range b.Files {
			if _, ok := block.ParseSegmentName(f.Name); ok {
				size += int64(len(f.Data)) - 8
			}
		}
		require.Equal(t, chunks, size)
		require.NoError(t, b.Put(t.Context(), bkt, "t"))
		require.NoError(t, block.Verify(t.Context(), bkt, "t", b.Entry.ULID))
		checkBlock(t, bkt, b)
		return nil
	}))
}

func TestGridRejectsUnalignedIntervalOrStart(t *testing.T) {
	for _, g := range []Grid{
		{Metrics: 1, Series: 1, Interval: 7_000, Start: start},
		{Metrics: 1, Series: 1, Interval: 60_000, Start: start + 1},
		{Metrics: 1, Series: 1, Start: start},
	} {
		require.Error(t, g.Days(1, func(int, *Block) error { return nil }), "%+v", g)
	}
}

// TestRandomBlocks checks that Prometheus can open each random block and that blockcheck finds no
// fault in it. It also checks that the series index matches the TSDB index, and that equal seeds
// produce equal bytes.
func TestRandomBlocks(t *testing.T) {
	kinds := map[chunkenc.Encoding]int{}
	for seed := range uint64(25) {
		s, err := NewRandom(rand.New(rand.NewPCG(seed, 1)))
		require.NoError(t, err)
		again, err := NewRandom(rand.New(rand.NewPCG(seed, 1)))
		require.NoError(t, err)
		require.Equal(t, s, again)
		bkt, dir := bucket.NewInMemory(), t.TempDir()
		for _, b := range s.Blocks {
			require.NoError(t, b.Put(t.Context(), bkt, "t"))
			checkBlock(t, bkt, b)
			_, err := b.WriteDir(dir)
			require.NoError(t, err)
			tb := openBlock(t, dir+"/"+b.Entry.ULID.String())
			require.Equal(t, b.Entry.Series, tb.Meta().Stats.NumSeries)
			requireSeriesIndex(t, b, kinds)
		}
	}
	require.Len(t, kinds, 6, "want floats, integer histograms and float histograms, with and without start timestamps")
}

// requireSeriesIndex checks that the block's series index equals a series index built from the
// block's TSDB index. It also counts the encoding of the first chunk of each segment file in kinds.
func requireSeriesIndex(t *testing.T, b *Block, kinds map[chunkenc.Encoding]int) {
	t.Helper()
	files := map[string][]byte{}
	var segments []int64
	for _, f := range b.Files {
		files[f.Name] = f.Data
		if _, ok := block.ParseSegmentName(f.Name); ok {
			segments = append(segments, int64(len(f.Data)))
		}
	}
	ix, err := tsdbindex.NewReader(byteSlice(files[block.IndexName]), tsdbindex.DecodePostingsRaw)
	require.NoError(t, err)
	var built bytes.Buffer
	size, directory, err := seriesindex.Build(t.Context(), &built, ix, b.Entry.MinTime, b.Entry.MaxTime, segments, nil)
	require.NoError(t, err)
	require.True(t, bytes.Equal(files[seriesIndexName], built.Bytes()))
	require.Equal(t, b.Entry.SeriesIndexBytes, size)
	require.Equal(t, b.Entry.DirectoryBytes, directory)
	for name, data := range files {
		if _, ok := block.ParseSegmentName(name); ok {
			_, n := binary.Uvarint(data[8:])
			kinds[chunkenc.Encoding(data[8+n])]++
		}
	}
}

// byteSlice implements the ByteSlice interface of the Prometheus index reader.
type byteSlice []byte

func (b byteSlice) Len() int                    { return len(b) }
func (b byteSlice) Range(start, end int) []byte { return b[start:end] }

func TestBuildRejectsInvalidSeries(t *testing.T) {
	a, z := labels.FromStrings("a", "1"), labels.FromStrings("z", "1")
	for name, series := range map[string][]Series{
		"order": {{Labels: z}, {Labels: a}},
		"twice": {{Labels: a}, {Labels: a}},
		"overlaps": {
			{Labels: a, Chunks: []Chunk{{MinTime: 1, MaxTime: 5, Encoding: 1}, {MinTime: 5, MaxTime: 6, Encoding: 1}}},
		},
	} {
		_, err := Build(Options{ULID: ULID(1, 1), MaxTime: 10}, series)
		require.Error(t, err, name)
	}
}

func TestForeignBlockHasNoDuramenMetadata(t *testing.T) {
	b, err := Build(Options{ULID: ULID(1, 1), MaxTime: 10, Foreign: true}, nil)
	require.NoError(t, err)
	require.NotContains(t, string(b.Files[len(b.Files)-1].Data), "duramen")
	require.Empty(t, b.Entry.Writer)
}

func BenchmarkGrid(b *testing.B) {
	g := Grid{Seed: 1, Metrics: 21, Series: 100, Interval: 60_000, Start: start}
	for b.Loop() {
		require.NoError(b, g.Days(10, func(int, *Block) error { return nil }))
	}
	b.ReportMetric(float64(10*g.Samples()*b.N)/b.Elapsed().Seconds(), "samples/s")
}

func BenchmarkRandom(b *testing.B) {
	seed := uint64(0)
	for b.Loop() {
		_, err := NewRandom(rand.New(rand.NewPCG(seed, 1)))
		require.NoError(b, err)
		seed++
	}
}
