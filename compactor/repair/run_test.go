package repair

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/faultbucket"
)

func flipped(data []byte, at int) []byte {
	data = slices.Clone(data)
	data[at] ^= 0x55
	return data
}

func (w *fixture) file(t testing.TB, name string) []byte {
	t.Helper()
	for _, f := range w.block.Files {
		if f.Name == name {
			return f.Data
		}
	}
	require.FailNow(t, "no such file", name)
	return nil
}

// corrupt flips a byte in every file. In the first segment, the byte is in the data of the first
// chunk.
func (w *fixture) corrupt(t testing.TB) {
	t.Helper()
	files := map[string][]byte{}
	for _, f := range w.block.Files {
		files[f.Name] = flipped(f.Data, len(f.Data)/2)
	}
	files[block.SegmentName(1)] = flipped(w.file(t, block.SegmentName(1)), segmentHeader+5)
	w.replaceFiles(t, files)
}

func TestRunWritesABlock(t *testing.T) {
	w := newFixture(t, 5)
	w.corrupt(t)
	res, err := Run(t.Context(), Config{Merge: merge.Config{Scratch: w.dir}}, w.bkt, w.request())
	require.NoError(t, err)
	require.False(t, res.Empty)
	require.False(t, res.OnlyMeta)

	old, b := w.block.Entry, res.Block
	require.Equal(t, w.request().ULID, b.ULID)
	require.Equal(t, old.Sources, b.Sources)
	require.Equal(t, old.Level, b.Level)
	require.Equal(t, old.OutOfOrder, b.OutOfOrder)
	require.Equal(t, []int64{old.MinTime, old.MaxTime}, []int64{b.MinTime, b.MaxTime})
	require.True(t, b.FromCompactor())
	require.Equal(t, old.Chunks-res.Report.Lost.Chunks, b.Chunks)
	require.Equal(t, old.Samples-res.Report.Lost.Samples, b.Samples)
	require.Positive(t, res.Report.Lost.Chunks)
	require.Positive(t, b.SeriesIndexBytes)

	faults, sum, err := blockcheck.CollectFaults(t.Context(), blockcheck.InBucket(w.bkt, tenant, b.ULID), b.ULID, 10)
	require.NoError(t, err)
	require.Empty(t, faults)
	require.Empty(t, blockcheck.CompareEntry(sum.Meta, sum.MetaBytes, b))
	require.Equal(t, old.ULID, sum.Meta.Compaction.Parents[0].ULID)

	// The new block contains exactly the readable data of the old block.
	c, report := w.read(t)
	w.verify(t, c, report)
	again := &fixture{bkt: w.bkt, block: &blockgen.Block{Entry: b}, series: w.series, dir: t.TempDir()}
	written, report := again.read(t)
	require.Empty(t, report.Files)
	require.Len(t, written.series, len(c.series))
	for lset, chks := range c.series {
		require.Len(t, written.series[lset], len(chks))
		for i := range chks {
			require.Equal(t, chks[i].Chunk.Bytes(), written.series[lset][i].Chunk.Bytes())
		}
	}
	left, err := os.ReadDir(w.dir)
	require.NoError(t, err)
	require.Empty(t, slices.DeleteFunc(left, func(e os.DirEntry) bool { return e.Name() == "damaged" }))
}

func TestDryRunWritesNothing(t *testing.T) {
	w := newFixture(t, 5)
	w.corrupt(t)
	before := keys(t, w.bkt)
	r := w.request()
	r.DryRun = true
	res, err := Run(t.Context(), Config{Merge: merge.Config{Scratch: w.dir}}, w.bkt, r)
	require.NoError(t, err)
	require.Positive(t, res.Report.Lost.Chunks)
	require.Equal(t, before, keys(t, w.bkt))
}

func keys(t testing.TB, bkt bucket.Bucket) (all []string) {
	t.Helper()
	require.NoError(t, bkt.List(t.Context(), "", true, func(o bucket.Object) error {
		all = append(all, o.Key)
		return nil
	}))
	return all
}

func TestNothingReadable(t *testing.T) {
	w := newFixture(t, 5)
	w.replaceFiles(t, map[string][]byte{block.IndexName: nil, block.SeriesIndexName: nil, block.MetaName: {}})
	res, err := Run(t.Context(), Config{Merge: merge.Config{Scratch: w.dir}}, w.bkt, w.request())
	require.NoError(t, err)
	require.True(t, res.Empty)
	require.False(t, res.Report.Lossless)
	require.Equal(t, w.block.Entry.Samples, res.Report.Lost.Samples)
	require.Equal(t, w.block.Entry.Series, res.Report.Lost.Series)

	for _, f := range w.block.Files {
		w.replaceFiles(t, map[string][]byte{f.Name: nil})
		require.NoError(t, w.bkt.Delete(t.Context(), block.Key(tenant, w.block.Entry.ULID, f.Name)))
	}
	for _, f := range w.block.Files {
		require.NoError(t, w.bkt.Delete(t.Context(), block.Key(tenant, w.block.Entry.ULID, f.Name)))
	}
	r := w.request()
	_, err = Run(t.Context(), Config{Merge: merge.Config{Scratch: w.dir}}, w.bkt, r)
	require.ErrorIs(t, err, ErrBlockMissing)
	r.AcceptLoss = true
	res, err = Run(t.Context(), Config{Merge: merge.Config{Scratch: w.dir}}, w.bkt, r)
	require.NoError(t, err)
	require.True(t, res.Empty)
	require.Equal(t, []Range{{w.block.Entry.MinTime, w.block.Entry.MaxTime}}, res.Report.Ranges)
}

func TestOnlyMetaIsRewrittenInPlace(t *testing.T) {
	w := newFixture(t, 5)
	before := w.file(t, block.MetaName)
	for _, meta := range [][]byte{nil, {}, before[:len(before)/2], flipped(before, 1)} {
		w.replaceFiles(t, map[string][]byte{block.MetaName: meta})
		res, err := Run(t.Context(), Config{Merge: merge.Config{Scratch: w.dir}}, w.bkt, w.request())
		require.NoError(t, err)
		require.True(t, res.OnlyMeta, "%+v", res.Report)
		require.NoError(t, block.Verify(t.Context(), w.bkt, tenant, w.block.Entry.ULID))
		faults, sum, err := blockcheck.CollectFaults(
			t.Context(), blockcheck.InBucket(w.bkt, tenant, w.block.Entry.ULID), w.block.Entry.ULID, 10)
		require.NoError(t, err)
		require.Empty(t, faults)
		require.Empty(t, blockcheck.CompareEntry(sum.Meta, sum.MetaBytes, w.block.Entry))
	}
}

func TestRewriteMeta(t *testing.T) {
	w := newFixture(t, 5)
	healed, err := RewriteMeta(t.Context(), w.bkt, tenant, w.block.Entry)
	require.NoError(t, err)
	require.False(t, healed, "an existing meta.json is not overwritten")

	w.replaceFiles(t, map[string][]byte{block.MetaName: nil})
	healed, err = RewriteMeta(t.Context(), w.bkt, tenant, w.block.Entry)
	require.NoError(t, err)
	require.True(t, healed)
	require.NoError(t, block.Verify(t.Context(), w.bkt, tenant, w.block.Entry.ULID))

	short := w.file(t, block.SegmentName(1))
	w.replaceFiles(t, map[string][]byte{
		block.MetaName: nil, block.SegmentName(1): append(short, make([]byte, 20_000)...),
	})
	healed, err = RewriteMeta(t.Context(), w.bkt, tenant, w.block.Entry)
	require.NoError(t, err)
	require.False(t, healed, "sizes differ")
}

// A compactor with little memory writes small segments, and meta.json lists each of them.
func TestRewriteMetaOfBlockWithManySegments(t *testing.T) {
	w := newFixture(t, 5)
	entry, segment := w.block.Entry, w.file(t, block.SegmentName(1))
	for n := 1; n <= 500; n++ {
		key := block.Key(tenant, entry.ULID, block.SegmentName(n))
		require.NoError(t, w.bkt.Put(t.Context(), key, newReader(segment), int64(len(segment))))
	}
	listing := blockcheck.InBucket(w.bkt, tenant, entry.ULID)
	files, err := listing.List(t.Context())
	require.NoError(t, err)
	require.NoError(t, putMeta(t.Context(), w.bkt, tenant, &entry, files))
	files, err = listing.List(t.Context())
	require.NoError(t, err)
	entry.SizeBytes = files[block.MetaName] + files[block.IndexName] + 500*int64(len(segment))

	require.NoError(t, w.bkt.Delete(t.Context(), block.Key(tenant, entry.ULID, block.MetaName)))
	healed, err := RewriteMeta(t.Context(), w.bkt, tenant, entry)
	require.NoError(t, err)
	require.True(t, healed)
}

// TestBucketFails checks that a bucket failure is reported as retryable and not as corruption.
func TestBucketFails(t *testing.T) {
	w := newFixture(t, 5)
	w.corrupt(t)
	for n := 1; ; n += 3 {
		count := 0
		bkt := faultbucket.New(t, w.bkt, func(faultbucket.Op) faultbucket.Fault { // Operations from the n-th on fail.
			if count++; count >= n {
				return faultbucket.Before
			}
			return faultbucket.None
		}).AllowUnusedPlans()
		r := w.request()
		r.ULID = blockgen.ULID(1e12, uint64(n))
		_, err := Run(t.Context(), Config{Merge: merge.Config{Scratch: w.dir}}, bkt, r)
		if err == nil {
			require.Greater(t, n, 5)
			return
		}
		require.Equal(t, errkind.Unavailable, errkind.Of(err), "operation %d: %v", n, err)
	}
}

// TestCorruptionInTransit checks that bytes that are wrong in only one response do not count as
// lost data.
func TestCorruptionInTransit(t *testing.T) {
	w := newFixture(t, 5)
	for n := 1; ; n++ {
		count := 0
		bkt := faultbucket.New(t, w.bkt, func(op faultbucket.Op) faultbucket.Fault {
			if count++; count == n {
				return faultbucket.Flip
			}
			return faultbucket.None
		}).AllowUnusedPlans()
		r := w.request()
		r.DryRun = true
		res, err := Run(t.Context(), Config{Merge: merge.Config{Scratch: w.dir}}, bkt, r)
		if err != nil {
			require.Equal(t, errkind.Unavailable, errkind.Of(err), "operation %d: %v", n, err)
		} else {
			require.True(t, res.Report.Lossless, "operation %d: %+v", n, res.Report)
		}
		if count < n {
			return
		}
	}
}

func TestCanceled(t *testing.T) {
	w := newFixture(t, 5)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := Run(ctx, Config{Merge: merge.Config{Scratch: w.dir}}, w.bkt, w.request())
	require.True(t, errors.Is(err, context.Canceled) || errors.Is(err, io.EOF), "%v", err)
}

// TestMiscountedEntry checks that manifest counts that differ from an intact index are not reported
// as a loss. The new block must have the correct counts.
func TestMiscountedEntry(t *testing.T) {
	for name, miscount := range map[string]func(b *manifest.Block){
		"more chunks":  func(b *manifest.Block) { b.Chunks += 3 },
		"more samples": func(b *manifest.Block) { b.Samples += 1000 },
		"more series":  func(b *manifest.Block) { b.Series++ },
		"less":         func(b *manifest.Block) { b.Series, b.Chunks, b.Samples = b.Series-1, b.Chunks-1, b.Samples-1 },
		"one chunk":    func(b *manifest.Block) { b.Chunks = 1 },
	} {
		t.Run(name, func(t *testing.T) {
			w := newFixture(t, 5)
			truth, r := w.block.Entry, w.request()
			miscount(&r.Corrupt)
			res, err := Run(t.Context(), Config{Merge: merge.Config{Scratch: w.dir}}, w.bkt, r)
			require.NoError(t, err)
			require.True(t, res.Report.Lossless, "%+v", res.Report)
			require.Zero(t, res.Report.Lost)
			require.Empty(t, res.Report.LostRanges())
			require.False(t, res.OnlyMeta, "meta.json is right, and the manifest is not")
			require.NotEmpty(t, res.Report.Files, "the report must list the fault")
			require.Equal(t, []uint64{truth.Series, truth.Chunks, truth.Samples},
				[]uint64{res.Block.Series, res.Block.Chunks, res.Block.Samples})

			// Losses are also counted against the index.
			w.replaceFiles(t, map[string][]byte{
				block.SegmentName(1): flipped(w.file(t, block.SegmentName(1)), segmentHeader+5),
			})
			r.ULID[15]++
			res, err = Run(t.Context(), Config{Merge: merge.Config{Scratch: w.dir}}, w.bkt, r)
			require.NoError(t, err)
			require.False(t, res.Report.Lossless)
			require.EqualValues(t, 1, res.Report.Lost.Chunks)
			require.Equal(t, truth.Chunks, res.Block.Chunks+1)
		})
	}
}

// TestRepeatedPassesAreIdentical checks that every pass reads the segments sequentially and
// recovers chunks with a corrupt length.
func TestRepeatedPassesAreIdentical(t *testing.T) {
	s := blockgen.Series{Labels: labels.FromStrings("a", "b")}
	r := rand.New(rand.NewPCG(1, 11))
	for i := range int64(12) {
		c := chunkenc.NewXORChunk()
		app, err := c.Appender()
		require.NoError(t, err)
		for at := range int64(3000) {
			app.Append(0, i*3000+at, r.Float64())
		}
		s.Chunks = append(s.Chunks, blockgen.Chunk{
			MinTime: i * 3000, MaxTime: i*3000 + 2999, Encoding: c.Encoding(), Data: c.Bytes(), Samples: c.NumSamples(),
		})
	}
	b, err := blockgen.Build(blockgen.Options{ULID: blockgen.ULID(1, 1), MaxTime: 36_000, SegmentBytes: 150_000},
		[]blockgen.Series{s})
	require.NoError(t, err)
	w := &fixture{bkt: bucket.NewInMemory(), block: b}
	w.replaceFiles(t, map[string][]byte{block.SegmentName(1): flipped(w.file(t, block.SegmentName(1)), segmentHeader)})

	bkt := faultbucket.New(t, w.bkt, nil)
	j := newJob(Config{}, bkt, w.request())
	require.NoError(t, j.readAll(t.Context()))
	var requests [2]int
	for i := range requests {
		j.salvager.rereads = maxRereads // as if many chunks had been corrupt
		before := len(bkt.Ops())
		for _, err := range j.remaining {
			require.NoError(t, err)
		}
		requests[i] = len(bkt.Ops()) - before
	}
	require.EqualValues(t, 12, j.read.Chunks)
	segments := lastSegment(j.sum.Files)
	require.Greater(t, segments, 1)
	require.Equal(t, [2]int{segments + 2, segments + 2}, requests,
		"one request per file, and one for the corrupt chunk")
}

// TestCorruptChunkLength checks that a chunk is recovered if only its length field, which no
// checksum covers, is corrupt.
func TestCorruptChunkLength(t *testing.T) {
	w := newFixture(t, 5)
	w.replaceFiles(t, map[string][]byte{block.SegmentName(1): flipped(w.file(t, block.SegmentName(1)), segmentHeader)})
	res, err := Run(t.Context(), Config{Merge: merge.Config{Scratch: w.dir}}, w.bkt, w.request())
	require.NoError(t, err)
	require.True(t, res.Report.Lossless)
	require.Equal(t, w.block.Entry.Samples, res.Block.Samples)
}

// TestUnwritableScratch checks that an unwritable scratch directory causes a retryable error and
// leaks no goroutine.
func TestUnwritableScratch(t *testing.T) {
	w := newFixture(t, 5)
	w.corrupt(t)
	file := filepath.Join(w.dir, "file")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	_, err := Run(t.Context(), Config{Merge: merge.Config{Scratch: file}}, w.bkt, w.request())
	require.Equal(t, errkind.Unavailable, errkind.Of(err), "%v", err)
	goleak.VerifyNone(t)
}

// TestResetInALostChunk checks that a histogram chunk after a lost chunk has an unknown counter
// reset hint. The original hint referred to the lost chunk.
func TestResetInALostChunk(t *testing.T) {
	s := blockgen.Series{Labels: labels.FromStrings("a", "b")}
	h := tsdbutil.GenerateTestHistogram(3)
	for i, header := range []chunkenc.CounterResetHeader{
		chunkenc.UnknownCounterReset, chunkenc.CounterReset, chunkenc.NotCounterReset,
	} {
		c := chunkenc.NewHistogramChunk()
		app, err := c.Appender()
		require.NoError(t, err)
		_, _, _, err = app.AppendHistogram(nil, 0, int64(i), h, false)
		require.NoError(t, err)
		c.Bytes()[2] = c.Bytes()[2]&^chunkenc.CounterResetHeaderMask | byte(header)
		s.Chunks = append(s.Chunks, blockgen.Chunk{
			MinTime: int64(i), MaxTime: int64(i), Encoding: c.Encoding(), Data: c.Bytes(), Samples: 1,
		})
	}
	b, err := blockgen.Build(blockgen.Options{ULID: blockgen.ULID(1, 1), MaxTime: 3}, []blockgen.Series{s})
	require.NoError(t, err)
	w := &fixture{bkt: bucket.NewInMemory(), block: b, dir: t.TempDir()}
	second := segmentHeader + len(blockreader.NewRecord(chunkOf(t, s.Chunks[0])).All)
	w.replaceFiles(t, map[string][]byte{block.SegmentName(1): flipped(w.file(t, block.SegmentName(1)), second+5)})
	res, err := Run(t.Context(), Config{Merge: merge.Config{Scratch: w.dir}}, w.bkt, w.request())
	require.NoError(t, err)
	require.EqualValues(t, 1, res.Report.Lost.Chunks)

	repaired := &fixture{bkt: w.bkt, block: &blockgen.Block{Entry: res.Block}}
	c, _ := repaired.read(t)
	left := c.series[s.Labels.String()]
	require.Len(t, left, 2)
	require.Equal(t, chunkenc.UnknownCounterReset, left[1].Chunk.(*chunkenc.HistogramChunk).GetCounterResetHeader())
}
