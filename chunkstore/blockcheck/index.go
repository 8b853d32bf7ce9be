package blockcheck

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
)

// windowBytes is the size of each sequential read. It is large enough to amortize object storage
// latency and small enough to keep memory use low.
const windowBytes = 4 << 20

// countingSource wraps the Source from which a block's files are read. It reports the number of
// bytes read to a callback, and fails once the context is canceled.
type countingSource struct {
	Source

	read func(n int64)
}

// ReadAt implements Source.
func (s countingSource) ReadAt(ctx context.Context, name string, p []byte, off int64) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := s.Source.ReadAt(ctx, name, p, off); err != nil {
		return err
	}
	s.read(int64(len(p)))
	return nil
}

func (c *checker) open(name string, size int64) *blockreader.File {
	src := countingSource{c.src, c.read}
	return blockreader.NewStream(c.ctx, src, windowBytes, nil, &blockreader.File{Name: name, Size: size}).Files[0]
}

// openUncounted returns a reader for a block file whose reads are not reported as progress. It is
// used if a file is read twice, so that its bytes are counted only once.
func (c *checker) openUncounted(name string, size int64) *blockreader.File {
	src := countingSource{c.src, func(int64) {}}
	return blockreader.NewStream(c.ctx, src, windowBytes, nil, &blockreader.File{Name: name, Size: size}).Files[0]
}

// checkIndex checks the TSDB index. It checks the chunks of each series as it reads that series.
func (c *checker) checkIndex(segs *segmentWalk) error {
	size, ok := c.files[block.IndexName]
	if !ok {
		c.noIndex, c.incomplete = true, true
		if !c.indexListed { // Otherwise, checkMeta has already reported the file.
			c.fault(block.IndexName, -1, "", "file is missing")
		}
		return nil
	}

	f := c.openUncounted(block.IndexName, size)
	t, ok, err := c.checkTOC(f)
	if err != nil || !ok {
		c.noIndex, c.incomplete = true, true
		return err
	}

	table, err := c.checkSymbols(f, t)
	if err != nil {
		return err
	}
	if table == nil {
		c.incomplete = true
	}

	if err := c.checkAllSeries(c.open(block.IndexName, size), table, segs, t.Series, t.LabelIndices); err != nil {
		return err
	}
	if err := c.checkSections(f, "label index", t.LabelIndices, t.Postings); err != nil {
		return err
	}
	if err := c.checkSections(f, "label index table", t.LabelIndicesTable, t.PostingsTable); err != nil {
		return err
	}

	fromPostings, ok, err := c.checkPostings(f, c.open(block.IndexName, size), t)
	if err == nil && ok && !c.incomplete {
		c.comparePostings(f, t, c.labelPairs, fromPostings)
	}
	return err
}

// checkTOC checks the index header and reads the table of contents. ok is false if the table is
// unusable.
func (c *checker) checkTOC(f *blockreader.File) (t blockreader.TOC, ok bool, err error) {
	t, err = f.TOC()
	if err != nil {
		return t, false, c.reportCorruption(f, max(0, f.Size-blockreader.TOCBytes),
			"table of contents (the rest of the index cannot be checked)", err)
	}

	b, err := f.At(0, blockreader.HeaderBytes)
	if err != nil {
		return t, false, err
	}
	if m := binary.BigEndian.Uint32(b); m != index.MagicIndex {
		c.fault(f.Name, 0, "", "invalid index magic number %#x", m)
	}
	if v := b[4]; v != index.FormatV2 {
		c.fault(f.Name, 4, "", "unsupported index version %d, expected %d", v, index.FormatV2)
	}
	if t.Symbols != blockreader.HeaderBytes {
		c.fault(f.Name, blockreader.HeaderBytes, "", "%d unexpected bytes between index sections",
			t.Symbols-blockreader.HeaderBytes)
	}
	return t, true, nil
}

// reportCorruption handles an error from reading a block. If err indicates corrupt data, it reports
// the corruption and returns nil, so that the rest of the block is still checked. It returns any
// other error unchanged.
func (c *checker) reportCorruption(f *blockreader.File, off int64, part string, err error) error {
	var d blockreader.CorruptionError
	if !errors.As(err, &d) {
		return err
	}
	c.fault(f.Name, off, "", "%s: %v", part, d)
	return nil
}

// checkPadding checks that the gap [from, to) is shorter than align and contains only zeros.
func (c *checker) checkPadding(f *blockreader.File, from, to, align int64) error {
	if to-from >= align {
		c.fault(f.Name, from, "", "%d unexpected bytes where only padding is allowed", to-from)
		return nil
	}
	b, err := f.At(from, to-from)
	for i := range b {
		if b[i] != 0 {
			c.fault(f.Name, from+int64(i), "", "padding byte is not zero")
			break
		}
	}
	return err
}

// checkSections checks that the byte range [from, to) of a TSDB index consists of 4-byte aligned
// sections with valid checksums. It does not interpret their contents. Older Prometheus releases
// stored label indices, now unused, in such sections.
func (c *checker) checkSections(f *blockreader.File, part string, from, to int64) error {
	for from < to {
		at := min(to, blockreader.AlignUp(from, 4))
		if err := c.checkPadding(f, from, at, 4); err != nil || at == to {
			return err
		}
		s, err := f.Section(at, to)
		if err == nil {
			err = s.Close()
		}
		if err != nil {
			return c.reportCorruption(f, at, part, err)
		}
		from = s.NextOffset()
	}
	return nil
}

func formatLabel(name, value string) string { return fmt.Sprintf("%s=%q", name, value) }

// pairSums holds an order-independent checksum of (label, series) pairs for each label name. It
// lets the series entries be compared with the postings without storing the pairs. Different sets
// have equal sums with a probability of 2^-64.
type pairSums map[string]*pairSum

// pairSum is an order-independent checksum of which series have which values of one label name. It
// holds the number of (label, series) pairs and the sum of their hashes.
type pairSum struct{ count, sum uint64 }

func (p pairSums) add(name string, pair, ref uint64) {
	t := p[name]
	if t == nil {
		t = &pairSum{}
		p[name] = t
	}
	t.count++
	t.sum += mix(pair ^ mix(ref))
}

// mix is the splitmix64 finalizer. It scrambles the bits of x so that sums of its results behave
// like sums of random numbers.
func mix(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// comparePostings reports each label name whose postings disagree with the series entries.
func (c *checker) comparePostings(f *blockreader.File, t blockreader.TOC, series, postings pairSums) {
	for _, name := range differingNames(series, postings) {
		if name == "" {
			c.fault(f.Name, t.PostingsTable, "", "postings list of all series does not match the series in the index")
		} else {
			c.fault(f.Name, t.PostingsTable, "", "postings of label %q do not match the labels of the series", name)
		}
	}
}

// differingNames compares two maps from label name to checksum. It returns, sorted, the names that
// have different checksums or occur in only one map.
func differingNames(a, b pairSums) (names []string) {
	for name, t := range a {
		if o := b[name]; o == nil || *o != *t {
			names = append(names, name)
		}
	}
	for name := range b {
		if a[name] == nil {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// checkPostings checks the postings offset table and every postings list of a TSDB index. It
// returns one checksum of the postings per label name, so that the caller can compare the postings
// with the series section of the index. The ok result is false if the offset table could not be
// read completely.
func (c *checker) checkPostings(f, lists *blockreader.File, t blockreader.TOC) (sums pairSums, ok bool, err error) {
	table, err := f.Section(t.PostingsTable, t.End)
	if err != nil {
		return nil, false, c.reportCorruption(f, t.PostingsTable, "postings table", err)
	}

	w := &postingsWalk{
		c: c, f: f, table: table, lists: lists, at: t.Postings, end: t.LabelIndicesTable, sums: pairSums{},
	}
	count, err := table.Uint32()
	for range count {
		if err == nil {
			err = w.next()
		}
	}

	if err != nil {
		return nil, false, c.reportCorruption(f, table.Off,
			"postings table entry (later entries cannot be checked)", err)
	}
	if table.Off != table.End {
		c.fault(f.Name, table.Off, "", "%d bytes follow the last entry of the postings table", table.End-table.Off)
	}
	if err := table.Close(); err != nil {
		if err := c.reportCorruption(f, t.PostingsTable, "postings table", err); err != nil {
			return nil, false, err
		}
	}
	if end := table.NextOffset(); end != t.End {
		c.fault(f.Name, end, "", "%d unexpected bytes after the postings table", t.End-end)
	}
	return w.sums, true, c.checkPadding(lists, w.at, w.end, 4)
}

// postingsWalk iterates over the postings offset table and the postings lists together. Both are
// stored in the same order.
type postingsWalk struct {
	c       *checker
	f       *blockreader.File
	table   *blockreader.Section
	lists   *blockreader.File
	at, end int64 // current and end offsets in the postings lists
	sums    pairSums

	hasPrevious bool
	name, value string // label of the previous entry
}

// next checks the next entry of the postings offset table, and the postings list that the entry
// points to. It returns a blockreader.CorruptionError only if the table itself is corrupt.
func (w *postingsWalk) next() error {
	off := w.table.Off
	keys, err := w.table.Uvarint()
	if err != nil {
		return err
	}
	text, err := w.table.Text()
	if err != nil {
		return err
	}
	name := string(text)
	if text, err = w.table.Text(); err != nil {
		return err
	}
	value := string(text)
	listOff, err := w.table.Uvarint()
	if err != nil {
		return err
	}

	if keys != 2 {
		w.c.fault(w.f.Name, off, "", "postings table entry has %d keys, expected 2", keys)
	}
	if by := strings.Compare(w.name, name); w.hasPrevious && (by > 0 || by == 0 && w.value >= value) {
		w.c.fault(w.f.Name, off, "", "postings of %s are out of order: the previous entry is %s",
			formatLabel(name, value), formatLabel(w.name, w.value))
	}
	w.name, w.value, w.hasPrevious = name, value, true
	return w.checkList(off, int64(listOff)) //nolint:gosec // checkList validates the offset
}

// checkList validates one postings list in a TSDB index. The "at" argument is the file offset of
// the list. The "off" argument is the file offset of its entry in the postings offset table.
func (w *postingsWalk) checkList(off, at int64) error {
	label := formatLabel(w.name, w.value)
	if want := blockreader.AlignUp(w.at, 4); at != want || at > w.end {
		w.c.fault(w.f.Name, off, "", "postings of %s have offset %d, expected %d", label, at, want)
	} else if err := w.c.checkPadding(w.lists, w.at, at, 4); err != nil {
		return err
	}
	if at < 0 || at > w.end {
		return nil
	}

	s, err := w.lists.Section(at, w.end)
	if err != nil {
		return w.c.reportCorruption(w.lists, at, "postings of "+label, err)
	}
	w.at = s.NextOffset()
	if err := w.checkRefs(s, label); err != nil {
		return w.c.reportCorruption(w.lists, at, "postings of "+label, err)
	}
	return nil
}

// checkRefs verifies that one postings list has the declared length and is sorted. It also adds the
// list's series references to the checksums in w.sums.
func (w *postingsWalk) checkRefs(s *blockreader.Section, label string) error {
	at := s.Off
	n, err := s.Uint32()
	if err != nil {
		return err
	}
	if s.End-s.Off != 4*int64(n) {
		w.c.fault(w.lists.Name, at, "", "postings of %s have %d entries, which does not match their size of %d bytes",
			label, n, s.End-at)
		return s.Close()
	}

	pair, previous, unordered := pairHash(w.name, w.value), int64(-1), false
	for s.Off < s.End {
		piece, err := s.Bytes(min(windowBytes, s.End-s.Off))
		if err != nil {
			return err
		}
		for ; len(piece) > 0; piece = piece[4:] {
			ref := binary.BigEndian.Uint32(piece)
			unordered = unordered || int64(ref) <= previous
			previous = int64(ref)
			w.sums.add(w.name, pair, uint64(ref))
		}
	}
	if unordered {
		w.c.fault(w.lists.Name, at, "", "postings of %s are not sorted", label)
	}
	return s.Close()
}
