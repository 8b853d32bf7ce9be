package blockreader

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
)

// Sizes in bytes of the fixed parts of a TSDB index.
const (
	HeaderBytes = 5 // magic and version
	TOCBytes    = 6*8 + crc32.Size
	LengthBytes = 4  // length prefix of a section, which is followed by the data and a checksum
	SeriesAlign = 16 // alignment of series entries; a series reference is the offset divided by this
)

const (
	// maxSeriesBytes is the maximum size of a series entry in the index. It fits about a million
	// chunks, far more than one series has in a block.
	maxSeriesBytes = 16 << 20
	// maxResyncBytes is the largest series entry that Resync considers when it searches for the
	// next valid entry after a corrupt one. It is lower than maxSeriesBytes because the lengths
	// read during the search may be garbage.
	maxResyncBytes = 1 << 20
)

// TOC is the table of contents at the end of a TSDB index. It holds the start offset of each
// section.
type TOC struct {
	Symbols, Series, LabelIndices, Postings, LabelIndicesTable, PostingsTable int64
	// End is the end offset of the last section.
	End int64
}

// TOC reads the table of contents of an index file. It verifies the checksum and that the section
// offsets are in order.
func (f *File) TOC() (t TOC, err error) {
	t.End = f.Size - TOCBytes
	if t.End < HeaderBytes {
		return t, ErrEnd
	}

	read := f.At
	if f.Size > f.stream.windowSize { // Do not move the window to the end of the file.
		read = func(off, n int64) ([]byte, error) { return f.stream.sideRead(f, off, n) }
	}
	b, err := read(t.End, TOCBytes)
	if err != nil {
		return t, err
	}
	if !Intact(b[:TOCBytes-crc32.Size], b[TOCBytes-crc32.Size:]) {
		return t, ErrChecksum
	}

	d := Cursor{B: b}
	for _, to := range []*int64{
		&t.Symbols, &t.Series, &t.LabelIndices, &t.LabelIndicesTable, &t.Postings, &t.PostingsTable,
	} {
		*to = int64(d.Uint64()) //nolint:gosec // the order is checked below
	}
	if t.LabelIndices == 0 {
		t.LabelIndices = t.Postings
	}
	if t.LabelIndicesTable == 0 {
		t.LabelIndicesTable = t.PostingsTable
	}

	offsets := []int64{
		HeaderBytes, t.Symbols, t.Series, t.LabelIndices, t.Postings, t.LabelIndicesTable, t.PostingsTable, t.End,
	}
	if !slices.IsSorted(offsets) {
		return t, CorruptionError(fmt.Sprintf("section offsets %v are out of order", offsets))
	}
	return t, nil
}

// Section reads the values of a length-prefixed, checksummed section of a TSDB index in order.
// Close verifies the checksum.
type Section struct {
	f *File
	// Off is the file offset of the next value. End is the file offset of the checksum.
	Off, End int64
	sum      uint32
}

// Section opens the index section at offset off. It returns ErrEnd if the section extends past
// limit.
func (f *File) Section(off, limit int64) (*Section, error) {
	b, err := f.At(off, LengthBytes)
	if err != nil {
		return nil, err
	}
	s := &Section{f: f, Off: off + LengthBytes}
	s.End = s.Off + int64(binary.BigEndian.Uint32(b))
	if s.NextOffset() > limit {
		return nil, ErrEnd
	}
	return s, nil
}

// NextOffset returns the offset in the TSDB index file just after this section and its trailing
// checksum.
func (s *Section) NextOffset() int64 { return s.End + crc32.Size }

// Bytes returns the next n bytes.
func (s *Section) Bytes(n int64) ([]byte, error) {
	if n > s.End-s.Off {
		return nil, ErrEnd
	}
	b, err := s.f.At(s.Off, n)
	s.sum = crc32.Update(s.sum, Castagnoli(), b)
	s.Off += int64(len(b))
	return b, err
}

// Uint32 reads a big-endian 32-bit integer.
func (s *Section) Uint32() (uint32, error) {
	b, err := s.Bytes(4)
	if err != nil {
		return 0, err
	}
	return binary.BigEndian.Uint32(b), nil
}

// Uvarint reads an unsigned varint.
func (s *Section) Uvarint() (uint64, error) {
	v, n, err := s.peek()
	if err != nil {
		return 0, err
	}
	_, err = s.Bytes(n)
	return v, err
}

// Text reads a length-prefixed string.
func (s *Section) Text() ([]byte, error) {
	v, n, err := s.peek()
	if err != nil {
		return nil, err
	}
	if v > uint64(s.End-s.Off-n) { //nolint:gosec // not negative
		return nil, ErrEnd
	}
	b, err := s.Bytes(n + int64(v)) //nolint:gosec // bounded above
	if err != nil {
		return nil, err
	}
	return b[n:], nil
}

// peek returns the next unsigned varint and its encoded size without consuming it.
func (s *Section) peek() (v uint64, n int64, err error) {
	b, err := s.f.UpTo(s.Off, binary.MaxVarintLen64, s.End)
	if err != nil {
		return 0, 0, err
	}
	v, used := binary.Uvarint(b)
	if used <= 0 {
		return 0, 0, ErrEnd
	}
	return v, int64(used), nil
}

// Close reads the rest of this section of the TSDB index and verifies the section's checksum.
func (s *Section) Close() error {
	for s.Off < s.End {
		if _, err := s.Bytes(min(s.f.stream.windowSize, s.End-s.Off)); err != nil {
			return err
		}
	}
	b, err := s.f.At(s.End, crc32.Size)
	if err == nil && binary.BigEndian.Uint32(b) != s.sum {
		err = ErrChecksum
	}
	return err
}

// Series reads the series entry at offset off of an index file and verifies its checksum. It
// returns the entry's content, without the length and checksum, and the entry's end offset. The
// entry must end at or before limit.
func (f *File) Series(off, limit int64) (content []byte, end int64, err error) {
	return f.series(off, limit, maxSeriesBytes)
}

func (f *File) series(off, limit int64, maxBytes uint64) (content []byte, end int64, err error) {
	head, err := f.UpTo(off, binary.MaxVarintLen32, limit)
	if err != nil {
		return nil, 0, err
	}
	n, used := binary.Uvarint(head)
	end = off + int64(used) + int64(n) + crc32.Size //nolint:gosec // n is bounded below
	if used <= 0 || n == 0 || n > maxBytes || end > limit {
		return nil, 0, CorruptionError("invalid length of series entry")
	}
	b, err := f.At(off+int64(used), int64(n)+crc32.Size) //nolint:gosec // bounded above
	if err != nil {
		return nil, 0, err
	}
	if !Intact(b[:n], b[n:]) {
		return nil, 0, ErrChecksum
	}
	return b[:n:n], end, nil
}

// Resync skips the corrupt series entry at offset off. It returns the offset of the next entry with
// a valid checksum, or limit if there is none.
func (f *File) Resync(off, limit int64) (int64, error) {
	for off += SeriesAlign; off < limit; off += SeriesAlign {
		var d CorruptionError
		if _, _, err := f.series(off, limit, maxResyncBytes); !errors.As(err, &d) {
			return off, err
		}
	}
	return limit, nil
}

// AlignUp rounds off up to a multiple of to.
func AlignUp(off, to int64) int64 { return (off + to - 1) / to * to }

// Cursor decodes values from the front of B. The first error is stored in Err, and all later reads
// return zero.
type Cursor struct {
	B   []byte
	Err error
}

// Uvarint reads an unsigned varint.
func (c *Cursor) Uvarint() uint64 {
	if len(c.B) > 0 && c.B[0] < 0x80 && c.Err == nil { // Fast path for single-byte values.
		v := c.B[0]
		c.B = c.B[1:]
		return uint64(v)
	}
	v, n := binary.Uvarint(c.B)
	if n <= 0 {
		c.Err = ErrEnd
	}
	if c.Err != nil {
		return 0
	}
	c.B = c.B[n:]
	return v
}

// Varint reads a signed varint.
func (c *Cursor) Varint() int64 {
	v, n := binary.Varint(c.B)
	if n <= 0 {
		c.Err = ErrEnd
	}
	if c.Err != nil {
		return 0
	}
	c.B = c.B[n:]
	return v
}

// Uint64 reads a big-endian 64-bit integer.
func (c *Cursor) Uint64() uint64 {
	if c.Err != nil || len(c.B) < 8 {
		c.Err = ErrEnd
		return 0
	}
	v := binary.BigEndian.Uint64(c.B)
	c.B = c.B[8:]
	return v
}

// Castagnoli returns the CRC-32 table that all checksums in a TSDB block use.
func Castagnoli() *crc32.Table { return crc32.MakeTable(crc32.Castagnoli) }

// Intact reports whether sum is the 4-byte big-endian CRC-32 checksum of data.
func Intact(data, sum []byte) bool {
	return crc32.Checksum(data, Castagnoli()) == binary.BigEndian.Uint32(sum)
}
