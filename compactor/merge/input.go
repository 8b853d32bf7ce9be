package merge

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/timelist"
	"github.com/duramendb/duramen/internal/errkind"
)

// source reads a block from the bucket and retries failed requests within the job's retry budget.
type source struct {
	blockcheck.Source
	retrier

	read func(n int64) // called with the number of bytes of each read
	meta []byte        // served as meta.json for an output block that has none yet
}

// List implements blockcheck.Source.
func (s source) List(ctx context.Context) (files map[string]int64, err error) {
	err = s.retry(ctx, func() (err error) {
		files, err = s.Source.List(ctx)
		return err
	})
	if err == nil && s.meta != nil {
		files[block.MetaName] = int64(len(s.meta))
	}
	return files, errkind.Transient(err)
}

// ReadAt implements blockcheck.Source.
func (s source) ReadAt(ctx context.Context, name string, p []byte, off int64) error {
	if name == block.MetaName && s.meta != nil {
		if off > int64(len(s.meta)) || copy(p, s.meta[off:]) < len(p) {
			return io.ErrUnexpectedEOF
		}
		return nil
	}
	if err := s.retry(ctx, func() error { return s.Source.ReadAt(ctx, name, p, off) }); err != nil {
		return errkind.Transient(err)
	}
	s.read(int64(len(p)))
	return nil
}

// input is an input block of a merge. It is read sequentially: first the symbols, then the series
// with their chunks.
type input struct {
	manifest.Block

	number int
	index  *blockreader.File
	chunks *blockreader.Stream // one file per segment, indexed from 0
	lists  *timelist.Resolver
	toc    blockreader.TOC

	salvage *Salvage // nil unless the block is corrupt
	next    func() (SalvagedSeries, error, bool)
	stop    func()
	records []blockreader.Record // salvaged chunk data for list; replaces chunks

	table     []uint32 // maps each symbol reference to its reference in the merged table
	unapplied []bool   // for each deletion of the job, whether it applies to this block

	off    int64 // index offset of the next series
	refs   []uint32
	before []uint32
	list   []blockreader.Chunk
	done   bool

	// Number of series and chunks read from the index.
	seriesRead, chunksRead uint64
	// Number of series, chunks and samples processed by the merger.
	seriesUsed, chunksUsed, samplesUsed uint64

	// lastGroup and lastOrder identify the most recently copied chunk of the current series. See
	// merger.follows.
	lastGroup uint64
	lastOrder int
}

func (in *input) corruption(file string, off int64, format string, args ...any) error {
	return &CorruptInput{ULID: in.ULID, File: file, Offset: off, Err: fmt.Errorf(format, args...)}
}

// readError classifies an error from reading an input block of a compaction. Corrupt data and
// missing objects are reported as a CorruptInput error. Other errors are returned unchanged.
func (in *input) readError(file string, off int64, err error) error {
	var d blockreader.CorruptionError
	switch {
	case errors.As(err, &d):
		return in.corruption(file, off, "%w", err)
	case errors.Is(err, bucket.ErrNotFound):
		return in.corruption(file, -1, "%w", err)
	default:
		return err
	}
}

// openInput prepares an input block for reading. It lists the block's objects and reads the table
// of contents of its index. indexWindow and chunkWindow are the read-ahead sizes in bytes for the
// index and the chunks.
func (j *run) openInput(in *input, indexWindow, chunkWindow int64) error {
	src := source{blockcheck.InBucket(j.bkt, j.tenant, in.ULID), j.retrier, j.progress.AddRead, nil}
	sizes, err := src.List(j.ctx)
	if err != nil {
		return err
	}
	if len(sizes) == 0 {
		return in.corruption("", -1, "the block has no objects in the bucket")
	}
	for _, name := range []string{block.MetaName, block.IndexName} {
		if _, ok := sizes[name]; !ok {
			return in.corruption(name, -1, "object is missing")
		}
	}

	segments := block.SegmentsOf(sizes).Files()
	in.chunks = blockreader.NewStream(j.ctx, src, chunkWindow, &j.reading, segments...)
	in.lists = timelist.NewResolver(j.ctx, src, segments)
	in.index = &blockreader.File{Name: block.IndexName, Size: sizes[block.IndexName]}
	blockreader.NewStream(j.ctx, src, indexWindow, &j.reading, in.index)

	if in.toc, err = in.index.TOC(); err != nil {
		return in.readError(block.IndexName, -1, fmt.Errorf("read index table of contents: %w", err))
	}
	in.index.Until, in.off = in.toc.LabelIndices, in.toc.Series

	head, err := in.index.At(0, blockreader.HeaderBytes)
	if err != nil {
		return in.readError(block.IndexName, 0, err)
	}
	if binary.BigEndian.Uint32(head) != index.MagicIndex || head[4] != index.FormatV2 {
		return in.corruption(block.IndexName, 0, "invalid header, expected index format version %d", index.FormatV2)
	}
	return nil
}

// advance reads the next series. It sets in.done after the last series.
func (in *input) advance() error {
	if in.salvage != nil {
		return in.advanceSalvage()
	}
	off := blockreader.AlignUp(in.off, blockreader.SeriesAlign)
	if off >= in.toc.LabelIndices {
		in.done = true
		return nil
	}

	b, end, err := in.index.Series(off, in.toc.LabelIndices)
	if err != nil {
		return in.readError(block.IndexName, off, fmt.Errorf("read series: %w", err))
	}
	if err := in.decode(off, b); err != nil {
		return err
	}
	in.off = end
	in.count()
	return nil
}

func (in *input) count() {
	in.seriesRead++
	in.chunksRead += uint64(len(in.list))
}

// advanceSalvage reads the next series of a corrupt input block. The series comes from the data
// that the repair has recovered, not from the block's index.
func (in *input) advanceSalvage() error {
	s, err, more := in.next()
	if err != nil || !more {
		in.done = true
		return err
	}

	in.refs, in.list, in.records = in.refs[:0], s.Chunks, s.Records
	s.Labels.Range(func(l labels.Label) {
		for _, text := range []string{l.Name, l.Value} {
			if n, known := slices.BinarySearch(in.salvage.Symbols, text); known {
				in.refs = append(in.refs, in.table[n])
			}
		}
	})
	if len(in.refs) != 2*s.Labels.Len() {
		return errkind.New(errkind.Unavailable,
			"repair failed because two reads of the corrupt block returned different labels for series %s", s.Labels)
	}
	in.count()
	return nil
}

func (in *input) rewind() {
	if in.salvage != nil {
		in.stop()
		in.next, in.stop = iter.Pull2(in.salvage.Series)
	} else {
		in.index.Rewind()
	}
	in.off, in.done = in.toc.Series, false
	in.refs, in.before, in.list = in.refs[:0], in.before[:0], nil
	in.seriesRead, in.chunksRead = 0, 0
}

// decode parses the labels and chunk references of an index series entry whose checksum has been
// verified.
func (in *input) decode(off int64, b []byte) error {
	in.before, in.refs = in.refs, in.before[:0]
	d := blockreader.Cursor{B: b}
	for range d.Uvarint() {
		name, value := d.Uvarint(), d.Uvarint()
		if d.Err != nil || name >= uint64(len(in.table)) || value >= uint64(len(in.table)) {
			return in.corruption(block.IndexName, off, "series label refers to an unknown symbol")
		}
		n := in.table[name]
		if l := len(in.refs); l > 0 && in.refs[l-2] >= n {
			return in.corruption(block.IndexName, off, "series labels are out of order")
		}
		in.refs = append(in.refs, n, in.table[value])
	}

	if len(in.refs) == 0 {
		return in.corruption(block.IndexName, off, "series has no labels")
	}
	if slices.Compare(in.before, in.refs) >= 0 {
		return in.corruption(block.IndexName, off, "series are out of order")
	}
	var ok bool
	if in.list, ok = d.Chunks(in.list[:0]); !ok || len(d.B) > 0 {
		return in.corruption(block.IndexName, off, "malformed series entry")
	}
	for _, c := range in.list {
		if in.CannotContain(c.MinTime, c.MaxTime) {
			return in.corruption(block.IndexName, off, "chunk from %d to %d is outside the block's time range",
				c.MinTime, c.MaxTime)
		}
	}
	return nil
}

// record reads a chunk, with its shared timestamps. The caller must verify its checksum. The result
// is valid until the next call.
func (in *input) record(c blockreader.Chunk) (blockreader.Record, error) {
	if in.salvage != nil {
		return in.records[slices.Index(in.list, c)], nil
	}
	if c.Segment > len(in.chunks.Files) {
		return blockreader.Record{}, in.corruption(block.SegmentName(c.Segment), -1,
			"chunk segment is referenced by the index but missing")
	}
	r, err := in.chunks.Files[c.Segment-1].Record(c.Offset)
	if err == nil {
		r, _, err = in.lists.Join(r)
	}
	if err != nil {
		return r, in.readError(block.SegmentName(c.Segment), c.Offset, fmt.Errorf("read chunk: %w", err))
	}
	return r, nil
}

func (in *input) corruptChunk(c blockreader.Chunk, err error) error {
	return in.corruption(block.SegmentName(c.Segment), c.Offset, "%w", err)
}

// countSamples returns the sample count from the header of a chunk whose checksum has been
// verified.
func countSamples(r blockreader.Record) (int, error) {
	data, e := r.Data(), r.Encoding()
	floats := e == chunkenc.EncXOR || e == chunkenc.EncXOR2
	switch {
	case len(data) < 2 || len(data) == 2 && !floats:
		return 0, errors.New("chunk has no data")
	case e == packchunk.Encoding:
		n, _, err := packchunk.Header(data)
		return n, err
	case floats, e == chunkenc.EncHistogram, e == chunkenc.EncFloatHistogram:
		return int(binary.BigEndian.Uint16(data)), nil
	default:
		c, err := chunkenc.FromData(e, data)
		if err != nil {
			return 0, err
		}
		return c.NumSamples(), nil
	}
}

const (
	// The pause between retries starts at firstBackoff and doubles up to maxBackoff.
	firstBackoff = 100 * time.Millisecond
	maxBackoff   = 30 * time.Second

	// maxRetryTime bounds the retries of one request. It is shorter than the time after which the
	// compactor cancels a job as stalled.
	maxRetryTime = 15 * time.Minute
)

// retrier retries failed bucket requests of a merge job. It keeps retrying a request for at most as
// long as the job has been running so far, because restarting the job would cost that much time.
// The zero value does not retry.
type retrier struct{ began time.Time }

// retry calls the "try" callback until it succeeds, the time allowed for retries runs out, or ctx
// is done. An object that is missing from the bucket is a permanent error, except when a block that
// was just uploaded appears incomplete.
func (p retrier) retry(ctx context.Context, try func() error) error {
	var failed time.Time // time of the first failure
	for pause := firstBackoff; ; pause = min(2*pause, maxBackoff) {
		err := try()
		notFound := errors.Is(err, bucket.ErrNotFound) && !errors.Is(err, block.ErrIncomplete)
		if err == nil || p.began.IsZero() || ctx.Err() != nil || notFound {
			return err
		}

		now := time.Now()
		if failed.IsZero() {
			failed = now
		}
		if now.Add(pause).Sub(failed) > min(failed.Sub(p.began), maxRetryTime) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(pause):
		}
	}
}
