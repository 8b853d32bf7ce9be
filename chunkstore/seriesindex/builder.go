package seriesindex

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/klauspost/compress/zstd"
	"github.com/prometheus/prometheus/model/labels"
)

// Builder writes the series index of one block. As series are added, it writes them in compressed
// batches called pages. Finish then writes the directory, the table of contents of the index. Only
// unfinished pages, the distinct label values and a small entry per written page stay in memory.
type Builder struct {
	w          io.Writer
	z          *zstd.Encoder
	mint, maxt int64
	ends       []int64 // End offset of the last chunk in each chunk file.

	offset  int64
	series  uint64
	chunks  uint64
	last    labels.Labels
	open    map[string]*pageBuilder
	pages   []builtPage // In the order in which they were written.
	labels  map[string]*labelBuilder
	ordered bool
	metric  string // Metric name of the most recently added series.
	scratch []byte
	err     error
}

type builtPage struct {
	entry  pageEntry
	metric string
}

// labelBuilder collects the values of one label name while a block's index of series is written.
// The index stores series in groups called pages. For each value, labelBuilder records which pages
// contain it. The recorded page numbers are provisional until Finish assigns the final ones.
type labelBuilder struct {
	name   string
	values map[string]*valueBuilder
	absent []uint32 // Pages in which only some of the series have the label.
}

type valueBuilder struct {
	value string
	pages []uint32
}

// NewBuilder returns a Builder that writes to w. mint and maxt are the block's time range from
// meta.json.
func NewBuilder(w io.Writer, mint, maxt int64) (*Builder, error) {
	// The encoder starts no goroutines as long as only EncodeAll is used.
	z, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderCRC(false))
	if err != nil {
		return nil, err
	}
	b := &Builder{
		w:       w,
		z:       z,
		mint:    mint,
		maxt:    maxt,
		ordered: true,
		open:    map[string]*pageBuilder{},
		labels:  map[string]*labelBuilder{},
	}
	return b, b.write([]byte(Magic))
}

var errOrder = errors.New("cannot build the index because series are not in label order")

// Add adds a series and its chunks to the index. Series must be unique and must be added in label
// order, as in a TSDB index. Add copies the labels and chunks.
func (b *Builder) Add(lset labels.Labels, chunks []Chunk) error {
	if b.err != nil {
		return b.err
	}
	if b.series > 0 && labels.Compare(b.last, lset) >= 0 {
		return b.fail(fmt.Errorf("%w: series %s was added after %s", errOrder, lset, b.last))
	}
	for _, c := range chunks {
		if c.Length == 0 || c.MaxTime < c.MinTime || c.Segment >= maxSegments {
			return b.fail(fmt.Errorf("cannot build series index: series %s has an invalid chunk: %+v", lset, c))
		}
		for int(c.Segment) >= len(b.ends) {
			b.ends = append(b.ends, 0)
		}
		b.ends[c.Segment] = max(b.ends[c.Segment], int64(c.Offset)+int64(c.Length))
	}

	b.last = lset.Copy()
	metric := lset.Get(labels.MetricName)
	if b.series > 0 && metric < b.metric {
		b.ordered = false
	}
	b.series++
	b.chunks += uint64(len(chunks))

	p, err := b.openPage(metric)
	if err != nil {
		return b.fail(err)
	}
	lset.Range(func(l labels.Label) { p.addLabel(b.intern(l.Name, l.Value)) })
	p.finishSeries(labels.StableHash(lset), chunks)
	if p.full() {
		return b.flush(p)
	}
	return nil
}

// maxSegments limits the number of chunk files, so that an invalid file number cannot cause a huge
// allocation. Real blocks have far fewer files.
const maxSegments = 1 << 20

func (b *Builder) fail(err error) error {
	b.err = fmt.Errorf("failed to build the block's index file (duramen.idx): %w", err)
	return b.err
}

// openPage returns the index page (a group of series of one metric) that is being filled for the
// given metric. It starts a new page if there is none.
func (b *Builder) openPage(metric string) (*pageBuilder, error) {
	if p, ok := b.open[metric]; ok {
		b.metric = p.metric
		return p, nil
	}

	// Series usually arrive grouped by metric. If a label name sorts before __name__, metrics
	// interleave, and several pages stay unfinished until their total size exceeds maxOpenBytes.
	used := 0
	for _, p := range b.open {
		used += p.bytes
	}
	if used > maxOpenBytes || b.ordered {
		if err := b.flushAll(); err != nil {
			return nil, err
		}
	}

	metric = strings.Clone(metric)
	p := newPageBuilder(metric)
	b.open[metric], b.metric = p, metric
	return p, nil
}

// intern records a label and returns the Builder's own copies of the label's name and value. Each
// distinct label is copied only once.
func (b *Builder) intern(name, value string) (ownName, ownValue string) {
	l := b.labels[name]
	if l == nil {
		l = &labelBuilder{name: strings.Clone(name), values: map[string]*valueBuilder{}}
		b.labels[l.name] = l
	}
	v := l.values[value]
	if v == nil {
		v = &valueBuilder{value: strings.Clone(value)}
		l.values[v.value] = v
	}
	return l.name, v.value
}

func (b *Builder) flushAll() error {
	for _, metric := range slices.Sorted(maps.Keys(b.open)) {
		if err := b.flush(b.open[metric]); err != nil {
			return err
		}
	}
	return nil
}

// flush writes a page (a batch of series of one metric) to the index, and records which label
// values occur in it.
func (b *Builder) flush(p *pageBuilder) error {
	delete(b.open, p.metric)
	columns := p.sortedColumns()
	number := uint32(len(b.pages))
	for _, c := range columns {
		l := b.labels[c.name]
		for _, v := range c.values {
			values := l.values[v]
			values.pages = append(values.pages, number)
		}
		if c.someAbsent() {
			l.absent = append(l.absent, number)
		}
	}

	b.scratch = p.encode(b.scratch[:0], columns, b.mint)
	packed := b.z.EncodeAll(b.scratch, nil)
	e := pageEntry{newPageEntry(len(p.hashes), p.chunks), uint64(len(b.scratch)), crc32.Checksum(packed, castagnoli)}
	e.Offset, e.Length = b.offset, int64(len(packed))
	b.pages = append(b.pages, builtPage{e, p.metric})
	return b.write(packed)
}

// newPageEntry builds the summary of a page, which is a group of series that the index stores
// together. The "series" argument is the number of series in the page, and "chunks" lists all their
// chunks. The caller must set Offset and Length in the result.
func newPageEntry(series int, chunks []Chunk) PageEntry {
	e := PageEntry{Series: uint32(series), Chunks: uint32(len(chunks))}
	for i, c := range chunks {
		e.ChunkBytes += int64(c.Length)
		if i == 0 || c.MinTime < e.MinTime {
			e.MinTime = c.MinTime
		}
		if i == 0 || c.MaxTime > e.MaxTime {
			e.MaxTime = c.MaxTime
		}
		e.Spans = addSpan(e.Spans, c)
	}
	return e
}

// addSpan makes a list of byte ranges, one per chunk file, cover chunk c. It extends the range for
// c's file, or appends a range if there is none.
func addSpan(spans []Span, c Chunk) []Span {
	end := c.Offset + c.Length
	for i := range spans {
		if s := &spans[i]; s.Segment == c.Segment {
			s.Start, s.End = min(s.Start, c.Offset), max(s.End, end)
			return spans
		}
	}
	return append(spans, Span{Segment: c.Segment, Start: c.Offset, End: end})
}

func (b *Builder) write(p []byte) error {
	n, err := b.w.Write(p)
	b.offset += int64(n)
	if err == nil && n < len(p) {
		err = io.ErrShortWrite
	}
	if err != nil {
		return b.fail(err)
	}
	return nil
}

// Finish completes the index by writing the remaining series and the table of contents. The Builder
// cannot be used afterwards.
//
// The "segments" argument lists the sizes of the block's chunk files, ordered by file number. The
// "size" result is the size of the whole index, and "directory" is the size of its table of
// contents. All sizes are in bytes.
func (b *Builder) Finish(segments []int64) (size, directory int64, err error) {
	if b.err != nil {
		return 0, 0, b.err
	}
	for i, end := range b.ends {
		if i >= len(segments) || end > segments[i] {
			return 0, 0, b.fail(fmt.Errorf("chunk is out of bounds: it ends at offset %d of chunk file %d, but the "+
				"sizes of the block's chunk files are %v", end, i+1, segments))
		}
	}

	if err := b.flushAll(); err != nil {
		return 0, 0, err
	}

	moved := b.sortPages()
	var sections []byte
	core := b.encodeCore(segments, moved, &sections)
	packed := b.z.EncodeAll(core, nil)

	begin := b.offset
	footer := appendFooter(nil, uint32(len(packed)), uint32(len(core)), crc32.Checksum(packed, castagnoli),
		uint32(len(packed)+len(sections)+FooterSize))
	for _, part := range [][]byte{packed, sections, footer} {
		if err := b.write(part); err != nil {
			return 0, 0, err
		}
	}

	b.err = errors.New("cannot reuse the index builder after it has finished")
	return b.offset, b.offset - begin, b.z.Close()
}

// sortPages sorts the pages of the index (batches of series) by metric name. Pages of the same
// metric keep their order. It returns the new number of each page, indexed by the old number.
func (b *Builder) sortPages() []uint32 {
	order := make([]uint32, len(b.pages))
	for i := range order {
		order[i] = uint32(i)
	}
	slices.SortStableFunc(order, func(x, y uint32) int { return strings.Compare(b.pages[x].metric, b.pages[y].metric) })

	moved, pages := make([]uint32, len(order)), make([]builtPage, len(order))
	for i, old := range order {
		moved[old], pages[i] = uint32(i), b.pages[old]
	}
	b.pages = pages
	return moved
}

// encodeCore returns the encoded index metadata that every query needs: the lists of metrics, pages
// (groups of series) and label names. The values of each label are compressed separately and
// appended to *sections.
//
// The "moved" slice maps the order in which pages were written to their final page numbers.
func (b *Builder) encodeCore(segments []int64, moved []uint32, sections *[]byte) []byte {
	out := binary.AppendUvarint(nil, version)
	out = binary.AppendVarint(out, b.mint)
	out = binary.AppendVarint(out, b.maxt)
	out = binary.AppendUvarint(out, b.series)
	out = binary.AppendUvarint(out, b.chunks)
	if b.ordered {
		out = append(out, 1)
	} else {
		out = append(out, 0)
	}

	out = binary.AppendUvarint(out, uint64(len(segments)))
	for _, size := range segments {
		out = binary.AppendUvarint(out, uint64(size))
	}

	metrics := map[string]uint64{}
	for _, p := range b.pages {
		metrics[p.metric]++
	}
	out = binary.AppendUvarint(out, uint64(len(metrics)))
	for _, metric := range slices.Sorted(maps.Keys(metrics)) {
		out = binary.AppendUvarint(appendString(out, metric), metrics[metric])
	}

	out = b.appendPageTable(out)
	out = binary.AppendUvarint(out, uint64(len(b.labels)))
	for _, name := range slices.Sorted(maps.Keys(b.labels)) {
		out = b.appendLabel(out, b.labels[name], moved, sections)
	}
	return out
}

func (b *Builder) appendPageTable(out []byte) []byte {
	end := int64(len(Magic))
	out = binary.AppendUvarint(out, uint64(len(b.pages)))
	for _, p := range b.pages {
		e := &p.entry
		out = binary.AppendVarint(out, e.Offset-end)
		end = e.Offset + e.Length
		out = binary.AppendUvarint(out, uint64(e.Length))
		out = binary.AppendUvarint(out, e.raw)
		out = binary.LittleEndian.AppendUint32(out, e.sum)
		out = binary.AppendUvarint(out, uint64(e.Series))
		out = binary.AppendUvarint(out, uint64(e.Chunks))
		out = binary.AppendUvarint(out, uint64(e.ChunkBytes))
		out = binary.AppendVarint(out, e.MinTime-b.mint)
		out = binary.AppendUvarint(out, uint64(e.MaxTime-e.MinTime))
		out = binary.AppendUvarint(out, uint64(len(e.Spans)))
		for _, s := range e.Spans {
			out = binary.AppendUvarint(out, uint64(s.Segment))
			out = binary.AppendUvarint(out, uint64(s.Start))
			out = binary.AppendUvarint(out, uint64(s.End-s.Start))
		}
	}
	return out
}

// appendLabel encodes the lookup data for one label name in the series index (Duramen's own
// per-block index). It appends a short header to the out buffer, and a compressed list of the
// label's values to *sections.
func (b *Builder) appendLabel(out []byte, l *labelBuilder, moved []uint32, sections *[]byte) []byte {
	bytes := 0
	for value := range l.values {
		bytes += len(value)
	}

	out = appendString(out, l.name)
	out = binary.AppendUvarint(out, uint64(len(l.values)))
	out = binary.AppendUvarint(out, uint64(bytes))
	out = appendRuns(out, renumber(l.absent, moved))

	// The list maps each value to the index pages that contain it. It is empty for __name__,
	// because metric names are stored separately.
	var section, packed []byte
	if l.name != labels.MetricName {
		prev := ""
		for _, value := range slices.Sorted(maps.Keys(l.values)) {
			shared := 0
			for shared < min(len(prev), len(value)) && prev[shared] == value[shared] {
				shared++
			}
			section = binary.AppendUvarint(section, uint64(shared))
			section = appendString(section, value[shared:])
			section = appendRuns(section, renumber(l.values[value].pages, moved))
			prev = value
		}
		packed = b.z.EncodeAll(section, nil)
	}

	*sections = append(*sections, packed...)
	out = binary.AppendUvarint(out, uint64(len(packed)))
	out = binary.AppendUvarint(out, uint64(len(section)))
	return binary.LittleEndian.AppendUint32(out, crc32.Checksum(packed, castagnoli))
}

func renumber(pages, moved []uint32) []uint32 {
	for i, p := range pages {
		pages[i] = moved[p]
	}
	slices.Sort(pages)
	return pages
}

// appendFooter appends the fixed-size footer of a series index file to b. The footer lets a reader
// locate and verify the file's table of contents. It consists of, in order:
//   - packed: the compressed size of the table's main part
//   - raw: the uncompressed size of that part
//   - sum: the checksum of that part
//   - directory: the total size of the table, including the footer
//   - a checksum of these four numbers
//   - the Magic string.
func appendFooter(b []byte, packed, raw, sum, directory uint32) []byte {
	begin := len(b)
	for _, v := range []uint32{packed, raw, sum, directory} {
		b = binary.LittleEndian.AppendUint32(b, v)
	}
	b = binary.LittleEndian.AppendUint32(b, crc32.Checksum(b[begin:], castagnoli))
	return append(b, Magic...)
}
