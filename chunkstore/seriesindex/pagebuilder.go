package seriesindex

import (
	"encoding/binary"
	"slices"
	"strings"
)

// column collects the values of one label name for a group of series (an index page). If series i
// has the label, its value is values[refs[i]-1]. Otherwise refs[i] is 0.
type column struct {
	name   string
	values []string
	known  map[string]uint16 // Maps a value to its reference until sortValues runs.
	refs   []uint16
}

// pageBuilder builds one page of a series index. A page is a group of series that have the same
// metric name. Series must be added in label order.
type pageBuilder struct {
	metric  string
	columns map[string]*column
	hashes  []uint64
	counts  []int
	chunks  []Chunk
	bytes   int // Approximate memory size, counted against maxOpenBytes.
}

func newPageBuilder(metric string) *pageBuilder {
	return &pageBuilder{metric: metric, columns: map[string]*column{}}
}

func (p *pageBuilder) full() bool {
	return len(p.hashes) >= maxPageSeries || len(p.chunks) >= maxPageChunks ||
		len(p.hashes)*len(p.columns) >= maxPageCells
}

// addLabel records one label of the series that is being added. It retains both strings.
func (p *pageBuilder) addLabel(name, value string) {
	c := p.columns[name]
	if c == nil {
		c = &column{name: name, known: map[string]uint16{}}
		p.columns[name] = c
		p.bytes += len(name) + 64
	}

	ref, ok := c.known[value]
	if !ok {
		c.values = append(c.values, value)
		ref = uint16(len(c.values)) // Bounded by maxPageSeries.
		c.known[value] = ref
		p.bytes += len(value) + 64
	}
	for len(c.refs) < len(p.hashes) { // Earlier series do not have this label.
		c.refs = append(c.refs, 0)
	}
	c.refs = append(c.refs, ref)
}

// finishSeries records the hash and the chunks of the series that is being added. The caller must
// first pass each label of the series to addLabel.
func (p *pageBuilder) finishSeries(hash uint64, chunks []Chunk) {
	p.hashes = append(p.hashes, hash)
	p.counts = append(p.counts, len(chunks))
	p.chunks = append(p.chunks, chunks...)
	p.bytes += 32*len(chunks) + 16 + 2*len(p.columns)
}

// sortedColumns returns the labels of the series added so far, as one column of values per label
// name. The columns are sorted by name. It also sorts the distinct values of each column, and pads
// the column so that it has an entry for every series.
func (p *pageBuilder) sortedColumns() []*column {
	out := make([]*column, 0, len(p.columns))
	for _, c := range p.columns {
		for len(c.refs) < len(p.hashes) {
			c.refs = append(c.refs, 0)
		}
		c.sortValues()
		out = append(out, c)
	}
	slices.SortFunc(out, func(a, b *column) int { return strings.Compare(a.name, b.name) })
	return out
}

func (c *column) sortValues() {
	sorted := slices.Clone(c.values)
	slices.Sort(sorted)
	moved := make([]uint16, len(c.values)+1)
	for i, v := range sorted {
		moved[c.known[v]] = uint16(i + 1)
	}
	for i, ref := range c.refs {
		c.refs[i] = moved[ref]
	}
	c.values = sorted
}

// someAbsent reports whether any series lacks this column's label. A column holds the values of one
// label for a group of series.
func (c *column) someAbsent() bool { return slices.Contains(c.refs, 0) }

// encode appends the uncompressed encoding of an index page (a batch of series) to b. Chunk times
// are stored relative to mint, the block's minimum time.
func (p *pageBuilder) encode(b []byte, columns []*column, mint int64) []byte {
	b = binary.AppendUvarint(b, uint64(len(p.hashes)))
	b = binary.AppendUvarint(b, uint64(len(columns)))
	for _, c := range columns {
		b = c.encode(b)
	}
	for _, h := range p.hashes {
		b = binary.LittleEndian.AppendUint64(b, h)
	}
	for _, n := range p.counts {
		b = binary.AppendUvarint(b, uint64(n))
	}
	return p.encodeChunks(b, mint)
}

// A page of the series index stores each label value once, and a series refers to its value by
// position. These constants are the possible sizes of that position in bytes. The size is 0 if all
// series of the page have the same value.
const (
	refsNone  = 0
	refsByte  = 1
	refsShort = 2
)

func (c *column) encode(b []byte) []byte {
	b = appendString(b, c.name)
	b = binary.AppendUvarint(b, uint64(len(c.values)))
	for _, v := range c.values {
		b = appendString(b, v)
	}

	switch {
	case len(c.values) == 1 && !c.someAbsent():
		return append(b, refsNone)
	case len(c.values) < 256:
		b = append(b, refsByte)
		for _, ref := range c.refs {
			b = append(b, byte(ref))
		}
	default:
		b = append(b, refsShort)
		for _, ref := range c.refs {
			b = binary.LittleEndian.AppendUint16(b, ref)
		}
	}
	return b
}

// encodeChunks appends the file positions and time ranges of the chunks to b, column by column:
// first all positions, then all lengths, and so on. That compresses well, because most chunks are
// adjacent in their file and have the same duration.
func (p *pageBuilder) encodeChunks(b []byte, mint int64) []byte {
	var last Chunk
	for i, c := range p.chunks {
		if i > 0 && c.Segment == last.Segment && c.Offset == last.Offset+last.Length {
			b = append(b, 0)
		} else {
			b = binary.AppendUvarint(append(b, 1), uint64(c.Segment))
			b = binary.AppendUvarint(b, uint64(c.Offset))
		}
		last = c
	}

	for _, c := range p.chunks {
		b = binary.AppendUvarint(b, uint64(c.Length))
	}
	for _, c := range p.chunks {
		b = binary.AppendUvarint(b, uint64(c.MaxTime-c.MinTime))
	}

	i := 0
	for _, n := range p.counts {
		prevTime := mint
		for _, c := range p.chunks[i : i+n] {
			b = binary.AppendVarint(b, c.MinTime-prevTime)
			prevTime = c.MaxTime
		}
		i += n
	}

	// Only packed blocks have this column.
	if slices.ContainsFunc(p.chunks, func(c Chunk) bool { return c.List != 0 }) {
		for _, c := range p.chunks {
			b = binary.LittleEndian.AppendUint32(b, c.List)
		}
	}
	return b
}
