package repair

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/seriesindex"
	"github.com/duramendb/duramen/chunkstore/timelist"
	"github.com/duramendb/duramen/compactor/merge"
)

const (
	// windowBytes is the size of one range read from a file of the block.
	windowBytes = 4 << 20
	// maxRereads is the maximum number of chunks that a repair fetches again after they appeared
	// corrupt, in case of a transfer error. rereadBytes is the size of each such read, which is far
	// larger than a typical chunk.
	maxRereads  = 10_000
	rereadBytes = 64 << 10
)

// series holds the labels and chunk locations of one series, taken from data with a valid checksum.
type series struct {
	lset   labels.Labels
	chunks []blockreader.Chunk
}

// salvager reads the data that is still intact in a corrupt block. It silently skips the corrupt
// parts, because package blockcheck has already reported them.
type salvager struct {
	ctx    context.Context //nolint:containedctx // lives as long as the repair
	bkt    bucket.Bucket
	tenant string
	entry  *manifest.Block
	files  map[string]int64
	// indexIntact is true if the index has no faults. The series index is not read in that case.
	indexIntact bool
	maxMemory   int64

	symbols  []string // label names and values of all series, sorted
	segments *blockreader.Stream
	lists    *timelist.Resolver
	decoder  blockreader.Decoder
	rereads  int
}

func (b *salvager) source() blockcheck.Source {
	return blockcheck.InBucket(b.bkt, b.tenant, b.entry.ULID)
}

func (b *salvager) open(name string) *blockreader.File {
	f := &blockreader.File{Name: name, Size: b.files[name]}
	blockreader.NewStream(b.ctx, b.source(), windowBytes, nil, f)
	return f
}

// isCorruption reports whether err indicates corrupt block data, as opposed to a bucket failure.
func isCorruption(err error) bool {
	var d blockreader.CorruptionError
	return errors.As(err, &d)
}

// readSymbols collects the label names and values of the block under repair, and stores them sorted
// in b.symbols. It returns the number of series and chunks that it found.
func (b *salvager) readSymbols() (total Count, _ error) {
	symbols, size := map[string]struct{}{}, int64(0)
	for s, err := range b.each {
		if err != nil {
			return total, err
		}
		total.add(Count{Series: 1, Chunks: uint64(len(s.chunks))})
		s.lset.Range(func(l labels.Label) {
			for _, text := range []string{l.Name, l.Value} {
				if _, known := symbols[text]; !known {
					// Clone, so that the key does not retain the whole label set.
					symbols[strings.Clone(text)] = struct{}{}
					size += symbolBytes + int64(len(text))
				}
			}
		})
		if err := b.checkMemory(size); err != nil {
			return total, err
		}
	}
	b.symbols = slices.Sorted(maps.Keys(symbols))
	return total, nil
}

// checkMemory returns an error if the given number of bytes exceeds the memory limit for repairing
// a block, or if the repair's context is done.
func (b *salvager) checkMemory(bytes int64) error {
	if bytes > b.maxMemory {
		return &merge.TooLarge{Subject: "the in-memory data of the corrupt block", Bytes: bytes, Max: b.maxMemory}
	}
	return b.ctx.Err()
}

// readable iterates over the series of the corrupt block and yields their intact chunks. A series
// without intact chunks is skipped.
//
// The observe callback lets the caller report the data loss. It is called for every series, skipped
// or not, with the time ranges of the lost chunks and the amount of readable data.
func (b *salvager) readable(observe func(s series, lost []Range, read Count)) iter.Seq2[merge.SalvagedSeries, error] {
	return func(yield func(merge.SalvagedSeries, error) bool) {
		b.segments, b.rereads = nil, 0 // A Stream only moves forward, and every pass must produce the same result.
		for s, err := range b.each {
			out := merge.SalvagedSeries{Labels: s.lset}
			var lost []Range
			var read Count
			gap := false // true if the previous chunk is lost
			for i := 0; i < len(s.chunks) && err == nil; i++ {
				c := s.chunks[i]
				var r blockreader.Record
				var found blockreader.Samples
				var ok bool
				if r, found, ok, err = b.chunk(c); !ok {
					gap = true
					lost = append(lost, Range{c.MinTime, c.MaxTime + 1})
					continue
				}
				c.MinTime, c.MaxTime = found.MinTime, found.MaxTime
				if gap {
					r, gap = r.WithoutResetHint(nil), false
				}
				r.All = slices.Clone(r.All)
				read.add(Count{Chunks: 1, Samples: found.Count()})
				out.Chunks, out.Records = append(out.Chunks, c), append(out.Records, r)
			}

			if err = cmp.Or(err, b.ctx.Err()); err != nil {
				yield(out, err)
				return
			}
			if read.Chunks > 0 {
				read.Series = 1
			}
			if observe(s, lost, read); read.Chunks > 0 && !yield(out, nil) {
				return
			}
		}
	}
}

// each yields every series of the corrupt block that is readable in either of its two indexes, in
// label order. The indexes are the TSDB index and Duramen's series index (duramen.idx). If both
// have a series, the TSDB index is used. Iteration stops after an error.
func (b *salvager) each(yield func(series, error) bool) {
	next, stop := iter.Pull2(b.fromSeriesIndex)
	defer stop()
	other, failed, more := next()
	for s, err := range b.fromIndex {
		for more && labels.Compare(other.lset, s.lset) < 0 { // An error has empty labels, so it sorts first.
			if !yield(other, failed) {
				return
			}
			other, failed, more = next()
		}
		if more && labels.Equal(other.lset, s.lset) {
			other, failed, more = next()
		}
		if !yield(s, err) {
			return
		}
	}
	for more && yield(other, failed) {
		other, failed, more = next()
	}
}

// fromIndex yields the intact series entries of the index, in label order.
func (b *salvager) fromIndex(yield func(series, error) bool) {
	f := b.open(block.IndexName)
	toc, err := f.TOC()
	var symbols []string
	if err == nil {
		symbols, err = b.indexSymbols(f, toc)
	}
	if isCorruption(err) {
		return // Without the symbols, no labels can be decoded.
	}

	var last labels.Labels
	for off := toc.Series; err == nil; {
		if off = blockreader.AlignUp(off, blockreader.SeriesAlign); off >= toc.LabelIndices {
			return
		}
		var content []byte
		at := off
		if content, off, err = f.Series(at, toc.LabelIndices); isCorruption(err) {
			off, err = f.Resync(at, toc.LabelIndices)
		} else if s, ok := decodeSeries(content, symbols); ok && labels.Compare(last, s.lset) < 0 {
			if last = s.lset; !yield(s, nil) {
				return
			}
		}
	}
	yield(series{}, err)
}

// indexSymbols reads the symbol table of the block's TSDB index. If the table is corrupt, it
// returns an error for which isCorruption is true.
func (b *salvager) indexSymbols(f *blockreader.File, toc blockreader.TOC) ([]string, error) {
	s, err := f.Section(toc.Symbols, toc.Series)
	if err != nil {
		return nil, err
	}
	count, err := s.Uint32()
	var symbols []string
	for range count {
		text, err := s.Text()
		if err != nil {
			return nil, err
		}
		symbols = append(symbols, string(text))
		if err := b.checkMemory(s.Off - toc.Symbols + int64(len(symbols))*symbolBytes); err != nil {
			return nil, err
		}
	}
	return symbols, errors.Join(err, s.Close())
}

func decodeSeries(content []byte, symbols []string) (s series, ok bool) {
	d := blockreader.Cursor{B: content}
	var b labels.ScratchBuilder
	for range d.Uvarint() {
		name, value := d.Uvarint(), d.Uvarint()
		if n := uint64(len(symbols)); d.Err != nil || name >= n || value >= n {
			return s, false
		}
		b.Add(symbols[name], symbols[value])
	}
	s.lset = b.Labels()
	s.chunks, ok = d.Chunks(nil)
	return s, ok && len(d.B) == 0 && !s.lset.IsEmpty()
}

// fromSeriesIndex recovers the series of a block whose TSDB index is corrupt. It reads them from
// the block's second index (duramen.idx), skips any corrupt parts of that file, and yields the
// series in label order. If the TSDB index is intact, no recovery is needed and it yields nothing.
func (b *salvager) fromSeriesIndex(yield func(series, error) bool) {
	if b.indexIntact {
		return
	}

	_, directory, err := block.OpenSeriesIndex(b.ctx, b.bkt, b.tenant, *b.entry, nil)
	if errors.Is(err, block.ErrNoSeriesIndex) {
		return
	}
	var dec *seriesindex.Decoder
	if err == nil {
		dec, err = seriesindex.NewDecoder()
	}
	if err == nil && !directory.Ordered {
		err = b.checkMemory(int64(b.entry.Series*seriesBytes + b.entry.Chunks*chunkBytes)) //nolint:gosec // counts
	}
	if err != nil {
		yield(series{}, err)
		return
	}
	defer dec.Close()

	var unordered []series
	f := b.open(block.SeriesIndexName)
	for n := range directory.Pages() {
		e := directory.Page(n)
		packed, err := f.At(e.Offset, e.Length)
		if err != nil && !isCorruption(err) {
			yield(series{}, err)
			return
		}
		p, err := directory.DecodePage(dec, n, packed)
		if err != nil {
			continue
		}
		for i := range p.Len() {
			var lset labels.ScratchBuilder
			s := series{lset: p.Labels(i, &lset)}
			for _, c := range p.Chunks(i) {
				s.chunks = append(s.chunks, blockreader.Chunk{
					Segment: int(c.Segment) + 1, Offset: int64(c.Offset), MinTime: c.MinTime, MaxTime: c.MaxTime,
				})
			}
			if !directory.Ordered {
				unordered = append(unordered, s)
			} else if !yield(s, nil) {
				return
			}
		}
	}
	slices.SortFunc(unordered, func(x, y series) int { return labels.Compare(x.lset, y.lset) })
	for _, s := range unordered {
		if !yield(s, nil) {
			return
		}
	}
}

// chunk reads and validates one chunk of the block that is being repaired. It returns the raw chunk
// (r), which is valid until the next call, and a summary of its samples (found). If the chunk is
// missing or corrupt, ok is false and err is nil.
func (b *salvager) chunk(c blockreader.Chunk) (r blockreader.Record, found blockreader.Samples, ok bool, err error) {
	if b.segments == nil {
		var files []*blockreader.File
		for n := range lastSegment(b.files) {
			name := block.SegmentName(n + 1)
			files = append(files, &blockreader.File{Name: name, Size: b.files[name]})
		}
		b.segments = blockreader.NewStream(b.ctx, b.source(), windowBytes, nil, files...)
		b.lists = timelist.NewResolver(b.ctx, b.source(), files)
	}

	if c.Segment > len(b.segments.Files) {
		return r, found, false, nil
	}
	f := b.segments.Files[c.Segment-1]
	if r, err = f.Record(c.Offset); err == nil && !r.Intact() {
		err = blockreader.ErrChecksum
	}
	if isCorruption(err) {
		r, err = b.reread(f, c.Offset)
	}

	if err == nil {
		r, _, err = b.lists.Join(r)
	}
	if err == nil {
		found, err = b.decoder.Samples(r)
	}
	if isCorruption(err) {
		return r, found, false, nil
	}
	ok = found.Count() > 0 && !found.Unordered && found.MinTime >= max(c.MinTime, b.entry.MinTime) &&
		found.MaxTime <= min(c.MaxTime, b.entry.MaxTime)
	return r, found, ok, err
}

// reread fetches a chunk again after it appeared corrupt, because the damage may have happened in
// transit. The chunk's length field has no checksum and may itself be corrupt. reread therefore
// ignores it, and finds the end of the chunk by searching for a matching checksum.
func (b *salvager) reread(f *blockreader.File, off int64) (r blockreader.Record, err error) {
	if off >= f.Size || b.rereads == maxRereads {
		return r, blockreader.ErrEnd
	}
	b.rereads++
	data := make([]byte, min(rereadBytes, f.Size-off))
	if err := b.source().ReadAt(b.ctx, f.Name, data, off); err != nil {
		return r, err
	}

	for body := 1; body <= 3; body++ { // body is the assumed size of the length field.
		sum := uint32(0)
		for end := body; end+crc32.Size <= len(data); end++ {
			if end > body+2 && sum == binary.BigEndian.Uint32(data[end:]) {
				//nolint:gosec // positive
				length := binary.AppendUvarint(nil, uint64(end-body-chunks.ChunkEncodingSize))
				return blockreader.Record{All: append(length, data[body:end+crc32.Size]...), Body: len(length)}, nil
			}
			sum = crc32.Update(sum, blockreader.Castagnoli(), data[end:end+1])
		}
	}
	return r, blockreader.ErrChecksum
}

func lastSegment(files map[string]int64) (last int) {
	for name := range files {
		if n, ok := block.ParseSegmentName(name); ok {
			last = max(last, n)
		}
	}
	return last
}
