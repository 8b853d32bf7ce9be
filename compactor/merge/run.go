package merge

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/timelist"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/tenant"
)

// Bounds of the read-ahead windows, in bytes.
const (
	minWindow      = 64 << 10
	maxIndexWindow = 2 << 20
	maxChunkWindow = 8 << 20
)

// run holds the state of one call of Run.
type run struct {
	ctx      context.Context //nolint:containedctx // lives as long as the call
	cfg      Config
	bkt      bucket.Bucket
	tenant   string
	job      Job
	progress *Progress
	// sabotage lets tests modify the merger and its sink before the merge starts.
	sabotage func(*merger)

	mint, maxt int64 // half-open time range of all inputs
	retrier    retrier
	inputs     []*input
	chunks     int64 // total size of the inputs' chunk segments in bytes
	out        *output
	reading    sync.WaitGroup
}

func (j *run) prepare() error {
	j.retrier.began = time.Now()
	if j.progress == nil {
		j.progress = &Progress{}
	}
	j.cfg.SegmentBytes = cmp.Or(j.cfg.SegmentBytes, defaultSegmentBytes)
	j.cfg.ReadBytes = cmp.Or(j.cfg.ReadBytes, defaultReadBytes)
	j.cfg.MaxSymbolBytes = cmp.Or(j.cfg.MaxSymbolBytes, DefaultSymbolBytes)

	if err := tenant.ValidateID(j.tenant); err != nil {
		return err
	}
	if len(j.job.Inputs) == 0 {
		return errkind.New(errkind.Invalid, "merge job has no input blocks")
	}

	j.mint, j.maxt = math.MaxInt64, math.MinInt64
	ids := map[ulid.ULID]bool{j.job.ULID: true}
	for i, b := range j.job.Inputs {
		if ids[b.ULID] {
			return errkind.New(errkind.Invalid,
				"block %s appears twice in the job; the input blocks of a compaction must be distinct", b.ULID)
		}
		ids[b.ULID] = true
		j.mint, j.maxt = min(j.mint, b.MinTime), max(j.maxt, b.MaxTime)
		j.inputs = append(j.inputs, &input{Block: b, number: i})
	}
	j.inputs[0].salvage = j.job.Salvage
	return nil
}

func (j *run) do() (result *Result, err error) {
	err = j.inScratchDir(func(dir string) error {
		result, err = j.runIn(dir)
		return err
	})
	return result, err
}

// inScratchDir calls work with an empty scratch directory, and then releases all resources of the job.
func (j *run) inScratchDir(work func(dir string) error) error {
	var cancel context.CancelFunc
	j.ctx, cancel = context.WithCancel(j.ctx)
	defer cancel()
	if err := j.prepare(); err != nil {
		return err
	}

	dir := filepath.Join(j.cfg.Scratch, "merge-"+j.job.ULID.String())
	if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o750)); err != nil {
		return errkind.Transient(err)
	}

	err := work(dir)
	cancel() // Abort the read-ahead requests that are still in flight.
	j.reading.Wait()
	if stop := j.inputs[0].stop; stop != nil {
		stop()
	}
	if j.out != nil {
		j.out.abandon()
	}

	j.progress.setPhase("done")
	if removed := os.RemoveAll(dir); err == nil {
		err = errkind.Transient(removed)
	}
	return err
}

// runIn executes the compaction job, using the empty directory dir for scratch files.
func (j *run) runIn(dir string) (*Result, error) {
	if err := j.open(dir); err != nil {
		return nil, j.confirmCorruption(err)
	}
	if j.job.SplitInto != 0 {
		return j.split(dir)
	}
	m, err := j.merge(dir)
	if err != nil {
		return nil, j.confirmCorruption(err)
	}

	if err := j.account(m); err != nil {
		return nil, err
	}
	if !m.result.Empty {
		m.result.Block, err = j.complete(&m.totals[0])
	}
	return &m.result, err
}

// open opens the input blocks of the compaction. It checks that their time lists fit into memory, and
// that the local disk has enough space for the output.
func (j *run) open(dir string) error {
	// Each stream holds two windows: one is read while the next is fetched.
	perInput := j.cfg.ReadBytes / int64(len(j.job.Inputs)) / 2
	forIndex := min(max(minWindow, perInput/4), maxIndexWindow)
	forChunks := min(max(minWindow, perInput-forIndex), maxChunkWindow)

	total, largest, indexTotal := int64(0), int64(0), int64(0)
	for _, in := range j.inputs {
		if in.salvage != nil {
			in.next, in.stop = iter.Pull2(in.salvage.Series)
			largest = max(largest, in.IndexBytes)
			continue
		}
		if err := j.openInput(in, forIndex, forChunks); err != nil {
			return err
		}
		largest, indexTotal = max(largest, in.index.Size), indexTotal+in.index.Size
		total += in.toc.LabelIndices
		for _, f := range in.chunks.Files {
			total += f.Size
			j.chunks += f.Size
		}
	}

	if err := j.reserveLists(); err != nil {
		return err
	}

	j.progress.update(func(s *Snapshot) { s.BytesTotal = total })
	// The inputs share most series, so the output's index is about the largest input index plus the
	// chunk references of the other inputs.
	need := largest + (indexTotal-largest)/4
	return fsutil.RequireSpace(dir, need*11/5, j.cfg.MinFreeBytes)
}

// reserveLists subtracts the time lists of the packed inputs from the memory for symbols, because both
// stay in memory during the job. It returns a *TooLarge error if the lists need more than half.
func (j *run) reserveLists() error {
	size := int64(0)
	for _, in := range j.inputs {
		if in.Packed && in.chunks != nil && len(in.chunks.Files) > 0 {
			size += min(in.chunks.Files[0].Size, timelist.MaxFileBytes)
		}
	}
	if limit := j.cfg.MaxSymbolBytes / 2; size > limit {
		return &TooLarge{"the in-memory table of shared timestamps (see compactor.memory_fraction)", size, limit}
	}
	j.cfg.MaxSymbolBytes -= size
	return nil
}

func (j *run) merge(dir string) (*merger, error) {
	j.out = j.newOutput(dir, block.Prefix(j.tenant, j.job.ULID))
	if j.job.packs() {
		j.out.shareTimestamps()
	}
	if err := j.out.openIndexes(j.mint, j.maxt); err != nil {
		return nil, err
	}
	m := j.newMerger(j.out, 1)
	if err := j.symbols(m); err != nil {
		return nil, err
	}
	if err := j.mergeSeries(m); err != nil {
		return nil, err
	}

	m.symbols = nil
	if m.result.Empty = m.result.OutputSamples == 0 && m.shard.Count == 1; m.result.Empty {
		return m, nil
	}
	j.progress.setPhase(PhaseIndex)
	return m, j.out.finish()
}

func (j *run) newMerger(out sink, outputs int) *merger {
	m := &merger{
		inputs: j.inputs, out: out, encode: encodeChunks, progress: j.progress, totals: make([]outputTotals, outputs),
	}
	m.active, m.pack = j.converts(), j.job.packs()
	m.shard, _ = manifest.ParseShard(j.job.Shard)
	m.filters = j.job.Salvage != nil && m.shard.Count > 1
	if j.sabotage != nil {
		j.sabotage(m)
	}
	return m
}

// mergeSeries passes all series to the sink of m, and then releases the read buffers.
func (j *run) mergeSeries(m *merger) error {
	j.progress.setPhase("series")
	if err := m.mergeAll(j.ctx); err != nil {
		return err
	}
	j.reading.Wait()
	for _, in := range j.inputs {
		in.index, in.chunks, in.lists, in.table = nil, nil, nil, nil
	}
	m.bytes, m.samples, m.pending = nil, nil, nil
	m.converter = converter{}
	return nil
}

// readSymbols prepares m for reading series. It reports whether the job may remove samples.
func (j *run) readSymbols(m *merger) (deletes bool, err error) {
	j.progress.setPhase("symbols")
	if deletes, err = j.prepareDeletions(m); err == nil {
		m.symbols, err = mergeSymbols(j.inputs, j.cfg.MaxSymbolBytes)
	}
	return deletes, err
}

// symbols merges the symbol tables (label names and values) of the input blocks and writes the
// result to the output index. Symbols that occur only in deleted series are not written. They
// remain in m.symbols, because they are needed to read the input blocks.
func (j *run) symbols(m *merger) error {
	deletes, err := j.readSymbols(m)
	var used []bool
	if err == nil && deletes {
		used, err = m.usedSymbols(j.ctx)
	}
	if err != nil {
		return err
	}
	return j.out.addSymbols(m.symbols, func(i int) bool { return used == nil || used[i] })
}

// account checks that a compaction has lost no data. Every input series, chunk and sample must have
// been written, deduplicated or deleted. It also checks the counts read from each input block against
// those in the tenant's manifest.
func (j *run) account(m *merger) error {
	r := &m.result
	var reasons []string
	if sum := r.OutputSamples + r.Duplicates + r.Deleted; r.InputSamples != sum {
		reasons = append(reasons, fmt.Sprintf("read %d samples, but wrote %d, dropped %d as duplicates and deleted %d",
			r.InputSamples, r.OutputSamples, r.Duplicates, r.Deleted))
	}

	for _, in := range j.inputs {
		if !in.done || in.seriesRead != in.seriesUsed || in.chunksRead != in.chunksUsed {
			reasons = append(reasons, fmt.Sprintf("block %s: merged only %d of %d series and %d of %d chunks",
				in.ULID, in.seriesUsed, in.seriesRead, in.chunksUsed, in.chunksRead))
		}
	}
	if len(reasons) > 0 {
		return &OutputMismatch{Reasons: reasons}
	}

	for _, in := range j.inputs {
		// Blocks from old versions of other programs have no recorded counts to compare with.
		if in.salvage != nil || in.Samples == 0 && in.Series == 0 {
			continue
		}
		if in.Series != in.seriesRead || in.Chunks != in.chunksRead || in.Samples != in.samplesUsed {
			return in.corruption(block.MetaName, -1,
				"manifest lists %d series, %d chunks and %d samples, but the block has %d, %d and %d",
				in.Series, in.Chunks, in.Samples, in.seriesRead, in.chunksRead, in.samplesUsed)
		}
	}
	return nil
}

// complete verifies the block of j.out, uploads its meta.json and returns its manifest entry.
func (j *run) complete(expected *outputTotals) (b manifest.Block, _ error) {
	meta, err := block.NewMeta(j.describe(expected))
	if err != nil {
		return b, errkind.Wrap(errkind.Invalid, err)
	}
	meta.Duramen.ParentsDeletedThrough = map[ulid.ULID]uint64{}
	for _, in := range j.inputs {
		if in.DeletedThrough > 0 && !in.FromCompactor() {
			meta.Duramen.ParentsDeletedThrough[in.ULID] = in.DeletedThrough
		}
	}
	data, err := meta.Marshal()
	if err != nil {
		return b, err
	}

	j.progress.setPhase("verify")
	if err := j.verify(data, expected.blockTotals); err != nil {
		return b, err
	}
	body := func() io.Reader { return bytes.NewReader(data) }
	if err := j.out.put(block.MetaName, body, int64(len(data))); err != nil {
		return b, err
	}

	b = meta.ManifestBlock(int64(len(data)))
	b.SeriesIndexBytes, b.DirectoryBytes = j.out.seriesIndex.Bytes, j.out.seriesIndex.DirectoryBytes
	return b, nil
}

func (j *run) describe(expected *outputTotals) block.MetaOptions {
	d := block.MetaOptions{
		Writer: j.job.Writer, DeletedThrough: j.job.DeletedThrough, Labels: j.job.Labels, Shard: j.out.shard,
	}
	d.TSDB.ULID, d.TSDB.MinTime, d.TSDB.MaxTime = j.out.id, j.mint, j.maxt
	d.TSDB.Stats = tsdb.BlockStats{
		NumSeries: expected.series, NumChunks: expected.chunks, NumSamples: expected.samples,
		NumFloatSamples: expected.floats, NumHistogramSamples: expected.samples - expected.floats,
	}

	c := &d.TSDB.Compaction
	c.Level = max(1, j.job.Level)
	if !slices.ContainsFunc(j.inputs, func(in *input) bool { return !in.OutOfOrder }) {
		c.SetOutOfOrder() // If all inputs are out-of-order blocks, the output also overlaps other blocks.
	}
	for _, b := range j.job.Inputs {
		c.Sources = append(c.Sources, b.Sources...)
		c.Parents = append(c.Parents, tsdb.BlockDesc{ULID: b.ULID, MinTime: b.MinTime, MaxTime: b.MaxTime})
	}
	slices.SortFunc(c.Sources, ulid.ULID.Compare)
	c.Sources = slices.Compact(c.Sources)
	slices.SortFunc(c.Parents, func(a, b tsdb.BlockDesc) int {
		return cmp.Or(cmp.Compare(a.MinTime, b.MinTime), a.ULID.Compare(b.ULID))
	})

	for _, s := range j.out.uploaded {
		if s.name != block.SeriesIndexName {
			d.Files = append(d.Files, block.File{Name: s.name, SizeBytes: s.size})
		}
		if s.name == block.IndexName && j.job.packs() {
			d.Packed, d.UnpackedBytes = true, s.size+expected.unpackedBytes
		}
	}
	return d
}

// confirmCorruption checks whether a failed merge was caused by a corrupt input block or only by a
// transfer error. It reads the suspected blocks again and returns the error that the job should
// fail with.
func (j *run) confirmCorruption(err error) error {
	var d *CorruptInput
	var mismatch *OutputMismatch
	switch {
	case j.ctx.Err() != nil:
		return j.ctx.Err()
	case errors.As(err, &mismatch):
		return cmp.Or(j.inspect(j.inputs...), err)
	case !errors.As(err, &d) || d.File == "":
		return err
	}

	i := slices.IndexFunc(j.inputs, func(in *input) bool { return in.ULID == d.ULID })
	found := j.inspect(j.inputs[i])
	if found != nil && errkind.Of(found) != errkind.Corrupt {
		return found
	}
	d.Unconfirmed = found == nil
	return err
}
