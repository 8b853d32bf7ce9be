package manifest

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/test/cputime"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/testseed"
)

// slowBucket counts requests, and gives them the latency of a large manifest in object storage.
type slowBucket struct {
	bucket.Bucket
	gets, puts atomic.Int64
}

func (b *slowBucket) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	b.gets.Add(1)
	body, err := b.Bucket.Get(ctx, key)
	time.Sleep(20 * time.Millisecond)
	if err == nil {
		time.Sleep(80 * time.Millisecond)
	}
	return body, err
}

func (b *slowBucket) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	b.puts.Add(1)
	time.Sleep(150 * time.Millisecond)
	return b.Bucket.PutIfAbsent(ctx, key, data)
}

func (b *slowBucket) List(ctx context.Context, prefix string, recursive bool, fn func(bucket.Object) error) error {
	defer time.Sleep(100 * time.Millisecond)
	return b.Bucket.List(ctx, prefix, recursive, fn)
}

func TestReaderFarBehindSkipsVersions(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		o, clock := ownerWith(t, testBlock(0))
		bkt := &slowBucket{Bucket: o.bkt}
		reader := newTestOwner(bkt, clock.now)
		current(t, reader)
		addVersions(t, o, clock, 1, 50, time.Second)

		bkt.gets.Store(0)
		require.Equal(t, current(t, o), current(t, reader))
		require.EqualValues(t, maxFollowed+2, bkt.gets.Load())
	})
}

// TestScaleConcurrentAdds lets each ingester add one block, at a total rate of 1,000 per minute.
func TestScaleConcurrentAdds(t *testing.T) {
	ingesters := 100
	if os.Getenv("SCALE_FULL") == "1" {
		ingesters = 1000
	}
	faketime.Test(t, func(t *testing.T) {
		bkt, began := &slowBucket{Bucket: bucket.NewInMemory()}, time.Now()
		var adds errgroup.Group
		for i := range ingesters {
			adds.Go(func() error {
				o, b := newTestOwner(bkt, time.Now), testBlock(i)
				b.Writer = fmt.Sprint(IngesterWriter, i)
				_, err := o.Current(t.Context(), "acme") // The cached version is outdated when the upload ends.
				if err != nil {
					return err
				}
				time.Sleep(time.Duration(i) * time.Minute / 1000)
				_, err = o.Add(t.Context(), "acme", b)
				return err
			})
		}
		require.NoError(t, adds.Wait())

		took := time.Since(began)
		t.Logf("%d adds: %d PUTs, %d GETs, %v", ingesters, bkt.puts.Load(), bkt.gets.Load(), took.Round(time.Second))
		require.Len(t, current(t, newTestOwner(bkt, time.Now)).Blocks, ingesters)
		require.LessOrEqual(t, bkt.puts.Load(), int64(5*ingesters))
		require.LessOrEqual(t, took, 10*time.Minute)
	})
}

// history produces the manifest changes of a tenant with sharded blocks.
type history struct {
	t                 *testing.T
	o                 *Owner
	clock             *testClock
	random            *rand.Rand
	ingesters, shards int
	largest           int64 // size of the largest version
}

// block returns an entry with random IDs and sizes, which compress as poorly as real ones.
func (h *history) block(mint, maxt int64, writer string) Block {
	size := func(typical int64) int64 { return typical + h.random.Int64N(typical/50) }
	var id ulid.ULID
	binary.BigEndian.PutUint64(id[:], uint64(maxt+h.random.Int64N(hour/4))<<16|h.random.Uint64()>>48)
	binary.BigEndian.PutUint64(id[8:], h.random.Uint64())
	return Block{
		ULID: id, MinTime: mint, MaxTime: maxt, Level: 1, Sources: []ulid.ULID{id}, Writer: writer,
		Series: uint64(size(6e6)), Samples: uint64(size(36e9)), Chunks: uint64(size(3e8)), SizeBytes: size(9e10),
		IndexBytes: size(3e9), SeriesIndexBytes: size(2e9), DirectoryBytes: size(1e6),
	}
}

// compact adds a job with one output per given shard to c.
func (h *history) compact(c *Change, inputs []Block, shards ...string) {
	var sources []ulid.ULID
	for _, b := range inputs {
		sources, c.Replace = append(sources, b.Sources...), append(c.Replace, b.ULID)
	}
	slices.SortFunc(sources, ulid.ULID.Compare)
	for _, shard := range shards {
		b := h.block(inputs[0].MinTime, inputs[len(inputs)-1].MaxTime, CompactorWriter+"0")
		b.Level, b.Shard, b.Sources = inputs[0].Level+1, shard, sources
		c.Add = append(c.Add, b)
	}
}

// swap applies c and returns the CPU time.
func (h *history) swap(c Change) time.Duration {
	before := cputime.Used()
	_, err := h.o.Swap(h.t.Context(), "acme", c)
	require.NoError(h.t, err)
	return cputime.Used() - before
}

// day uploads and compacts one day. It returns the mean CPU time of the swaps that complete the
// day's shards, which check the most sources. The other jobs are batched to save time.
func (h *history) day(begin int64) (cpu time.Duration) {
	var shards []string
	for i := range h.shards {
		shards = append(shards, HashShard{i, h.shards}.String())
	}
	of := func(blocks []Block, shard string) []Block {
		return slices.DeleteFunc(slices.Clone(blocks), func(b Block) bool { return b.Shard != shard })
	}

	var ranges []Block
	for mint := begin; mint < begin+24*hour; mint += 2 * hour {
		h.clock.t = time.UnixMilli(mint + 3*hour)
		var upload, split, merge Change
		for _, r := range current(h.t, h.o).Removed {
			if h.clock.t.Sub(time.UnixMilli(r.RemovedAt)) >= RememberRemoved {
				upload.Forget = append(upload.Forget, r.ULID)
			}
		}
		for i := range h.ingesters {
			upload.Add = append(upload.Add, h.block(mint, mint+2*hour, fmt.Sprint(IngesterWriter, i)))
		}
		for inputs := range slices.Chunk(upload.Add, 60) {
			h.compact(&split, inputs, shards...)
		}
		for _, shard := range shards {
			h.compact(&merge, of(split.Add, shard), shard)
		}
		for _, c := range []Change{upload, split, merge} {
			h.swap(c)
		}
		ranges = append(ranges, merge.Add...)
	}

	for _, shard := range shards {
		var c Change
		h.compact(&c, of(ranges, shard), shard)
		putSources(h.t, h.o.bkt, c.Add[0].ULID, c.Add[0].Sources)
		cpu += h.swap(c) / time.Duration(h.shards)
	}

	// A version with all sources is largest just before the oldest day is archived.
	whole := *current(h.t, h.o)
	whole.SourcesIn = 0
	h.largest = max(h.largest, int64(len(encode(h.t, &whole))))
	_, err := h.o.ArchiveSources(h.t.Context(), current(h.t, h.o))
	require.NoError(h.t, err)
	return cpu
}

// seed stores a manifest in the state that the given number of days leave behind, with their rollups.
func (h *history) seed(begin int64, days int) {
	m := &Manifest{Tenant: "acme", Version: uint64(days)*4000 + 1, SwapID: "seed"}
	for day := range days {
		mint := begin + int64(day)*24*hour
		archived := ArchivedSources{Count: 12 * h.ingesters, Oldest: h.block(0, mint, "").ULID, Hash: h.random.Uint64()}
		for i := range h.shards {
			b := h.block(mint, mint+24*hour, CompactorWriter+"0")
			b.Level, b.Shard, b.Sources, b.Archived = 4, HashShard{i, h.shards}.String(), nil, archived
			b.AddedAt, b.AddedVersion = b.MaxTime+h.random.Int64N(hour), uint64(day*4000+1+h.random.IntN(300))
			m.Blocks = append(m.Blocks, b)
			if day%7 == 0 {
				r := h.block(mint, mint+weekMillis, "")
				m.Rollups = append(m.Rollups, Rollup{
					ULID: r.ULID, MinTime: mint, MaxTime: r.MaxTime, Interval: hour, Shard: b.Shard, AddedAt: b.AddedAt,
					Series: r.Series, Samples: r.Samples, Chunks: r.Chunks, SizeBytes: r.SizeBytes,
					SeriesIndexBytes: r.SeriesIndexBytes, DirectoryBytes: r.DirectoryBytes,
				})
			}
			r := &m.Rollups[day/7*h.shards+i]
			r.Blocks = append(r.Blocks, b.ULID)
		}
	}
	slices.SortFunc(m.Blocks, compareBlocks)
	require.NoError(h.t, h.o.bkt.PutIfAbsent(h.t.Context(), Key("acme", m.Version), encode(h.t, m)))
}

// TestScaleYearOfBlocks measures the manifest of a year. It applies the changes of the last 6 days,
// so that the first of them are archived.
func TestScaleYearOfBlocks(t *testing.T) {
	h := &history{t: t, random: rand.New(rand.NewPCG(testseed.New(t), 0)), ingesters: 18, shards: 2}
	days, full := 16, os.Getenv("SCALE_FULL") == "1"
	if full {
		days, h.ingesters, h.shards = 365, 300, 16
	}
	h.o, h.clock = ownerWith(t)
	const begin, simulated = 2900 * weekMillis, 6
	h.seed(begin, days-simulated)

	h.o.bkt = sizeRecorder{h.o.bkt, &h.largest}
	var cpu time.Duration
	for day := days - simulated; day < days; day++ {
		cpu = h.day(begin + int64(day)*24*hour)
	}

	m := *current(t, h.o)
	require.Equal(t, &m, current(t, newTestOwner(h.o.bkt, h.clock.now)))
	require.Len(t, m.Blocks, days*h.shards)
	last := len(encode(t, &m))
	t.Logf("%d days, %d ingesters, %d shards: last version %d kB, largest version %d kB, CPU time of a swap %v",
		days, h.ingesters, h.shards, last/1000, h.largest/1000, cpu)

	for i := range m.Blocks {
		require.Equal(t, i/h.shards < days-int(archiveAfter/(24*time.Hour)), m.Blocks[i].SourcesUnloaded())
	}
	require.Less(t, h.largest, int64(1e6))
	if full {
		require.Less(t, cpu, 300*time.Millisecond)
	}
}

// sizeRecorder records the size of the largest manifest version.
type sizeRecorder struct {
	bucket.Bucket
	largest *int64
}

func (r sizeRecorder) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	*r.largest = max(*r.largest, int64(len(data)))
	return r.Bucket.PutIfAbsent(ctx, key, data)
}
