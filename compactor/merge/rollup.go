package merge

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/internal/errkind"
)

// ErrOutsideBlock means that a week cannot have a rollup. Old Prometheus releases wrote samples outside
// their block's time range. Whether a query sees these samples depends on the range of the query.
var ErrOutsideBlock = errors.New("samples lie outside the time range of their block")

// Rollup builds the rollup of one week, uploads it and verifies it. The ULID, the time range and the
// interval of r must be set. Rollup returns r with the other fields that the manifest needs.
// If r.Shard is set, the rollup omits the series of other shards. r.Packed selects the format.
//
// The rollup summarizes the samples that a query over the inputs returns, but ignores deletions. The
// inputs may have different external labels and shards, and may extend beyond the week. Rollup streams
// them, and holds the chunks of one series at a time. It returns the errors of Run, or ErrOutsideBlock.
func Rollup(
	ctx context.Context, cfg Config, bkt bucket.Bucket, tenantID string, r manifest.Rollup, inputs []manifest.Block,
	progress *Progress,
) (manifest.Rollup, error) {
	newEncoder := rollup.NewEncoder
	if r.Packed {
		newEncoder = rollup.NewPackedEncoder
	}
	j := &rollupRun{
		run:     run{ctx: ctx, cfg: cfg, bkt: bkt, tenant: tenantID, progress: progress},
		entry:   r,
		shard:   r.HashShard(),
		encoder: newEncoder(time.Duration(r.Interval) * time.Millisecond),
	}
	j.job = Job{ULID: r.ULID, Inputs: inputs}
	if err := j.inScratchDir(j.build); err != nil {
		return manifest.Rollup{}, fmt.Errorf("build rollup %s from %d blocks: %w", r.ULID, len(inputs), err)
	}
	return j.entry, nil
}

// rollupRun holds the state of one call of Rollup.
type rollupRun struct {
	run

	entry   manifest.Rollup
	shard   manifest.HashShard
	encoder *rollup.Encoder
	decoder blockreader.Decoder

	// These fields belong to the current series.
	samples     chunkenc.Iterator
	points      []promql.FPoint
	seriesBytes int64 // size of the chunks that are held in memory
}

func (j *rollupRun) build(dir string) (err error) {
	j.mint, j.maxt = j.entry.MinTime, j.entry.MaxTime
	if err := j.open(dir); err != nil {
		return err
	}
	j.out = j.newOutput(dir, block.RollupPrefix(j.tenant, j.entry.ULID))
	if j.entry.Packed {
		j.out.shareTimestamps()
	}
	if err := j.out.openSeriesIndex(j.mint, j.maxt); err != nil {
		return err
	}

	j.progress.setPhase("series")
	if err := j.walkLabeled(j.addSeries); err != nil {
		return err
	}
	j.reading.Wait()
	for _, in := range j.inputs {
		if in.Series != 0 && in.Series != in.seriesRead {
			return in.corruption(block.IndexName, -1, "manifest lists %d series, but the block has %d",
				in.Series, in.seriesRead)
		}
		j.entry.Blocks = append(j.entry.Blocks, in.ULID)
		in.index, in.chunks, in.lists = nil, nil, nil
	}

	j.progress.setPhase(PhaseIndex)
	if err := j.out.finishSeries(); err != nil {
		return err
	}
	for _, segment := range j.out.uploaded {
		j.entry.SizeBytes += segment.size
	}
	j.entry.SeriesIndexBytes, j.entry.DirectoryBytes = j.out.seriesIndex.Bytes, j.out.seriesIndex.DirectoryBytes
	if err := j.out.putFile(block.SeriesIndexName); err != nil {
		return err
	}

	j.progress.setPhase("verify")
	src := source{blockcheck.RollupInBucket(j.bkt, j.tenant, j.entry.ULID), j.retrier, j.progress.addVerified, nil}
	err = blockcheck.CheckRollup(j.ctx, src, &j.entry)
	if err != nil && errkind.Of(err) == errkind.Corrupt {
		return &OutputMismatch{Reasons: []string{err.Error()}}
	}
	return err
}

// addSeries merges the copies of one series as a query does, and writes their summary.
func (j *rollupRun) addSeries(copies []labeledSeries) (err error) {
	lset := copies[0].lset
	if j.shard.Count > 1 && !j.shard.Has(labels.StableHash(lset)) {
		return nil
	}
	defer func() {
		if p := recover(); p != nil { // The decoders can panic on malformed data that has a valid checksum.
			err = fmt.Errorf("summarize series %s: %v", lset, p)
		}
	}()

	sources, err := j.readSources(copies)
	if err != nil {
		return err
	}
	days, count, err := j.summarize(lset.Get(labels.MetricName), sources)
	if err != nil {
		return fmt.Errorf("summarize series %s: %w", lset, err)
	}
	if count == 0 {
		return nil
	}

	summarized := 0
	for _, day := range days {
		n, err := rollup.Verify(day.Chunk.Bytes())
		if err != nil {
			return &OutputMismatch{Reasons: []string{fmt.Sprintf("series %s: %v", lset, err)}}
		}
		summarized += n
		if err := j.out.chunk(blockreader.NewRecord(day.Chunk), day.MinTime, day.MaxTime); err != nil {
			return err
		}
	}
	if summarized != count {
		reason := fmt.Sprintf("series %s has %d samples, but its rollup has %d", lset, count, summarized)
		return &OutputMismatch{Reasons: []string{reason}}
	}

	j.entry.Series++
	j.entry.Chunks += uint64(len(days))
	j.entry.Samples += uint64(count) //nolint:gosec // not negative
	j.progress.update(func(s *Snapshot) { s.Series, s.Samples = j.entry.Series, j.entry.Samples })
	return j.out.series(lset)
}

// readSources returns the chunks of a series in each block. External labels can give several series of
// one block the same labels. They are merged first, because a query gives each block one vote in a conflict.
func (j *rollupRun) readSources(copies []labeledSeries) (sources [][]chunks.Meta, err error) {
	j.seriesBytes = 0
	byBlock := make([][]storage.ChunkSeries, len(j.inputs))
	for _, s := range copies {
		metas, err := j.readChunks(s)
		if err != nil {
			return nil, err
		}
		byBlock[s.in.number] = append(byBlock[s.in.number], listedChunks(metas...))
	}

	for _, series := range byBlock {
		if len(series) == 0 {
			continue
		}
		metas, err := storage.ExpandChunks(samplemerge.ChunkSeries(series...).Iterator(nil))
		if err != nil {
			return nil, fmt.Errorf("merge series %s: %w", copies[0].lset, err)
		}
		sources = append(sources, metas)
	}
	return sources, nil
}

// summarize encodes the samples of the week. sources holds the chunks of the series in each block.
func (j *rollupRun) summarize(name string, sources [][]chunks.Meta) (days []chunks.Meta, count int, err error) {
	if j.decodeFloats(sources) {
		days, err = j.encoder.EncodeFloats(name, j.points)
		return days, len(j.points), err
	}
	series := make([]storage.ChunkSeries, len(sources))
	for i, metas := range sources {
		series[i] = listedChunks(metas...)
	}
	j.samples = samplemerge.Samples(samplemerge.ChunkSeries(series...), j.mint, j.maxt-1).Iterator(j.samples)
	return j.encoder.Encode(name, j.samples)
}

// maxDecodedPoints limits the memory of decodeFloats. It covers a week with one sample per second.
const maxDecodedPoints = 1 << 20

// decodeFloats decodes a series into j.points if it consists of consecutive float chunks within the week,
// as most series do. It returns false if iterators must read the series. They also report corrupt chunks.
func (j *rollupRun) decodeFloats(sources [][]chunks.Meta) bool {
	j.points = j.points[:0]
	previous := j.mint - 1
	for _, metas := range sources {
		for _, c := range metas {
			points, ok, _ := j.decoder.Floats(c.Chunk.Encoding(), c.Chunk.Bytes())
			if !ok || len(points) == 0 || points[0].T <= previous || len(j.points) > maxDecodedPoints {
				return false
			}
			j.points = append(j.points, points...)
			previous = points[len(points)-1].T
		}
	}
	return previous < j.maxt
}

// readChunks returns the chunks of s that overlap the week, sorted and without overlaps.
func (j *rollupRun) readChunks(s labeledSeries) ([]chunks.Meta, error) {
	metas, ordered := make([]chunks.Meta, 0, len(s.chunks)), true
	for _, c := range s.chunks {
		if c.MinTime < s.in.MinTime || c.MaxTime >= s.in.MaxTime {
			return nil, fmt.Errorf("block %s: %w", s.in.ULID, ErrOutsideBlock)
		}
		if c.MaxTime < j.mint || c.MinTime >= j.maxt {
			continue
		}
		r, err := s.in.record(c)
		if err != nil {
			return nil, err
		}
		if !r.Intact() {
			return nil, s.in.corruptChunk(c, blockreader.ErrChecksum)
		}
		if j.seriesBytes += int64(len(r.All)); j.seriesBytes > j.cfg.MaxSymbolBytes/2 {
			return nil, &TooLarge{"one week of the series " + s.lset.String(), j.seriesBytes, j.cfg.MaxSymbolBytes / 2}
		}
		chunk, err := packchunk.FromData(r.Encoding(), slices.Clone(r.Data()))
		if err != nil {
			return nil, s.in.corruptChunk(c, err)
		}
		ordered = ordered && (len(metas) == 0 || metas[len(metas)-1].MaxTime < c.MinTime)
		metas = append(metas, chunks.Meta{MinTime: c.MinTime, MaxTime: c.MaxTime, Chunk: chunk})
	}
	if ordered {
		return metas, nil
	}

	// Merge the chunks first, so that the series has only one vote in a conflict with other blocks.
	parts := make([]storage.ChunkSeries, len(metas))
	for i, m := range metas {
		parts[i] = listedChunks(m)
	}
	return storage.ExpandChunks(samplemerge.ChunkSeries(parts...).Iterator(nil))
}

func listedChunks(metas ...chunks.Meta) storage.ChunkSeries {
	return &storage.ChunkSeriesEntry{ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator {
		return storage.NewListChunkSeriesIterator(metas...)
	}}
}
