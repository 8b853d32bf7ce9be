package seriesindex

import (
	"encoding/binary"
	"hash/crc32"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"unsafe"

	"github.com/prometheus/prometheus/model/labels"
)

// Span is the byte range [Start, End) within one of a block's chunk files. Segment is the number of
// that file.
type Span struct{ Segment, Start, End uint32 }

// PageEntry describes one page (a compressed batch of series) in the table of contents of a series
// index.
type PageEntry struct {
	// Offset and Length locate the compressed page in the series index, in bytes.
	Offset, Length int64
	// Series and Chunks are the number of series and chunks in the page. ChunkBytes is the total
	// length of the chunks.
	Series, Chunks uint32
	ChunkBytes     int64
	// MinTime and MaxTime are the inclusive time range of the page's chunks, in milliseconds.
	MinTime, MaxTime int64
	// Spans are the byte ranges that contain the chunks of the page's series, one per chunk file. A
	// range may also contain chunks of other pages.
	Spans []Span

	memory int64
}

// Memory returns a conservative estimate of the bytes needed to hold this page (a group of series
// in the index) after decoding. Once the page is decoded, Page.Bytes is more accurate.
func (e *PageEntry) Memory() int64 { return e.memory }

type pageEntry struct {
	PageEntry

	// raw is the uncompressed size of the page, and sum is the CRC-32C of its compressed bytes.
	raw uint64
	sum uint32
}

// Metric locates the series of one metric name in a series index file. The file is divided into
// numbered pages, and the series are in pages [First, First+Pages).
type Metric struct {
	Name         string
	First, Pages int
}

// Directory is the table of contents at the end of a block's series index file. The file stores
// series in compressed batches called pages. The Directory lists these pages, with the metric names
// and label values that occur in each. It is safe for concurrent use.
type Directory struct {
	// MinTime and MaxTime are the block's half-open time range [MinTime, MaxTime), in milliseconds.
	MinTime, MaxTime int64
	Series, Chunks   uint64
	// Segments are the sizes of the chunk files in bytes.
	Segments []int64
	// Ordered is true if reading the pages by number yields all series in label order. Otherwise
	// only the pages of each metric are in label order, and a reader of several metrics must merge
	// them.
	Ordered bool

	metrics []Metric
	pages   []pageEntry
	labels  []*labelEntry
	bytes   int64        // Memory size, excluding decoded label sections.
	decoded atomic.Int64 // Memory size of the decoded label sections.
}

// labelEntry holds one label name of a block and the compressed list of that label's values. The
// list is decoded on first use.
type labelEntry struct {
	name       string
	values     int
	valueBytes int64     // Total length of the values in bytes.
	absent     []pageRun // Pages in which only some of the series have the label.
	packed     []byte
	raw        uint64
	sum        uint32

	mu      sync.Mutex
	decoded *labelSection
}

// labelSection is the inverted index for one label name. It holds the label's sorted values, and
// maps each value to the pages (batches of series) that contain it.
type labelSection struct {
	names  []string
	starts []uint32
	// The pages of value i are runs[starts[i]:starts[i+1]].
	runs []pageRun
}

// DirectorySize returns the size in bytes of the directory, the table of contents at the end of a
// series index. tail must hold at least the last FooterSize bytes of the index.
func DirectorySize(tail []byte) (int64, error) {
	f, err := parseFooter(tail)
	return int64(f.directory), err
}

// footer is the decoded footer of a series index file (duramen.idx). It locates the directory, the
// section that describes the file's contents. Its fields are:
//   - packed: the compressed size of the directory's main part
//   - raw: the uncompressed size of that part
//   - sum: the checksum of that part
//   - directory: the size of the whole directory.
type footer struct{ packed, raw, sum, directory uint32 }

func parseFooter(tail []byte) (footer, error) {
	if len(tail) < FooterSize || string(tail[len(tail)-len(Magic):]) != Magic {
		return footer{}, corruptf("footer is missing")
	}

	tail = tail[len(tail)-FooterSize:]
	field := func(i int) uint32 { return binary.LittleEndian.Uint32(tail[4*i:]) }
	if crc32.Checksum(tail[:16], castagnoli) != field(4) {
		return footer{}, corruptf("footer checksum mismatch")
	}

	f := footer{field(0), field(1), field(2), field(3)}
	if uint64(f.packed)+uint64(FooterSize) > uint64(f.directory) {
		return footer{},
			corruptf("footer sizes are inconsistent: the compressed data is larger than the directory that contains it")
	}
	return f, nil
}

// ParseDirectory decodes the table of contents of a series index from tail, the last bytes of the
// file. Any bytes before the table are ignored. The Directory retains tail.
func ParseDirectory(dec *Decoder, tail []byte) (*Directory, error) {
	f, err := parseFooter(tail)
	if err != nil {
		return nil, err
	}
	if uint64(f.directory) > uint64(len(tail)) {
		return nil, corruptf("index directory is truncated")
	}

	dir := tail[len(tail)-int(f.directory):]
	core, err := dec.unpack("the directory", dir[:f.packed], uint64(f.raw), f.sum)
	if err != nil {
		return nil, err
	}

	s := &scanner{b: core}
	d := &Directory{bytes: int64(len(dir)) + int64(unsafe.Sizeof(Directory{}))}
	s.head(d)
	s.metrics(d)
	s.pages(d)
	s.labels(d, dir[f.packed:len(dir)-FooterSize])
	if err := s.end(); err != nil {
		return nil, err
	}
	return d, nil
}

func (s *scanner) head(d *Directory) {
	if v := s.uvarint(); s.err == nil && v != version {
		s.err = corruptf("unsupported format version %d, expected %d", v, version)
	}
	d.MinTime, d.MaxTime = s.varint(), s.varint()
	d.Series, d.Chunks = s.uvarint(), s.uvarint()
	d.Ordered = s.uvarint() == 1
	d.Segments = make([]int64, s.count(1))
	for i := range d.Segments {
		d.Segments[i] = int64(s.u32())
	}
}

func (s *scanner) metrics(d *Directory) {
	d.metrics = make([]Metric, s.count(2))
	first := 0
	for i := range d.metrics {
		m := Metric{Name: s.string(), First: first, Pages: int(s.u32())}
		if s.err == nil && (m.Pages == 0 || i > 0 && d.metrics[i-1].Name >= m.Name) {
			s.fail("metrics are not in order")
		}
		d.metrics[i] = m
		first += m.Pages
		d.bytes += int64(len(m.Name)) + int64(unsafe.Sizeof(m))
	}
	if s.err == nil && first > len(s.b) {
		s.fail("index page count exceeds the remaining data")
	}
}

func (s *scanner) pages(d *Directory) {
	want := 0
	if n := len(d.metrics); n > 0 {
		want = d.metrics[n-1].First + d.metrics[n-1].Pages
	}
	n := s.count(10)
	if s.err == nil && n != want {
		s.fail("total index page count does not match the sum of the page counts per metric")
	}

	d.pages = make([]pageEntry, n)
	end := int64(len(Magic))
	var series, chunks uint64
	for i := range d.pages {
		s.page(&d.pages[i], d, end)
		if s.err != nil {
			return
		}
		e := &d.pages[i]
		end = e.Offset + e.Length
		series, chunks = series+uint64(e.Series), chunks+uint64(e.Chunks)
		d.bytes += int64(unsafe.Sizeof(*e)) + int64(len(e.Spans))*int64(unsafe.Sizeof(Span{}))
	}
	if series != d.Series || chunks != d.Chunks {
		s.fail("series and chunk counts of the pages do not match the block totals")
	}
}

func (s *scanner) page(e *pageEntry, d *Directory, end int64) {
	e.Offset, e.Length = end+s.varint(), int64(s.u32())
	e.raw, e.sum = s.uvarint(), s.fixed32()
	e.Series, e.Chunks = s.u32(), s.u32()
	e.ChunkBytes = int64(s.uvarint())
	e.MinTime = d.MinTime + s.varint()
	e.MaxTime = e.MinTime + int64(s.uvarint())
	// The factor of 3 allows for growth during decoding: value references double in size, and short
	// strings grow more.
	e.memory = int64(unsafe.Sizeof(Page{})) + 3*int64(e.raw) + 12*int64(e.Series) +
		int64(unsafe.Sizeof(Chunk{}))*int64(e.Chunks)

	e.Spans = make([]Span, s.count(3))
	for i := range e.Spans {
		segment, start, length := s.u32(), s.u32(), s.u32()
		if s.err == nil && (int(segment) >= len(d.Segments) || int64(start)+int64(length) > d.Segments[segment]) {
			s.fail("chunk byte range of an index page extends beyond its chunk file")
			return
		}
		e.Spans[i] = Span{segment, start, start + length}
	}
	invalid := e.Offset < int64(len(Magic)) || e.ChunkBytes < 0 || e.MaxTime < e.MinTime || e.Series == 0
	if s.err == nil && invalid {
		s.fail("invalid page entry in the index directory")
	}
}

func (s *scanner) labels(d *Directory, sections []byte) {
	d.labels = make([]*labelEntry, s.count(6))
	for i := range d.labels {
		l := &labelEntry{name: s.string(), values: int(s.u32()), valueBytes: int64(s.u32())}
		l.absent = s.runs(nil, len(d.pages))
		packed := s.uvarint()
		l.raw, l.sum = s.uvarint(), s.fixed32()
		switch {
		case s.err != nil:
			return
		case packed > uint64(len(sections)):
			s.fail("list of label values is truncated")
			return
		case i > 0 && d.labels[i-1].name >= l.name:
			s.fail("labels are not in order")
			return
		}
		l.packed, sections = sections[:packed], sections[packed:]
		d.labels[i] = l
		d.bytes += int64(unsafe.Sizeof(*l)) + 8 + int64(len(l.name)) +
			int64(len(l.absent))*int64(unsafe.Sizeof(pageRun{}))
	}
	if len(sections) > 0 {
		s.fail("unexpected data after the lists of label values")
	}
}

// Bytes returns a conservative estimate of the memory that d uses. The estimate can grow over time,
// because d decodes the values of each label on first use and then keeps them.
func (d *Directory) Bytes() int64 { return d.bytes + d.decoded.Load() }

// Metrics returns one entry for each metric name in the block, sorted by name. The caller must not
// modify the result.
func (d *Directory) Metrics() []Metric { return d.metrics }

// Subset returns a smaller copy of d that describes only the index pages (groups of series) with
// the given numbers. A query uses the copy to avoid keeping all of d in memory.
//
// The copy renumbers the pages from 0. It can decode them, but cannot look up metrics or labels.
// Only the PageEntry.Spans slices are shared with d.
func (d *Directory) Subset(numbers []int) *Directory {
	out := &Directory{MinTime: d.MinTime, MaxTime: d.MaxTime, Segments: slices.Clone(d.Segments), Ordered: d.Ordered}
	out.pages = make([]pageEntry, len(numbers))
	for i, number := range numbers {
		out.pages[i] = d.pages[number]
		out.Series += uint64(out.pages[i].Series)
		out.Chunks += uint64(out.pages[i].Chunks)
	}
	out.bytes = int64(unsafe.Sizeof(Directory{})) +
		int64(len(numbers))*int64(unsafe.Sizeof(pageEntry{})+unsafe.Sizeof(Span{}))
	return out
}

// Pages returns the number of pages.
func (d *Directory) Pages() int { return len(d.pages) }

// Page returns the metadata of the page with the given number. A page is a batch of series in the
// index that is compressed and read as a unit.
func (d *Directory) Page(number int) *PageEntry { return &d.pages[number].PageEntry }

// LabelNames returns all label names in the block, sorted.
func (d *Directory) LabelNames() []string {
	out := make([]string, len(d.labels))
	for i, l := range d.labels {
		out[i] = l.name
	}
	return out
}

// LabelValues returns the sorted values of a label name, or nil if the label does not occur in the
// block. The caller must not modify the result.
func (d *Directory) LabelValues(dec *Decoder, name string) ([]string, error) {
	if name == labels.MetricName {
		out := make([]string, 0, len(d.metrics))
		for _, m := range d.metrics {
			if m.Name != "" {
				out = append(out, m.Name)
			}
		}
		return out, nil
	}

	l := d.label(name)
	if l == nil {
		return nil, nil
	}
	v, err := d.decode(dec, l)
	if err != nil {
		return nil, err
	}
	return v.names, nil
}

func (d *Directory) label(name string) *labelEntry {
	i, ok := slices.BinarySearchFunc(d.labels, name,
		func(l *labelEntry, name string) int { return strings.Compare(l.name, name) })
	if !ok {
		return nil
	}
	return d.labels[i]
}

// decode returns all values of one label name. For each value, the result lists the index pages
// (batches of series) that contain it. This data is decompressed on first use and then cached.
func (d *Directory) decode(dec *Decoder, l *labelEntry) (*labelSection, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.decoded != nil {
		return l.decoded, nil
	}

	v, err := l.parse(dec, len(d.pages))
	if err == nil {
		l.decoded = v
		d.decoded.Add(l.valueBytes + int64(l.values)*20 + int64(l.raw)*4)
	}
	return v, err
}

func (l *labelEntry) parse(dec *Decoder, pages int) (*labelSection, error) {
	raw, err := dec.unpack("label "+l.name, l.packed, l.raw, l.sum)
	if err != nil {
		return nil, err
	}
	s := &scanner{b: raw}
	if l.values > len(raw)/3 && l.name != labels.MetricName {
		return nil, corruptf("label %s has fewer values than the index directory lists", l.name)
	}

	v := &labelSection{names: make([]string, l.values), starts: make([]uint32, l.values+1)}
	prev := ""
	for i := range v.names {
		shared := s.uvarint()
		if shared > uint64(len(prev)) {
			s.fail("prefix-compressed label value has a shared prefix that is longer than the previous value")
		}
		rest := s.bytes(s.uvarint())
		if s.err != nil {
			return nil, s.err
		}
		v.names[i] = prev[:shared] + string(rest)
		if i > 0 && v.names[i] <= prev {
			return nil, corruptf("values of label %s are not in order", l.name)
		}
		prev = v.names[i]
		v.runs = s.runs(v.runs, pages)
		v.starts[i+1] = uint32(len(v.runs))
	}
	if err := s.end(); err != nil {
		return nil, err
	}
	return v, nil
}

func (v *labelSection) find(value string) (int, bool) { return slices.BinarySearch(v.names, value) }
