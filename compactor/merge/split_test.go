package merge

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"runtime/metrics"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/cputime"
	"github.com/duramendb/duramen/test/testseed"
)

// requireOnlyOwnData checks that a block has only series of its shard, and only their symbols.
func requireOnlyOwnData(t *testing.T, bkt bucket.Bucket, b manifest.Block) {
	t.Helper()
	shard, used := b.QueryShard(), map[string]bool{}
	require.NoError(t, Scan(t.Context(), Config{}, bkt, tenantID, b, nil, func(lset labels.Labels, _ int64) bool {
		require.EqualValues(t, shard.Index, labels.StableHash(lset)%uint64(shard.Count))
		lset.Range(func(l labels.Label) { used[l.Name], used[l.Value] = true, true })
		return true
	}))

	opened := openBlock(t, bkt, Job{ULID: b.ULID})
	index, err := opened.Index()
	require.NoError(t, err)
	var symbols []string
	for it := index.Symbols(); it.Next(); {
		symbols = append(symbols, it.At())
	}
	require.Equal(t, slices.Sorted(maps.Keys(used)), symbols)
	require.NoError(t, index.Close())
	require.NoError(t, opened.Close())
}

// TestSplitWritesEverySampleOnce splits random blocks in two, and splits the second half again.
func TestSplitWritesEverySampleOnce(t *testing.T) {
	for seed := range testseed.Each(t, 8) {
		w := randomFixture(t, rand.New(rand.NewPCG(seed, 7)))
		bkt, cfg := w.put(t), Config{Scratch: t.TempDir(), SegmentBytes: []int64{0, 500}[seed%2]}
		j := w.job(seed)
		j.SplitInto = 2
		halves, err := Run(t.Context(), cfg, bkt, tenantID, j, nil)
		require.NoError(t, err)
		j = Job{ULID: blockgen.ULID(1, seed), Inputs: halves.Split[1:], Shard: "hash_2_of_2", SplitInto: 8}
		eighths, err := Run(t.Context(), cfg, bkt, tenantID, j, nil)
		require.NoError(t, err)
		requireNoScratch(t, cfg)

		got := map[string][]comparableSample{}
		var shards []string
		for _, b := range append(eighths.Blocks(), halves.Split[0]) {
			shards = append(shards, b.Shard)
			require.Len(t, b.Sources, len(w.blocks))
			requireOnlyOwnData(t, bkt, b)
			maps.Copy(got, dump(t, bkt, Job{ULID: b.ULID}, &Result{Block: b, OutputSamples: b.Samples}))
		}
		require.Equal(t, []string{"hash_2_of_8", "hash_4_of_8", "hash_6_of_8", "hash_8_of_8", "hash_1_of_2"}, shards)
		want, _ := w.naive(t)
		require.Equal(t, want, got)
	}
}

func TestEmptyShardStaysABlock(t *testing.T) {
	w := replicas(t) // 6 series
	bkt, cfg, j := w.put(t), Config{Scratch: t.TempDir()}, w.job(1)
	j.SplitInto = 8
	r, err := Run(t.Context(), cfg, bkt, tenantID, j, nil)
	require.NoError(t, err)
	require.Len(t, r.Blocks(), 8)

	empty := r.Split[slices.IndexFunc(r.Split, func(b manifest.Block) bool { return b.Series == 0 })]
	j = Job{ULID: blockgen.ULID(1, 2), Inputs: []manifest.Block{empty}, Shard: empty.Shard}
	r, err = Run(t.Context(), cfg, bkt, tenantID, j, nil)
	require.NoError(t, err)
	require.Len(t, r.Blocks(), 1)
	require.Empty(t, dump(t, bkt, j, r))
}

func TestSplitFailures(t *testing.T) {
	w, cfg := replicas(t), Config{Scratch: t.TempDir()}
	try := func(shard string, count int, sabotage func(*merger)) error {
		j := w.job(1)
		j.Shard, j.SplitInto = shard, count
		_, err := attempt(t.Context(), cfg, w.put(t), j, sabotage)
		requireNoScratch(t, cfg)
		return err
	}
	for shard, count := range map[string]int{"": 3, "1_of_2": 4, "hash_1_of_2": 2, "hash_1_of_4": 1 << 20} {
		require.Equal(t, errkind.Invalid, errkind.Of(try(shard, count, nil)), shard)
	}
	require.ErrorContains(t, try("hash_1_of_8", 16, nil), "does not belong to shard")

	dropLast := func(n int, r blockreader.Record, mint, maxt int64, next sink) error {
		if n == 12 {
			return nil
		}
		return next.chunk(r, mint, maxt)
	}
	var mismatch *OutputMismatch
	require.ErrorAs(t, try("", 2, func(m *merger) { m.out = &faultySink{sink: m.out, onChunk: dropLast} }), &mismatch)
}

// BenchmarkSplit merges three replicas of two hours of 500,000 series into 1, 8 and 128 blocks.
func BenchmarkSplit(b *testing.B) {
	const series, pods, chunksPerSeries, samplesPerChunk = 500_000, 5000, 2, 120
	var chunks []blockgen.Chunk
	for k := range chunksPerSeries {
		var times []int64
		var values []float64
		for i := k * samplesPerChunk; i < (k+1)*samplesPerChunk; i++ {
			times, values = append(times, int64(i)*30_000), append(values, float64(i/3))
		}
		chunks = append(chunks, floats(b, times, values))
	}
	var all []blockgen.Series
	for i := range series {
		pod := i % pods
		all = append(all, blockgen.Series{Chunks: chunks, Labels: labels.FromStrings(
			labels.MetricName, fmt.Sprintf("metric_%03d", i/pods), "instance", fmt.Sprintf("host-%04d:9100", pod),
			"job", fmt.Sprint("job-", pod%50), "namespace", fmt.Sprint("team-", pod%20), "pod", fmt.Sprint("pod-", pod),
		)})
	}

	bkt, err := bucket.NewFilesystem(b.TempDir())
	require.NoError(b, err)
	var j Job
	for replica := range uint64(3) {
		built, err := blockgen.Build(blockgen.Options{ULID: blockgen.ULID(1, replica), MaxTime: 7_200_000}, all)
		require.NoError(b, err)
		require.NoError(b, built.Put(b.Context(), bkt, tenantID))
		j.Inputs = append(j.Inputs, built.Entry)
	}

	runs := uint64(0)
	for _, j.SplitInto = range []int{0, 8, 128} {
		b.Run(fmt.Sprint("shards=", max(1, j.SplitInto)), func(b *testing.B) {
			peak, before := watchHeap(), cputime.Used()
			for b.Loop() {
				runs++
				j.ULID = blockgen.ULID(2, runs)
				r, err := Run(b.Context(), Config{Scratch: b.TempDir()}, bkt, tenantID, j, nil)
				require.NoError(b, err)
				samples := uint64(0)
				for _, out := range r.Blocks() {
					samples += out.Samples
				}
				require.EqualValues(b, series*chunksPerSeries*samplesPerChunk, samples)
			}
			b.ReportMetric((cputime.Used()-before).Seconds()/float64(b.N), "cpu-s/op")
			b.ReportMetric(float64(peak()>>20), "peak-heap-MiB")
		})
	}
}

// watchHeap samples the heap size, including garbage. The returned function stops it and returns the maximum.
func watchHeap() (peak func() uint64) {
	runtime.GC()
	result := make(chan uint64)
	go func() {
		sample := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
		for highest := uint64(0); ; {
			metrics.Read(sample)
			highest = max(highest, sample[0].Value.Uint64())
			select {
			case result <- highest:
				return
			case <-time.After(5 * time.Millisecond):
			}
		}
	}()
	return func() uint64 { return <-result }
}
