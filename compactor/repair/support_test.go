package repair

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/blockgen"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const tenant = "t"

// segmentHeader is the size of the header of a chunk segment file.
const segmentHeader = chunks.SegmentHeaderSize

// fixture holds a test block, its series and the bucket that stores it.
type fixture struct {
	bkt    bucket.Bucket
	block  *blockgen.Block
	series []blockgen.Series
	dir    string
}

// newFixture returns a fixture with a small random block.
func newFixture(t testing.TB, seed uint64) *fixture {
	t.Helper()
	made, ok := generated.Load(seed)
	if !ok {
		r := rand.New(rand.NewPCG(seed, 6))
		for made == nil {
			all, err := blockgen.NewRandom(r)
			require.NoError(t, err)
			size := 0
			for _, f := range all.Blocks[0].Files {
				size += len(f.Data)
			}
			if b := all.Blocks[0]; b.Entry.Chunks > 3 && b.Entry.Series > 2 && size < 25_000 && len(b.Files) < 9 {
				made = all
			}
		}
		generated.Store(seed, made)
	}
	all := made.(*blockgen.Random)
	w := &fixture{bucket.NewInMemory(), all.Blocks[0], all.Series[0], t.TempDir()}
	w.put(t, w.block)
	return w
}

// generated caches the random blocks by seed, because generating them takes longer than repairing
// them.
var generated sync.Map

func (w *fixture) put(t testing.TB, b *blockgen.Block) {
	t.Helper()
	require.NoError(t, b.Put(t.Context(), w.bkt, tenant))
}

// replaceFiles uploads the block again with the given files replaced. A nil value deletes the file.
func (w *fixture) replaceFiles(t testing.TB, files map[string][]byte) {
	t.Helper()
	for _, f := range w.block.Files {
		key := block.Key(tenant, w.block.Entry.ULID, f.Name)
		data, changed := files[f.Name]
		if !changed {
			data = f.Data
		}
		if changed && data == nil {
			require.NoError(t, w.bkt.Delete(t.Context(), key))
			continue
		}
		require.NoError(t, w.bkt.Put(t.Context(), key, newReader(data), int64(len(data))))
	}
}

func (w *fixture) request() Request {
	return Request{
		Tenant:  tenant,
		Corrupt: w.block.Entry,
		Writer:  manifest.CompactorWriter + "test",
		ULID:    blockgen.ULID(1e12, 77),
		Now:     time.UnixMilli(1_700_000_000_000),
	}
}

// collected holds the chunks that a repair recovered, by series.
type collected struct{ series map[string][]chunks.Meta }

// read runs the reading phase of a repair without writing a block.
func (w *fixture) read(t testing.TB) (*collected, *Report) {
	t.Helper()
	j := newJob(Config{}, w.bkt, w.request())
	c := &collected{series: map[string][]chunks.Meta{}}
	require.NoError(t, j.readAll(context.Background()))
	var last labels.Labels
	for s, err := range j.remaining {
		require.NoError(t, err)
		require.Negative(t, labels.Compare(last, s.Labels), "%s follows %s", s.Labels, last)
		last = s.Labels.Copy()
		var metas []chunks.Meta
		for i, r := range s.Records {
			data, err := chunkenc.FromData(r.Encoding(), r.Data())
			require.NoError(t, err)
			metas = append(metas, chunks.Meta{MinTime: s.Chunks[i].MinTime, MaxTime: s.Chunks[i].MaxTime, Chunk: data})
		}
		c.series[last.String()] = metas
	}
	return c, j.report
}

// verify compares the recovered data with the original block. Every recovered chunk must be in the
// original, and the report must account exactly for the rest. It returns the number of lost chunks.
func (w *fixture) verify(t testing.TB, c *collected, r *Report) (chunksLost uint64) {
	t.Helper()
	var lostSeries, lostChunks, lostSamples, matched uint64
	for _, s := range w.series {
		got := c.series[s.Labels.String()]
		if len(got) == 0 {
			lostSeries++
		}
		for _, k := range s.Chunks {
			want := content(chunkOf(t, k))
			i := slices.IndexFunc(got, func(m chunks.Meta) bool {
				return m.MinTime == k.MinTime && m.MaxTime == k.MaxTime && content(m.Chunk) == want
			})
			if i >= 0 {
				matched++
				continue
			}
			lostChunks++
			lostSamples += uint64(k.Samples)
			require.True(t, slices.ContainsFunc(r.Ranges, func(x Range) bool {
				return x.MinTime <= k.MinTime && k.MaxTime < x.MaxTime
			}), "times of a lost chunk from %d to %d are in no range of %v", k.MinTime, k.MaxTime, r.Ranges)
		}
	}
	total := 0
	for _, got := range c.series {
		total += len(got)
	}
	require.Equal(t, int(matched), total, "a recovered chunk is not in the original block")
	require.Equal(t, lostChunks, r.Lost.Chunks, "lost chunks")
	require.True(t, r.SamplesExact)
	require.Equal(t, lostSamples, r.Lost.Samples, "lost samples")
	require.Equal(t, lostSeries, r.Lost.Series, "lost series")
	require.Equal(t, r.Lost.Samples == 0, r.Lossless)
	require.Equal(t, r.Lossless, len(r.Ranges) == 0)
	return lostChunks
}

func chunkOf(t testing.TB, c blockgen.Chunk) chunkenc.Chunk {
	t.Helper()
	made, err := chunkenc.FromData(c.Encoding, c.Data)
	require.NoError(t, err)
	return made
}

// content returns the data of a chunk without its counter reset hint, which refers to a previous
// chunk that may be lost.
func content(c chunkenc.Chunk) string {
	return string(blockreader.NewRecord(c).WithoutResetHint(nil).Data())
}
