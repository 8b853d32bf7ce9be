package seriesindex

import (
	"context"
	"encoding/binary"
	"math"
	"slices"
	"unsafe"

	"github.com/prometheus/prometheus/model/labels"
)

// Page is a group of series that is stored and decoded as one unit in a block's series index
// (duramen.idx). The series belong to one metric and are sorted by labels. A Page is immutable and
// safe for concurrent use.
type Page struct {
	columns []pageColumn
	hashes  []uint64
	starts  []uint32 // Series i has the chunks chunks[starts[i]:starts[i+1]].
	chunks  []Chunk
	bytes   int64
}

// pageColumn holds the values of one label name for all series in a Page, the group of series that
// a series index stores together.
type pageColumn struct {
	name   string
	values []string
	// Per series, the index into values plus one, or 0 if the label is absent. Nil if every series
	// has values[0].
	refs []uint16
}

func (c *pageColumn) ref(i int) uint16 {
	if c.refs == nil {
		return 1
	}
	return c.refs[i]
}

// DecodePage verifies and decodes one page (a group of series) of the index, identified by its
// number. The "packed" argument must hold the page's compressed bytes. The page's PageEntry gives
// their location in the index file.
func (d *Directory) DecodePage(dec *Decoder, number int, packed []byte) (*Page, error) {
	e := &d.pages[number]
	raw, err := dec.unpack("a page", packed, e.raw, e.sum)
	if err != nil {
		return nil, err
	}
	return decodePage(raw, d.MinTime, int(e.Series), d.Segments)
}

func decodePage(raw []byte, mint int64, series int, segments []int64) (*Page, error) {
	s := &scanner{b: raw}
	n := s.count(9) // Each series takes at least an 8-byte hash and a 1-byte chunk count.
	if n > maxDecodedSeries {
		s.fail("too many series in page")
	}
	if s.err == nil && n != series {
		s.fail("series count of an index page does not match the index directory")
	}

	p := &Page{bytes: int64(unsafe.Sizeof(Page{}))}
	p.columns = make([]pageColumn, s.count(3))
	for i := range p.columns {
		p.columns[i] = s.column(n)
		if i > 0 && s.err == nil && p.columns[i-1].name >= p.columns[i].name {
			s.fail("labels are not in order")
		}
		p.bytes += p.columns[i].size()
	}

	p.hashes = s.hashes(n)
	s.chunkStarts(p, n)
	if s.err != nil {
		return nil, s.err // p.starts may point beyond p.chunks.
	}
	s.chunks(p, mint, segments)
	p.bytes += int64(8*len(p.hashes) + 4*len(p.starts) + int(unsafe.Sizeof(Chunk{}))*len(p.chunks))
	if err := s.end(); err != nil {
		return nil, err
	}
	return p, nil
}

func (c *pageColumn) size() int64 {
	n := int(unsafe.Sizeof(*c)) + len(c.name) + 2*len(c.refs)
	for _, v := range c.values {
		n += len(v) + int(unsafe.Sizeof(v))
	}
	return int64(n)
}

func (s *scanner) column(series int) pageColumn {
	c := pageColumn{name: s.string()}
	c.values = make([]string, s.count(1))
	for i := range c.values {
		c.values[i] = s.string()
		if i > 0 && s.err == nil && c.values[i-1] >= c.values[i] {
			s.fail("values of a label are not in order")
		}
	}

	width := s.bytes(1)
	switch {
	case s.err != nil:
		return c
	case width[0] == refsNone && len(c.values) == 1:
		return c
	case width[0] != refsByte && width[0] != refsShort:
		s.fail("invalid width of label value references")
		return c
	}

	packed := s.bytes(uint64(series) * uint64(width[0]))
	if s.err != nil {
		return c
	}
	c.refs = make([]uint16, series)
	for i := range c.refs {
		if width[0] == refsByte {
			c.refs[i] = uint16(packed[i])
		} else {
			c.refs[i] = binary.LittleEndian.Uint16(packed[2*i:])
		}
		if int(c.refs[i]) > len(c.values) {
			s.fail("label value reference is out of range")
			return c
		}
	}
	return c
}

func (s *scanner) hashes(n int) []uint64 {
	packed := s.bytes(8 * uint64(n))
	if s.err != nil {
		return nil
	}
	out := make([]uint64, n)
	for i := range out {
		out[i] = binary.LittleEndian.Uint64(packed[8*i:])
	}
	return out
}

func (s *scanner) chunkStarts(p *Page, n int) {
	p.starts = make([]uint32, n+1)
	total := uint64(0)
	for i := range n {
		total += uint64(s.count(1)) // The count is bounded, so the sum cannot overflow.
		if s.err != nil || total > uint64(len(s.b)) {
			s.fail("chunk count exceeds the remaining data")
			return
		}
		p.starts[i+1] = uint32(total)
	}
	p.chunks = make([]Chunk, total)
}

func (s *scanner) chunks(p *Page, mint int64, segments []int64) {
	explicit := make([]bool, len(p.chunks))
	for i := range p.chunks {
		switch s.uvarint() {
		case 0:
			if i == 0 {
				s.fail("first chunk of an index page has no file offset")
				return
			}
		case 1:
			explicit[i] = true
			p.chunks[i].Segment, p.chunks[i].Offset = s.u32(), s.u32()
		default:
			s.fail("invalid encoding of a chunk's file offset")
			return
		}
	}

	for i := range p.chunks {
		c := &p.chunks[i]
		c.Length = s.u32()
		if !explicit[i] && s.err == nil {
			last := &p.chunks[i-1]
			end := uint64(last.Offset) + uint64(last.Length)
			if end > math.MaxUint32 {
				s.fail("chunk extends beyond its chunk file")
				return
			}
			c.Segment, c.Offset = last.Segment, uint32(end)
		}
		if s.err == nil && (int(c.Segment) >= len(segments) || c.Length == 0 ||
			int64(c.Offset)+int64(c.Length) > segments[c.Segment]) {
			s.fail("chunk extends beyond its chunk file")
			return
		}
	}
	s.times(p, mint)
	s.lists(p)
}

// lists reads the optional last column of a page.
func (s *scanner) lists(p *Page) {
	if s.err != nil || len(s.b) == 0 {
		return
	}
	packed := s.bytes(4 * uint64(len(p.chunks)))
	for i := 0; s.err == nil && i < len(p.chunks); i++ {
		p.chunks[i].List = binary.LittleEndian.Uint32(packed[4*i:])
	}
}

func (s *scanner) times(p *Page, mint int64) {
	for i := range p.chunks {
		p.chunks[i].MaxTime = int64(s.uvarint()) // Holds the duration until the next loop adds MinTime.
	}

	for i := range p.hashes {
		prevTime := mint
		for j := p.starts[i]; j < p.starts[i+1]; j++ {
			c := &p.chunks[j]
			c.MinTime = prevTime + s.varint()
			c.MaxTime += c.MinTime
			if c.MaxTime < c.MinTime {
				s.fail("chunk max time is before its min time")
				return
			}
			prevTime = c.MaxTime
		}
	}
}

// Len returns the number of series.
func (p *Page) Len() int { return len(p.hashes) }

// Bytes returns the approximate memory size of the page.
func (p *Page) Bytes() int64 { return p.bytes }

// Hash returns labels.StableHash of series i.
func (p *Page) Hash(i int) uint64 { return p.hashes[i] }

// Chunks returns the chunks of series i in the order of the block's TSDB index. The caller must not
// modify the result.
func (p *Page) Chunks(i int) []Chunk { return p.chunks[p.starts[i]:p.starts[i+1]] }

// Labels returns the labels of the i-th series in this page of the index. The builder b is used as
// scratch space.
func (p *Page) Labels(i int, b *labels.ScratchBuilder) labels.Labels {
	b.Reset()
	for c := range p.columns {
		if ref := p.columns[c].ref(i); ref > 0 {
			b.Add(p.columns[c].name, p.columns[c].values[ref-1])
		}
	}
	return b.Labels()
}

// HasLabels reports whether the labels of series i equal lset. It is cheaper than building them.
func (p *Page) HasLabels(i int, lset labels.Labels) bool {
	equal, c := true, p.nextColumn(i, 0)
	lset.Range(func(l labels.Label) {
		if equal = equal && c < len(p.columns); equal {
			column := &p.columns[c]
			equal = l.Name == column.name && l.Value == column.values[column.ref(i)-1]
			c = p.nextColumn(i, c+1)
		}
	})
	return equal && c == len(p.columns)
}

// nextColumn returns the first column from c on in which series i has a value, or len(p.columns).
func (p *Page) nextColumn(i, c int) int {
	for c < len(p.columns) && p.columns[c].ref(i) == 0 {
		c++
	}
	return c
}

// Value returns the value of the named label of series i, or "" if the series does not have the
// label.
func (p *Page) Value(i int, name string) string {
	if c := p.column(name); c != nil {
		if ref := c.ref(i); ref > 0 {
			return c.values[ref-1]
		}
	}
	return ""
}

// LabelNames calls fn once for each label name that occurs in at least one of the series with the
// given indexes.
func (p *Page) LabelNames(indexes []int, fn func(string)) {
	for c := range p.columns {
		for _, i := range indexes {
			if p.columns[c].ref(i) > 0 {
				fn(p.columns[c].name)
				break
			}
		}
	}
}

// Select finds the series in p (one batch of a block's series) that satisfy all matchers. It
// appends their positions in p to dst, in label order. Each matcher is evaluated at most once per
// distinct label value. The only possible error is that of ctx.
func (p *Page) Select(ctx context.Context, dst []int, matchers []*labels.Matcher) ([]int, error) {
	done := ctx.Done()
	start, all := len(dst), true                   // While all is true, dst lacks the series, although they all match.
	for _, exact := range [...]bool{true, false} { // Equality matchers are cheap, and leave few series.
		for _, m := range matchers {
			if (m.Type == labels.MatchEqual) != exact {
				continue
			}
			if isClosed(done) {
				return nil, ctx.Err()
			}
			c := p.column(m.Name)
			if c == nil || c.refs == nil { // All series have the same value.
				if !m.Matches(p.Value(0, m.Name)) {
					return dst[:start], nil
				}
				continue
			}

			var err error
			if all && exact {
				dst = c.appendEqual(dst, m.Value)
			} else {
				if all {
					dst = p.appendAll(dst)
				}
				var kept int
				kept, err = c.filter(ctx, dst[start:], m)
				dst = dst[:start+kept]
			}
			if all = false; err != nil || len(dst) == start {
				return dst, err
			}
		}
	}
	if all {
		dst = p.appendAll(dst)
	}
	return dst, nil
}

func (p *Page) appendAll(dst []int) []int {
	from := len(dst)
	dst = slices.Grow(dst, len(p.hashes))[:from+len(p.hashes)]
	for i := range dst[from:] {
		dst[from+i] = i
	}
	return dst
}

// appendEqual appends the series whose label has the value.
func (c *pageColumn) appendEqual(dst []int, value string) []int {
	at, found := slices.BinarySearch(c.values, value)
	if !found && value != "" {
		return dst
	}
	for i, ref := range c.refs {
		if found && int(ref) == at+1 || value == "" && ref == 0 {
			dst = append(dst, i)
		}
	}
	return dst
}

// filter moves the series that satisfy m to the front of the list, and returns their number.
func (c *pageColumn) filter(ctx context.Context, series []int, m *labels.Matcher) (kept int, _ error) {
	const matches, differs = 1, 2
	var buf [256]uint8 // Keeps the results for most pages on the stack.
	results, done := append(buf[:0], make([]uint8, len(c.values)+1)...), ctx.Done()
	for _, i := range series {
		ref := c.refs[i]
		if results[ref] == 0 {
			if isClosed(done) {
				return 0, ctx.Err()
			}
			value := ""
			if ref > 0 {
				value = c.values[ref-1]
			}
			if results[ref] = differs; m.Matches(value) {
				results[ref] = matches
			}
		}
		if results[ref] == matches {
			series[kept], kept = i, kept+1
		}
	}
	return kept, nil
}

func (p *Page) column(name string) *pageColumn {
	for c := range p.columns {
		if p.columns[c].name == name {
			return &p.columns[c]
		}
	}
	return nil
}
