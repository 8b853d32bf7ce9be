package merge

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cespare/xxhash/v2"
	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunks"
	tsdbindex "github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/seriesindex"
	"github.com/duramendb/duramen/chunkstore/timelist"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
)

// segmentHeader is the header of a chunk segment file: the magic number, the format version and
// three bytes of padding.
const segmentHeader = "\x85\xbd\x40\xdd\x01\x00\x00\x00"

// uploadedObject records the size and hash of an uploaded object of the output block.
type uploadedObject struct {
	name string
	size int64
	sum  uint64
}

// output writes the block that a compaction produces. Chunk segment files are uploaded as they fill
// up. The TSDB index and Duramen's additional series index are written to a scratch directory and
// uploaded at the end.
type output struct {
	ctx      context.Context //nolint:containedctx // lives as long as the job
	cfg      Config
	bkt      bucket.Bucket
	id       ulid.ULID
	shard    string
	prefix   string // key prefix of the block's objects
	dir      string // scratch directory of this job
	progress *Progress
	retrier

	index  *tsdbindex.Writer  // nil for a rollup
	cancel context.CancelFunc // aborts the index writer
	file   *os.File           // series index file
	buffer *bufio.Writer
	pages  *seriesindex.Builder

	maxChunkBytes int64 // upper bound on chunk bytes, not counting growth from re-encoding
	segment       []byte
	spare         []byte
	sending       chan error       // nil if no upload is in progress
	uploaded      []uploadedObject // segments first
	lists         *timelist.Table  // nil unless the output is packed and its list files are not uploaded yet

	metas  []chunks.Meta
	places []seriesindex.Chunk
	added  uint64

	seriesIndex block.SeriesIndex
}

// newOutput returns a writer for the block or rollup with the given key prefix. The writer keeps its
// local files in dir. The caller must call its abandon method.
func (j *run) newOutput(dir, prefix string) *output {
	return &output{
		ctx: j.ctx, cfg: j.cfg, bkt: j.bkt, id: j.job.ULID, shard: j.job.Shard, prefix: prefix, dir: dir,
		progress: j.progress, retrier: j.retrier, maxChunkBytes: j.chunks, cancel: func() {},
	}
}

// listsPerSegment relates Config.SegmentBytes to the size limit of a list file. The lists then take at most
// SegmentBytes of memory.
const listsPerSegment = 4

// shareTimestamps makes the output store equal timestamps once. It must precede all chunks.
func (o *output) shareTimestamps() {
	o.lists = timelist.NewTable(o.cfg.SegmentBytes / listsPerSegment)
	// The lists and two segments together must fit into the memory of two plain segments.
	o.cfg.SegmentBytes /= 2
	o.uploaded = make([]uploadedObject, timelist.Files) // finishLists fills in these entries.
}

// finishLists uploads the list files of a packed output.
func (o *output) finishLists() error {
	if o.lists == nil {
		return nil
	}
	body := o.lists.File()
	for i := range timelist.Files {
		file := uploadedObject{block.SegmentName(i + 1), int64(len(body)), xxhash.Sum64(body)}
		if err := o.put(file.name, func() io.Reader { return bytes.NewReader(body) }, file.size); err != nil {
			return err
		}
		o.uploaded[i] = file
		o.progress.addWritten(file.size)
	}
	o.lists = nil
	return nil
}

// openIndexes creates the TSDB index and the series index of a block with the given time range.
func (o *output) openIndexes(mint, maxt int64) (err error) {
	if err := o.openSeriesIndex(mint, maxt); err != nil {
		return err
	}
	var child context.Context
	child, o.cancel = context.WithCancel(o.ctx)
	o.index, err = tsdbindex.NewWriter(child, filepath.Join(o.dir, block.IndexName))
	return errkind.Transient(err)
}

func (o *output) openSeriesIndex(mint, maxt int64) (err error) {
	if o.file, err = os.Create(filepath.Join(o.dir, block.SeriesIndexName)); err != nil {
		return errkind.Transient(err)
	}
	o.buffer = bufio.NewWriterSize(o.file, 256<<10)
	o.pages, err = seriesindex.NewBuilder(o.buffer, mint, maxt)
	return errkind.Transient(err)
}

// addSymbols writes the used elements of the sorted symbols to the index. It must precede all series.
func (o *output) addSymbols(symbols []string, used func(i int) bool) error {
	for i, s := range symbols {
		if !used(i) {
			continue
		}
		if err := o.indexError(o.index.AddSymbol(s)); err != nil {
			return err
		}
	}
	return nil
}

// indexError classifies an error of the index writer as a cancellation, a size limit, a disk
// failure or invalid data.
func (o *output) indexError(err error) error {
	switch {
	case err == nil, o.ctx.Err() != nil:
		return errors.Join(o.ctx.Err())
	case errors.Is(err, tsdbindex.ErrIndexExceeds64GiB), errors.Is(err, tsdbindex.ErrSymbolTableTooLarge),
		errors.Is(err, tsdbindex.ErrPostingsOffsetTableTooLarge):
		return &TooLarge{Subject: err.Error()}
	}
	var onDisk *fs.PathError
	if errors.As(err, &onDisk) {
		return errkind.Transient(fmt.Errorf("write index: %w", err))
	}
	// Usually data that is out of order.
	return &OutputMismatch{Reasons: []string{fmt.Sprintf("index writer rejected the data: %v", err)}}
}

func (o *output) chunk(r blockreader.Record, mint, maxt int64) error {
	var list timelist.Ref
	if o.lists != nil {
		r, list = o.lists.Share(r)
	}
	if len(o.segment) > len(segmentHeader) && int64(len(o.segment)+len(r.All)) > o.cfg.SegmentBytes {
		if err := o.flush(); err != nil {
			return err
		}
	}

	if len(o.segment) == 0 {
		if o.segment == nil {
			o.segment = make([]byte, 0, min(o.cfg.SegmentBytes, o.maxChunkBytes)+int64(len(r.All)))
		}
		o.segment = append(o.segment, segmentHeader...)
	}

	n, off := len(o.uploaded), len(o.segment)
	o.segment = append(o.segment, r.All...)
	o.places = append(o.places, seriesindex.Chunk{
		MinTime: mint, MaxTime: maxt,
		//nolint:gosec // SegmentBytes is far below 4 GiB
		Segment: uint32(n), Offset: uint32(off), Length: uint32(len(r.All)), List: uint32(list),
	})
	return nil
}

// checkSpaceEvery is the number of series written between two checks of the free disk space.
const checkSpaceEvery = 4096

func (o *output) series(lset labels.Labels) error {
	if o.index != nil {
		for _, c := range o.places {
			ref := chunks.NewBlockChunkRef(uint64(c.Segment), uint64(c.Offset))
			o.metas = append(o.metas, chunks.Meta{Ref: chunks.ChunkRef(ref), MinTime: c.MinTime, MaxTime: c.MaxTime})
		}
		if err := o.indexError(o.index.AddSeries(storage.SeriesRef(o.added), lset, o.metas...)); err != nil {
			return err
		}
	}
	if err := o.pages.Add(lset, o.places); err != nil {
		return errkind.Transient(err)
	}
	o.metas, o.places = o.metas[:0], o.places[:0]
	if o.added++; o.added%checkSpaceEvery == 0 {
		return o.checkSpace()
	}
	return nil
}

// indexSize returns the current size in bytes of the output block's index file. It returns a
// *TooLarge error if the size exceeds the configured MaxIndexBytes.
func (o *output) indexSize() (int64, error) {
	size := fileBytes(filepath.Join(o.dir, block.IndexName))
	if limit := o.cfg.MaxIndexBytes; limit > 0 && size > limit {
		return size, &TooLarge{Subject: "the index", Bytes: size, Max: limit}
	}
	return size, nil
}

// checkSpace returns an error if the new block's index is too large, or if the local disk has too
// little space to write the rest of the index.
func (o *output) checkSpace() error {
	size, err := o.indexSize()
	if err != nil {
		return err
	}
	// Finishing the index takes about as much space as its series section, and briefly as much
	// again.
	return fsutil.RequireSpace(o.dir, size, o.cfg.MinFreeBytes)
}

// flush starts uploading the buffered chunk segment file in the background. It first waits for the
// upload of the previous file to finish.
func (o *output) flush() error {
	if len(o.segment) == 0 {
		return nil
	}
	if err := o.wait(); err != nil {
		return err
	}

	name, body := block.SegmentName(len(o.uploaded)+1), o.segment
	o.segment, o.spare = o.spare[:0], body
	o.uploaded = append(o.uploaded, uploadedObject{name, int64(len(body)), xxhash.Sum64(body)})
	done := make(chan error, 1)
	o.sending = done
	newBody := func() io.Reader { return bytes.NewReader(body) }
	go func() { done <- o.put(name, newBody, int64(len(body))) }() // output.wait waits for this goroutine.
	return nil
}

// wait blocks until the segment upload in progress, if any, has finished, and returns its error.
func (o *output) wait() error {
	if o.sending == nil {
		return nil
	}
	err := <-o.sending
	o.sending = nil
	if err == nil {
		o.progress.addWritten(int64(len(o.spare)))
	}
	return err
}

// put uploads one file of the output block and confirms that it exists in the bucket. After a
// failure, only this file is retried. The body function must return a new reader for the whole
// content on each call.
func (o *output) put(name string, body func() io.Reader, size int64) error {
	return o.retry(o.ctx, func() error { return block.Put(o.ctx, o.bkt, o.prefix+name, body(), size) })
}

// finishChunks uploads the last chunk segment and releases the segment buffers.
func (o *output) finishChunks() error {
	if err := o.flush(); err != nil {
		return err
	}
	if err := o.wait(); err != nil {
		return err
	}
	o.segment, o.spare = nil, nil
	return o.finishLists()
}

// finishSeries uploads the last chunk segment and completes the series index on the local disk.
func (o *output) finishSeries() error {
	if err := o.finishChunks(); err != nil {
		return err
	}

	var segments []int64
	for _, s := range o.uploaded {
		segments = append(segments, s.size)
	}
	var err error
	o.seriesIndex.Bytes, o.seriesIndex.DirectoryBytes, err = o.pages.Finish(segments)
	if err == nil {
		err = o.buffer.Flush()
	}
	o.pages, o.buffer = nil, nil
	return errkind.Transient(err)
}

// finish uploads the remaining files of the new block: the last chunk segment, the TSDB index and
// Duramen's additional series index. It does not write meta.json.
func (o *output) finish() error {
	if o.added == 0 && len(o.uploaded) == 0 { // Prometheus cannot open a block without a chunks directory.
		o.segment = []byte(segmentHeader)
	}
	if err := o.finishSeries(); err != nil {
		return err
	}

	if err := o.checkSpace(); err != nil {
		return err
	}
	ix := o.index
	o.index = nil
	if err := o.indexError(ix.Close()); err != nil {
		return err
	}
	if _, err := o.indexSize(); err != nil {
		return err
	}

	for _, name := range []string{block.IndexName, block.SeriesIndexName} {
		if err := o.putFile(name); err != nil {
			return err
		}
	}
	return nil
}

func (o *output) putFile(name string) error {
	f, err := os.Open(filepath.Join(o.dir, name))
	if err != nil {
		return errkind.Transient(err)
	}
	size := fileBytes(f.Name())
	sum := xxhash.New()
	err = o.put(name, func() io.Reader {
		sum.Reset()
		return &block.CountingReader{
			Reader: io.TeeReader(io.NewSectionReader(f, 0, size), sum), Count: o.progress.addWritten,
		}
	}, size)
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	o.uploaded = append(o.uploaded, uploadedObject{name, size, sum.Sum64()})
	return nil
}

// abandon releases the resources used to write the output block. It aborts the index writer, waits
// for any pending upload, and closes the local files. Despite its name, it is also called after a
// successful compaction.
func (o *output) abandon() {
	o.cancel()
	_ = o.wait()
	if o.index != nil {
		_ = o.index.Close() // Its context is canceled, so it writes nothing more.
		o.index = nil
	}
	if o.file != nil {
		_ = o.file.Close() // If the job succeeded, the content was already read back.
	}
}

// fileBytes returns the size of a file, or 0 if the file cannot be found.
func fileBytes(name string) int64 {
	info, err := os.Stat(name)
	if err != nil {
		return 0
	}
	return info.Size()
}

const maxReasons = 5

// verify reads the output block back from the bucket and compares it with the expected totals.
func (j *run) verify(meta []byte, expected blockTotals) error {
	reasons, err := j.check(meta, expected)
	if err != nil || len(reasons) == 0 {
		return err
	}
	// The data may have been corrupted in transit. Only a mismatch that occurs twice is real.
	secondReasons, err := j.check(meta, expected)
	if err != nil || len(secondReasons) == 0 {
		return err
	}
	if err := j.compareUploaded(); err != nil {
		return err
	}
	return cmp.Or[error](j.inspect(j.inputs...), &OutputMismatch{Reasons: reasons})
}

// check verifies a compaction's output block by reading all of it back from the bucket. The
// "reasons" result describes any corruption, and any difference from the expected numbers of
// series, chunks and samples. A non-nil err means that the check could not be completed.
func (j *run) check(meta []byte, expected blockTotals) (reasons []string, err error) {
	id := j.out.id
	src := source{blockcheck.InBucket(j.bkt, j.tenant, id), j.retrier, func(int64) {}, meta}
	o := blockcheck.Options{Read: j.progress.addVerified, SumFloats: j.converts()}
	sum, err := blockcheck.Check(j.ctx, src, id, o, func(f blockcheck.Fault) {
		if len(reasons) < maxReasons {
			reasons = append(reasons, f.String())
		}
	})
	if err != nil {
		return nil, errkind.Transient(err)
	}
	if found := (blockTotals{sum.Series, sum.Chunks, sum.Samples(), sum.Sum, sum.FloatSum}); found != expected {
		reasons = append(reasons, fmt.Sprintf(
			"output block totals (series, chunks, samples, checksums) are %v, expected %v", found, expected))
	}
	if len(reasons) == 0 && sum.DirectoryBytes != j.out.seriesIndex.DirectoryBytes {
		reasons = append(reasons, "series index of the output is missing or unreadable")
	}
	return reasons, nil
}

// compareUploaded downloads each file of the newly compacted block, and checks that its size and
// hash match the data that was uploaded.
func (j *run) compareUploaded() error {
	for _, s := range j.out.uploaded {
		key := block.Key(j.tenant, j.out.id, s.name)
		body, err := j.bkt.Get(j.ctx, key)
		if err != nil {
			return errkind.Transient(fmt.Errorf("read %s: %w", key, err))
		}
		sum := xxhash.New()
		n, err := io.Copy(sum, &block.CountingReader{Reader: body, Count: j.progress.addVerified})
		if err := errors.Join(err, body.Close()); err != nil {
			return errkind.Transient(fmt.Errorf("read %s: %w", key, err))
		}
		if n != s.size || sum.Sum64() != s.sum {
			return errkind.New(errkind.Unavailable,
				"upload verification failed: object %s in the bucket differs from the uploaded data", key)
		}
	}
	return nil
}

// inspect reads the given input blocks completely and returns a CorruptInput error for the first
// corrupt one. It skips blocks that are already known to be corrupt and are being repaired. The
// bytes that it reads count toward the compaction job's progress.
func (j *run) inspect(inputs ...*input) error {
	for _, in := range inputs {
		if in.salvage != nil {
			continue
		}
		var found error
		o := blockcheck.Options{Read: j.progress.addVerified}
		_, err := blockcheck.Check(j.ctx, blockcheck.InBucket(j.bkt, j.tenant, in.ULID), in.ULID,
			o, func(f blockcheck.Fault) {
				found = cmp.Or(found, in.corruption(f.File, f.Offset, "%s", f))
			})
		if err = cmp.Or(errkind.Transient(err), found); err != nil {
			return err
		}
	}
	return nil
}

// blockTotals summarizes a block by its numbers of series, chunks and samples, and checksums of
// its content (see blockcheck.Summary). Compaction computes the expected totals from the input
// blocks. It then reads the new block back to verify that the totals match.
type blockTotals struct{ series, chunks, samples, sum, floatSum uint64 }

// outputTotals describes the data that the merger has passed to one output.
type outputTotals struct {
	blockTotals

	floats        uint64 // number of float samples
	unpackedBytes int64  // estimated size of the chunks and their index entries as XOR chunks
}

func (a *blockTotals) add(series uint64, mint, maxt int64, samples uint64, sum uint32) {
	a.chunks++
	a.samples += samples
	a.sum += blockcheck.ChunkSum(series, mint, maxt, samples, sum)
}
