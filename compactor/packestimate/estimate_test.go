package packestimate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/test/blockgen"
)

// scrapes describes a block in which each target has one series of each metric, and timestamps with jitter.
type scrapes struct {
	targets, metrics, samples int
	// interval is in milliseconds. 0 means 15 seconds.
	interval int64
	// ownTimes gives each series other timestamps, except for the first and the last.
	ownTimes bool
	// copied makes every fourth metric a native histogram, and gives another fourth start timestamps.
	copied  bool
	scatter uint64
}

var smallBlock = scrapes{targets: 2, metrics: 4, samples: 240}

func (s scrapes) times(seed uint64, start int64) []int64 {
	random, interval := rand.New(rand.NewPCG(seed, 0)), s.interval
	if interval == 0 {
		interval = 15_000
	}
	times := make([]int64, s.samples)
	for i := range times {
		times[i] = start + int64(i)*interval
		if i > 0 && i < len(times)-1 {
			times[i] += random.Int64N(200)
		}
	}
	return times
}

func (s scrapes) chunks(t *testing.T, metric int, times []int64, random *rand.Rand) (all []blockgen.Chunk) {
	encoding := chunkenc.EncXOR
	if s.copied {
		mix := []chunkenc.Encoding{chunkenc.EncXOR, chunkenc.EncXOR, chunkenc.EncHistogram, chunkenc.EncXOR2}
		encoding = mix[metric%len(mix)]
	}
	value := float64(random.IntN(1000))
	for part := range slices.Chunk(times, 120) {
		c, err := chunkenc.NewEmptyChunk(encoding)
		require.NoError(t, err)
		app, err := c.Appender()
		require.NoError(t, err)
		for i, at := range part {
			switch metric % 5 { // Other metrics are constant.
			case 0:
				value += float64(random.IntN(50))
			case 1:
				value = float64(random.IntN(10_000)) / 100
			}
			switch encoding {
			case chunkenc.EncHistogram:
				_, _, app, err = app.AppendHistogram(nil, 0, at, tsdbutil.GenerateTestHistogram(int64(i)), true)
				require.NoError(t, err)
			case chunkenc.EncXOR2:
				app.Append(times[0]-1000, at, value)
			default:
				app.Append(0, at, value)
			}
		}
		all = append(all, blockgen.Chunk{
			MinTime: part[0], MaxTime: part[len(part)-1], Encoding: encoding, Data: c.Bytes(), Samples: len(part),
		})
	}
	return all
}

// upload writes one block per day for the tenant "a".
func upload(t *testing.T, bkt bucket.Bucket, days ...scrapes) *manifest.Manifest {
	m := &manifest.Manifest{Tenant: "a", Version: 1}
	random := rand.New(rand.NewPCG(2, 2))
	for day, s := range days {
		mint := int64(20_000+day) * packchunk.Day
		series := make([]blockgen.Series, s.metrics*s.targets)
		for target := range s.targets {
			start := mint + random.Int64N(15_000)
			times := s.times(random.Uint64(), start)
			for metric := range s.metrics {
				if s.ownTimes {
					times = s.times(random.Uint64(), start)
				}
				series[metric*s.targets+target] = blockgen.Series{
					Labels: labels.FromStrings(
						labels.MetricName, fmt.Sprintf("m%04d", metric), "instance", fmt.Sprintf("%05d", target)),
					Chunks: s.chunks(t, metric, times, random),
				}
			}
		}
		b, err := blockgen.Build(blockgen.Options{
			ULID: blockgen.ULID(mint, 1), MinTime: mint, MaxTime: mint + packchunk.Day, SeriesIndex: true,
			Scatter: s.scatter,
		}, series)
		require.NoError(t, err)
		require.NoError(t, b.Put(t.Context(), bkt, m.Tenant))
		m.Blocks = append(m.Blocks, b.Entry)
	}
	return m
}

// pack packs all blocks of m as the compactor does, and returns their new size.
func pack(t *testing.T, bkt bucket.Bucket, m *manifest.Manifest) (size int64) {
	for _, b := range m.Blocks {
		res, err := merge.Run(t.Context(), merge.Config{Scratch: t.TempDir()}, bkt, m.Tenant, merge.Job{
			ULID: blockgen.ULID(b.MaxTime, 2), Writer: manifest.CompactorWriter + "test", Level: 3,
			Inputs: []manifest.Block{b}, Format: manifest.FormatPacked,
		}, nil)
		require.NoError(t, err)
		size += res.Block.SizeBytes
	}
	return size
}

// hookedBucket calls a hook before each range request.
type hookedBucket struct {
	bucket.Bucket

	hook func(ctx context.Context, key string, length int64) error
}

func (b hookedBucket) GetRange(ctx context.Context, key string, off, length int64) (io.ReadCloser, error) {
	if err := b.hook(ctx, key, length); err != nil {
		return nil, err
	}
	return b.Bucket.GetRange(ctx, key, off, length)
}

func TestEstimateIsCloseToRealPacking(t *testing.T) {
	for name, c := range map[string]struct {
		days []scrapes
		// positions, if not 0, makes the sample as sparse as that of a much larger block.
		positions int
	}{
		"few targets":           {days: []scrapes{{targets: 3, metrics: 60, samples: 5700}}},
		"many targets":          {days: []scrapes{{targets: 2000, metrics: 20, samples: 240}}, positions: 40},
		"two series per target": {days: []scrapes{{targets: 1000, metrics: 2, samples: 480}}},
		"no shared timestamps":  {days: []scrapes{{targets: 4, metrics: 200, samples: 480, ownTimes: true}}},
		"copied chunks":         {days: []scrapes{{targets: 5, metrics: 40, samples: 1920, copied: true}}},
		"large series":          {days: []scrapes{{targets: 1, metrics: 15, samples: 80_000, interval: 1000}}},
		"different days": {days: slices.Concat(
			slices.Repeat([]scrapes{{targets: 2, metrics: 20, samples: 1920}}, 6),
			slices.Repeat([]scrapes{{targets: 2, metrics: 20, samples: 1920, ownTimes: true}}, 2))},
	} {
		t.Run(name, func(t *testing.T) {
			if c.positions > 0 && testing.Short() {
				t.Skip("packs 10 million samples")
			}
			bkt := bucket.NewInMemory()
			m := upload(t, bkt, c.days...)
			r, err := run(t.Context(), bkt, m, nil, func(blocks int) budget {
				b := budgetPerBlock(blocks)
				if c.positions > 0 {
					b.positions = c.positions
				}
				return b
			})
			require.NoError(t, err)

			want, got := pack(t, bkt, m), r.Estimate.PackedBytes
			t.Logf("plain %d, packed %d, estimate %d (%+.1f%%) from %d series",
				r.PlainBytes, want, got, 100*float64(got-want)/float64(want), r.Estimate.SampledSeries)
			require.InEpsilon(t, want, got, 0.1)
			require.Equal(t, r.PlainBytes-got, r.Estimate.SavedBytes)
			require.LessOrEqual(t, len(r.Estimate.SampledBlocks), maxBlocks)
		})
	}
}

func TestTimestampsStayInChunksOnceListFileIsFull(t *testing.T) {
	// Each list has 10 users. The lists take 1% of the plain size, and sharing saves 9%.
	c := packedChunk{wholeBytes: 300, valuesBytes: 200, listBytes: 100}
	s := newSharing([]*page{{groups: []*group{{packed: true, hits: 1, bytes: 1000, chunks: []packedChunk{c}}}}})
	s.series[c.span] = 10

	require.InEpsilon(t, (0.3-0.07)*(1600<<20), s.extrapolate(1600<<20), 1e-6)
	require.InEpsilon(t, (0.3-0.07/2)*(3200<<20), s.extrapolate(3200<<20), 1e-6)
}

func TestEstimateStaysWithinBudget(t *testing.T) {
	bkt := bucket.NewInMemory()
	ordered := upload(t, bkt, scrapes{targets: 20, metrics: 50, samples: 480})
	var indexBytes, chunkBytes, chunkRequests atomic.Int64
	estimate := func(bkt bucket.Bucket, m *manifest.Manifest, change func(*budget)) (*Result, error) {
		for _, n := range []*atomic.Int64{&indexBytes, &chunkBytes, &chunkRequests} {
			n.Store(0)
		}
		counting := hookedBucket{bkt, func(_ context.Context, key string, length int64) error {
			if strings.HasSuffix(key, block.SeriesIndexName) {
				indexBytes.Add(length)
			} else {
				chunkBytes.Add(length)
				chunkRequests.Add(1)
			}
			return nil
		}}
		b := budgetPerBlock(1)
		change(&b)
		return run(t.Context(), counting, m, nil, func(int) budget { return b })
	}

	r, err := estimate(bkt, ordered, func(b *budget) { b.chunkBytes = 100_000 })
	require.NoError(t, err)
	require.LessOrEqual(t, chunkBytes.Load(), int64(100_000))
	require.Equal(t, indexBytes.Load()+chunkBytes.Load(), r.Estimate.ReadBytes)

	_, err = estimate(bkt, ordered, func(b *budget) { b.pageBytes = 2000 })
	require.NoError(t, err)
	require.LessOrEqual(t, indexBytes.Load(), 2000+ordered.Blocks[0].DirectoryBytes)

	r, err = estimate(bkt, ordered, func(b *budget) { b.samples = 10 * 480 })
	require.NoError(t, err)
	require.LessOrEqual(t, r.Estimate.SampledSeries, 10+20, "at most one more group")

	_, err = estimate(bkt, ordered, func(b *budget) { b.decodedPageBytes = 1 })
	require.Equal(t, errkind.Unprocessable, errkind.Of(err))

	bkt = bucket.NewInMemory()
	scattered := upload(t, bkt, scrapes{targets: 20, metrics: 50, samples: 480, scatter: 1})
	_, err = estimate(bkt, scattered, func(b *budget) { b.chunkRequests = 200 })
	require.NoError(t, err)
	require.LessOrEqual(t, chunkRequests.Load(), int64(200))
}

func TestEstimateChargesTenantMemory(t *testing.T) {
	bkt := bucket.NewInMemory()
	m := upload(t, bkt, smallBlock)
	for limit, fits := range map[int64]bool{100 << 10: false, 16 << 20: true} {
		accounts := memaccount.New(memaccount.Config{DefaultLimit: limit}, slog.New(slog.DiscardHandler), nil)
		_, err := Run(t.Context(), bkt, m, accounts)
		if fits {
			require.NoError(t, err)
		} else {
			require.Equal(t, errkind.Unprocessable, errkind.Of(err), err)
		}
		require.Empty(t, accounts.Usage(m.Tenant))
	}
}

func TestNothingToEstimate(t *testing.T) {
	plain := manifest.Block{Chunks: 1, SizeBytes: 1, SeriesIndexBytes: 1}
	for reason, m := range map[string]*manifest.Manifest{
		"no blocks":      {},
		"already packed": {Blocks: []manifest.Block{{Chunks: 1, SizeBytes: 1, SeriesIndexBytes: 1, Packed: true}}},
		"being deleted":  {Blocks: []manifest.Block{plain}, TenantDeletion: &manifest.TenantDeletion{RequestedAt: 1}},
		"usable series index": {Blocks: []manifest.Block{
			{Chunks: 1, SizeBytes: 1},
			{Chunks: 1, SizeBytes: 1, SeriesIndexBytes: 1 << 30, DirectoryBytes: maxDirectoryBytes + 1},
		}},
	} {
		r, err := Run(t.Context(), bucket.NewInMemory(), m, nil)
		require.NoError(t, err)
		require.Nil(t, r.Estimate)
		require.Contains(t, r.Reason, reason)
	}
}

func TestEstimateCoversPlainBlocksWithoutSeriesIndex(t *testing.T) {
	bkt := bucket.NewInMemory()
	m := upload(t, bkt, smallBlock)
	one, err := Run(t.Context(), bkt, m, nil)
	require.NoError(t, err)

	m.Blocks = append(m.Blocks, manifest.Block{SizeBytes: one.PlainBytes}, manifest.Block{SizeBytes: 1e6, Packed: true})
	two, err := Run(t.Context(), bkt, m, nil)
	require.NoError(t, err)
	require.Equal(t, 2, two.PlainBlocks)
	require.InDelta(t, 2*one.Estimate.PackedBytes, two.Estimate.PackedBytes, 1)
}

func TestEstimateReportsUnreadableBlock(t *testing.T) {
	for _, c := range []struct {
		file string
		at   int // Negative positions count from the end.
	}{{block.SegmentName(1), -1}, {block.SeriesIndexName, 20}, {block.SeriesIndexName, -1}} {
		bkt := bucket.NewInMemory()
		m := upload(t, bkt, smallBlock)
		key := block.Key(m.Tenant, m.Blocks[0].ULID, c.file)
		body, err := bkt.Get(t.Context(), key)
		require.NoError(t, err)
		data, err := io.ReadAll(body)
		require.NoError(t, errors.Join(err, body.Close()))
		data[(len(data)+c.at)%len(data)] ^= 1
		require.NoError(t, bkt.Put(t.Context(), key, strings.NewReader(string(data)), int64(len(data))))

		_, err = Run(t.Context(), bkt, m, nil)
		require.ErrorContains(t, err, m.Blocks[0].ULID.String())
		require.Equal(t, errkind.Corrupt, errkind.Of(err), err)

		require.NoError(t, bkt.Delete(t.Context(), key))
		_, err = Run(t.Context(), bkt, m, nil)
		require.Equal(t, errkind.Unavailable, errkind.Of(err), err)
	}
}
