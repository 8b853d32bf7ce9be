package merge

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/timelist"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/testseed"
)

// convert rewrites a block in the given format.
func convert(t testing.TB, cfg Config, bkt bucket.Bucket, b manifest.Block, format manifest.Format) manifest.Block {
	t.Helper()
	id := b.ULID
	id[0]++
	r, err := Run(t.Context(), cfg, bkt, tenantID, Job{
		ULID: id, Writer: "compactor/x", Inputs: []manifest.Block{b}, Shard: b.Shard, Format: format,
	}, nil)
	require.NoError(t, err)
	require.Equal(t, b.Samples, r.Block.Samples)
	return r.Block
}

// dumpUnpacked unpacks blocks, and reads them with Prometheus.
func dumpUnpacked(t testing.TB, cfg Config, bkt bucket.Bucket, blocks ...manifest.Block) map[string][]comparableSample {
	t.Helper()
	all := map[string][]comparableSample{}
	for _, b := range blocks {
		require.True(t, b.Packed)
		plain := convert(t, cfg, bkt, b, manifest.FormatPlain)
		require.False(t, plain.Packed)
		maps.Copy(all, dump(t, bkt, Job{ULID: plain.ULID}, &Result{Block: plain, OutputSamples: b.Samples}))
	}
	return all
}

// TestPackedMergesKeepEverySample packs some inputs of a random merge, and merges or splits them with deletions.
func TestPackedMergesKeepEverySample(t *testing.T) {
	for seed := range testseed.Each(t, 24) {
		r := rand.New(rand.NewPCG(seed, 9))
		w := randomFixture(t, r)
		bkt, cfg := w.put(t), Config{Scratch: t.TempDir(), SegmentBytes: []int64{0, 500, 5000}[seed%3]}
		j := w.job(seed)
		j.Format, j.SplitInto = manifest.FormatPacked, int(seed%2*2)
		for i, b := range j.Inputs {
			if r.IntN(2) == 0 || b.Samples == 0 {
				continue
			}
			packed, err := Run(t.Context(), cfg, bkt, tenantID, Job{
				ULID: blockgen.ULID(5, uint64(i)), Inputs: j.Inputs[i : i+1], DeletedThrough: b.DeletedThrough,
				Format: manifest.FormatPacked,
			}, nil)
			require.NoError(t, err)
			j.Inputs[i], j.Format = packed.Block, "" // A packed input makes the output packed.
		}

		result, err := Run(t.Context(), cfg, bkt, tenantID, j, nil)
		require.NoError(t, err)
		want, _ := w.naive(t)
		require.Equal(t, want, dumpUnpacked(t, cfg, bkt, result.Blocks()...), "seed %d", seed)
	}
}

// scraped returns a block with the given number of samples in each series. The series of a target have equal
// timestamps.
func scraped(t testing.TB, targets, metrics, samples int) *fixture {
	t.Helper()
	var series []blockgen.Series
	for metric := range metrics {
		for target := range targets {
			s := blockgen.Series{
				Labels: labels.FromStrings("__name__", fmt.Sprintf("m%02d", metric), "i", fmt.Sprintf("%03d", target)),
			}
			jitter := rand.New(rand.NewPCG(uint64(target), 0))
			for from := 0; from < samples; from += 120 {
				var times []int64
				var values []float64
				for i := from; i < min(from+120, samples); i++ {
					times = append(times, int64(i)*15_000+jitter.Int64N(100))
					values = append(values, float64(i*metric/50))
				}
				s.Chunks = append(s.Chunks, floats(t, times, values))
			}
			series = append(series, s)
		}
	}
	b, err := blockgen.Build(blockgen.Options{ULID: blockgen.ULID(1, 1), MaxTime: int64(samples) * 15_000}, series)
	require.NoError(t, err)
	return &fixture{blocks: []*blockgen.Block{b}, series: [][]blockgen.Series{series}}
}

func readObject(t testing.TB, bkt bucket.Bucket, key string) []byte {
	t.Helper()
	body, err := bkt.Get(t.Context(), key)
	require.NoError(t, err)
	data, err := io.ReadAll(body)
	require.NoError(t, err)
	require.NoError(t, body.Close())
	return data
}

func TestPackingSharesTimestampsAndEstimatesTheUnpackedSize(t *testing.T) {
	w, cfg := scraped(t, 2, 30, 2*5760), Config{Scratch: t.TempDir()}
	bkt, plain := w.put(t), w.blocks[0].Entry
	packed := convert(t, cfg, bkt, plain, manifest.FormatPacked)
	require.EqualValues(t, 2*30*12, packed.Chunks, "chunks of 4 hours")
	require.Less(t, packed.SizeBytes, plain.SizeBytes/8)

	// Without room for the lists, each chunk keeps its timestamps.
	cfg.SegmentBytes = 400
	unshared := convert(t, cfg, bkt, packed, "")
	require.Greater(t, unshared.SizeBytes, 4*packed.SizeBytes)
	for _, b := range []manifest.Block{packed, unshared} {
		require.InEpsilon(t, plain.SizeBytes, b.UnpackedBytes, 0.05)
	}
	want, _ := w.naive(t)
	require.Equal(t, want, dumpUnpacked(t, cfg, bkt, unshared))
}

func TestPackedOutputLeavesMemoryForItsLists(t *testing.T) {
	w, cfg := scraped(t, 20, 30, 1000), Config{Scratch: t.TempDir(), SegmentBytes: 8 << 10}
	bkt := w.put(t)
	packed := convert(t, cfg, bkt, w.blocks[0].Entry, manifest.FormatPacked)
	segment := readObject(t, bkt, block.Key(tenantID, packed.ULID, block.SegmentName(timelist.Files+1)))
	require.LessOrEqual(t, int64(len(segment)), cfg.SegmentBytes/2)
}

func TestListsOfPackedInputsCountAsMemory(t *testing.T) {
	w, cfg := scraped(t, 2, 90, 100), Config{Scratch: t.TempDir()}
	bkt := w.put(t)
	packed := convert(t, cfg, bkt, w.blocks[0].Entry, manifest.FormatPacked)
	lists := int64(len(readObject(t, bkt, block.Key(tenantID, packed.ULID, block.SegmentName(1)))))
	exceed := func(limit int64) (large *TooLarge) {
		cfg.MaxSymbolBytes = limit
		job := Job{ULID: blockgen.ULID(3, 3), Inputs: []manifest.Block{packed}}
		_, err := Run(t.Context(), cfg, bkt, tenantID, job, nil)
		require.ErrorAs(t, err, &large)
		return large
	}

	large := exceed(2*lists - 2)
	require.Contains(t, large.Subject, "shared timestamps")
	require.Equal(t, lists, large.Bytes)

	large = exceed(3 * lists)
	require.Contains(t, large.Subject, "label names and values")
	require.Equal(t, 2*lists, large.Max)
}

func TestDeletionDropsUnusedTimestamps(t *testing.T) {
	w, cfg := scraped(t, 1, 3, 100), Config{Scratch: t.TempDir()}
	w.series[0] = append(w.series[0], blockgen.Series{
		Labels: labels.FromStrings("__name__", "other"), Chunks: []blockgen.Chunk{floats(t, []int64{1}, []float64{1})},
	})
	var err error
	w.blocks[0], err = blockgen.Build(blockgen.Options{ULID: blockgen.ULID(1, 1), MaxTime: 1 << 30}, w.series[0])
	require.NoError(t, err)
	bkt := w.put(t)
	packed := convert(t, cfg, bkt, w.blocks[0].Entry, manifest.FormatPacked)
	lists := func(b manifest.Block) string {
		return string(readObject(t, bkt, block.Key(tenantID, b.ULID, block.SegmentName(1))))
	}
	require.NotEqual(t, timelist.Header, lists(packed))

	r, err := Run(t.Context(), cfg, bkt, tenantID, Job{
		ULID: blockgen.ULID(3, 3), Inputs: []manifest.Block{packed},
		Deletions: []manifest.Deletion{{ID: 1, MaxTime: 1 << 30, CreatedAt: 1 << 60, Selectors: []string{`{i="000"}`}}},
	}, nil)
	require.NoError(t, err)
	require.Equal(t, timelist.Header, lists(r.Block))
}

func TestStartTimestampsAreNotPacked(t *testing.T) {
	var series []blockgen.Series
	for start := range int64(2) {
		c := chunkenc.NewXOR2Chunk()
		app, err := c.Appender()
		require.NoError(t, err)
		app.Append(start, 10, 1)
		series = append(series, blockgen.Series{
			Labels: labels.FromStrings("start", fmt.Sprint(start)),
			Chunks: []blockgen.Chunk{{MinTime: 10, MaxTime: 10, Encoding: c.Encoding(), Data: c.Bytes(), Samples: 1}},
		})
	}
	b, err := blockgen.Build(blockgen.Options{ULID: blockgen.ULID(1, 1), MaxTime: 20}, series)
	require.NoError(t, err)
	w, cfg := &fixture{blocks: []*blockgen.Block{b}, series: [][]blockgen.Series{series}}, Config{Scratch: t.TempDir()}
	bkt, j := w.put(t), w.job(1)
	j.Format = manifest.FormatPacked
	r, err := Run(t.Context(), cfg, bkt, tenantID, j, nil)
	require.NoError(t, err)
	require.Equal(t, []uint64{1, 1}, []uint64{r.ChunksEncoded, r.ChunksCopied})
	want, _ := w.naive(t)
	require.Equal(t, want, dumpUnpacked(t, cfg, bkt, r.Block))
}

// The change keeps the counts and the chunk checksums consistent, so only the sum of the samples reveals it.
func TestChangedValueFailsThePackingJob(t *testing.T) {
	w := scraped(t, 1, 1, 2000)
	j := w.job(1)
	j.Format = manifest.FormatPacked
	_, err := attempt(t.Context(), Config{Scratch: t.TempDir()}, w.put(t), j, func(m *merger) {
		m.out = &faultySink{sink: m.out, onChunk: func(_ int, r blockreader.Record, mint, maxt int64, next sink) error {
			m.points[len(m.points)-1].F++ // This sample belongs to a later chunk.
			return next.chunk(r, mint, maxt)
		}}
	})
	var mismatch *OutputMismatch
	require.ErrorAs(t, err, &mismatch)
}

// TestEveryCorruptByteOfAPackedBlockIsDetected also requires that a merge never returns a wrong sample, and
// that it survives any damage to one list file.
func TestEveryCorruptByteOfAPackedBlockIsDetected(t *testing.T) {
	w, cfg := scraped(t, 2, 3, 12), Config{Scratch: t.TempDir()}
	bkt := w.put(t)
	packed := convert(t, cfg, bkt, w.blocks[0].Entry, manifest.FormatPacked)
	check := func() *blockcheck.Summary {
		sum, err := blockcheck.Check(t.Context(), blockcheck.InBucket(bkt, tenantID, packed.ULID), packed.ULID,
			blockcheck.Options{}, func(blockcheck.Fault) {})
		require.NoError(t, err)
		return sum
	}
	require.Zero(t, check().Faults)
	want, _ := w.naive(t)

	for segment := 1; segment <= timelist.Files+1; segment++ {
		key := block.Key(tenantID, packed.ULID, block.SegmentName(segment))
		data := readObject(t, bkt, key)
		put := func() { require.NoError(t, bkt.Put(t.Context(), key, bytes.NewReader(data), int64(len(data)))) }
		for at := range data {
			data[at] ^= 1 << (at % 8)
			put()
			require.Positive(t, check().Faults, "%s at byte %d", key, at)
			if at%7 == 0 {
				j := Job{
					ULID: blockgen.ULID(7, uint64(segment<<16|at)), Inputs: []manifest.Block{packed},
					Format: manifest.FormatPlain,
				}
				r, err := Run(t.Context(), cfg, bkt, tenantID, j, nil)
				if corrupt := (*CorruptInput)(nil); err == nil {
					require.Equal(t, want, dump(t, bkt, j, r))
				} else {
					require.ErrorAs(t, err, &corrupt)
					require.Greater(t, segment, timelist.Files)
				}
			}
			data[at] ^= 1 << (at % 8)
		}
		put()
	}
}

func TestPackedChunkNeedsTheMarkInMetaJSON(t *testing.T) {
	data, err := new(packchunk.Encoder).Append(nil, []promql.FPoint{{T: 1, F: 2}})
	require.NoError(t, err)
	b, err := blockgen.Build(blockgen.Options{ULID: blockgen.ULID(1, 1), MaxTime: 20}, []blockgen.Series{{
		Labels: labels.FromStrings("a", "b"),
		Chunks: []blockgen.Chunk{{MinTime: 1, MaxTime: 1, Encoding: packchunk.Encoding, Data: data, Samples: 1}},
	}})
	require.NoError(t, err)
	w := &fixture{blocks: []*blockgen.Block{b}}
	bkt, id := w.put(t), b.Entry.ULID
	faults, _, err := blockcheck.CollectFaults(t.Context(), blockcheck.InBucket(bkt, tenantID, id), id, 1)
	require.NoError(t, err)
	require.Contains(t, fmt.Sprint(faults), "not marked as packed")

	// A block without the mark never gets packed chunks.
	j := w.job(1)
	r, err := Run(t.Context(), Config{Scratch: t.TempDir()}, bkt, tenantID, j, nil)
	require.NoError(t, err)
	require.Len(t, dump(t, bkt, j, r), 1)
}
