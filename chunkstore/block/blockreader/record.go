package blockreader

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
)

// Chunk is the location and time range of a chunk, as recorded in a TSDB index.
type Chunk struct {
	// Segment is the 1-based number of the chunk segment file. Offset is the position of the
	// chunk's record in that file.
	Segment int
	Offset  int64
	// MinTime and MaxTime bound the samples, both inclusive, in milliseconds.
	MinTime, MaxTime int64
}

// Chunks decodes the chunk list of a series entry and appends it to dst. The cursor must be
// positioned after the labels of the series. ok is false if the list is malformed.
func (c *Cursor) Chunks(dst []Chunk) (_ []Chunk, ok bool) {
	var maxt int64
	var ref uint64
	for i := range c.Uvarint() {
		var m Chunk
		if i == 0 {
			m.MinTime = c.Varint()
			m.MaxTime = m.MinTime + int64(c.Uvarint()) //nolint:gosec // overflows in the same way as the writer
			ref = c.Uvarint()
		} else {
			m.MinTime = maxt + int64(c.Uvarint())      //nolint:gosec // as above
			m.MaxTime = m.MinTime + int64(c.Uvarint()) //nolint:gosec // as above
			ref += uint64(c.Varint())                  //nolint:gosec // as above
		}
		if c.Err != nil {
			return dst, false
		}
		maxt = m.MaxTime
		m.Segment, m.Offset = int(ref>>32)+1, int64(ref&0xffff_ffff) //nolint:gosec // 32 bits each
		dst = append(dst, m)
	}
	return dst, c.Err == nil
}

// maxChunkBytes limits the allocation that a corrupt chunk length can cause. It is far above the
// size of any real chunk, which has about 120 samples.
const maxChunkBytes = 64 << 20

// Record is a chunk as stored in a segment file. It consists of the length, the encoding byte, the
// data and the checksum.
type Record struct {
	All  []byte
	Body int // index of the encoding byte in All
}

// NewRecord encodes a chunk as a segment file record.
func NewRecord(c chunkenc.Chunk) Record { return MakeRecord(nil, c.Encoding(), c.Bytes()) }

// MakeRecord encodes data as a segment file record. It overwrites buf, which must not overlap data.
func MakeRecord(buf []byte, enc chunkenc.Encoding, data []byte) Record {
	all := slices.Grow(buf[:0], binary.MaxVarintLen32+chunks.ChunkEncodingSize+len(data)+crc32.Size)
	all = binary.AppendUvarint(all, uint64(len(data)))
	body := len(all)
	all = append(append(all, byte(enc)), data...)
	r := Record{append(all, 0, 0, 0, 0), body}
	r.Seal()
	return r
}

// ParseRecord returns the record at the start of b, or false if b is too short. It does not verify the checksum.
func ParseRecord(b []byte) (r Record, ok bool) {
	n, used := binary.Uvarint(b)
	if used <= 0 || n > maxChunkBytes {
		return r, false
	}
	length := used + chunks.ChunkEncodingSize + int(n) + crc32.Size
	if length > len(b) {
		return r, false
	}
	return Record{b[:length:length], used}, true
}

// Record reads the chunk record at offset off of a segment file. It does not verify the checksum.
func (f *File) Record(off int64) (r Record, err error) {
	head, err := f.UpTo(off, chunks.MaxChunkLengthFieldSize, f.Size)
	if err != nil {
		return r, err
	}
	n, used := binary.Uvarint(head)
	length := int64(used) + chunks.ChunkEncodingSize + int64(n) + crc32.Size //nolint:gosec // bounded below
	if used <= 0 || n > maxChunkBytes || off < chunks.SegmentHeaderSize {
		return r, ErrEnd
	}
	all, err := f.At(off, length)
	return Record{all, used}, err
}

// Encoding returns the chunk's encoding.
func (r Record) Encoding() chunkenc.Encoding { return chunkenc.Encoding(r.All[r.Body]) }

// Data returns the encoded samples, as accepted by packchunk.FromData.
func (r Record) Data() []byte {
	return r.All[r.Body+chunks.ChunkEncodingSize : len(r.All)-crc32.Size]
}

// Sum returns the stored checksum.
func (r Record) Sum() uint32 { return binary.BigEndian.Uint32(r.All[len(r.All)-crc32.Size:]) }

// Intact reports whether the checksum at the end of this chunk record matches the chunk's bytes.
func (r Record) Intact() bool {
	end := len(r.All) - crc32.Size
	return Intact(r.All[r.Body:end], r.All[end:])
}

// Seal recomputes the checksum after the record was modified.
func (r Record) Seal() {
	end := len(r.All) - crc32.Size
	binary.BigEndian.PutUint32(r.All[end:], crc32.Checksum(r.All[r.Body:end], Castagnoli()))
}

// WithoutResetHint returns this chunk record with its histogram counter reset hint set to unknown.
// If the record has to change, it is copied into buf. Otherwise, r is returned.
//
// The hint is relative to the preceding chunk of the series. Callers must therefore clear it if
// they write the chunk after a different predecessor. Without a hint, readers detect resets by
// comparing samples.
func (r Record) WithoutResetHint(buf []byte) Record {
	at := 2 // The hint follows the 2-byte sample count.
	switch r.Encoding() {
	case chunkenc.EncHistogram, chunkenc.EncFloatHistogram:
	case chunkenc.EncHistogramST, chunkenc.EncFloatHistogramST:
		at = 0 // The hint is in the upper bits of the sample count.
	default:
		return r
	}

	switch chunkenc.CounterResetHeader(r.Data()[at] & chunkenc.CounterResetHeaderMask) {
	case chunkenc.GaugeType, chunkenc.UnknownCounterReset:
		return r
	}

	r.All = append(buf[:0], r.All...)
	r.Data()[at] &^= chunkenc.CounterResetHeaderMask // UnknownCounterReset is 0
	r.Seal()
	return r
}

// Samples summarizes the samples of a chunk.
type Samples struct {
	Floats, Histograms uint64
	// MinTime and MaxTime are the lowest and highest sample timestamps.
	MinTime, MaxTime int64
	// Unordered is true if the timestamps are not strictly increasing.
	Unordered bool
}

// Count returns the total number of float and histogram samples.
func (s Samples) Count() uint64 { return s.Floats + s.Histograms }

// Samples decodes the whole chunk and returns a summary of its samples. The caller must have
// verified the checksum. Any error is a CorruptionError.
func (r Record) Samples() (Samples, error) {
	if r.Encoding() == chunkenc.EncXOR {
		if found, ok := scanXOR(r.Data()); ok {
			return found, nil
		}
	}
	found, err := decodeChunk(r.Encoding(), r.Data())
	if err != nil {
		return found, CorruptionError(err.Error())
	}
	return found, nil
}

// decodeChunk returns the sample counts and the time range of a chunk. It uses the chunk's
// iterator, so it supports every chunk encoding.
func decodeChunk(enc chunkenc.Encoding, data []byte) (found Samples, err error) {
	defer func() {
		if p := recover(); p != nil { // The decoders may panic on malformed data that has a valid checksum.
			err = fmt.Errorf("the chunk cannot be decoded: %v", p)
		}
	}()
	c, err := packchunk.FromData(enc, data)
	if err != nil {
		return found, fmt.Errorf("the chunk cannot be decoded: %w", err)
	}

	it := c.Iterator(nil)
	found.MinTime, found.MaxTime = math.MaxInt64, math.MinInt64
	var h *histogram.FloatHistogram
	for kind := it.Next(); kind != chunkenc.ValNone; kind = it.Next() {
		t := it.AtT()
		found.Unordered = found.Unordered || t <= found.MaxTime && found.Count() > 0
		found.MinTime, found.MaxTime = min(found.MinTime, t), max(found.MaxTime, t)
		if kind == chunkenc.ValFloat {
			found.Floats++
			continue
		}
		_, h = it.AtFloatHistogram(h)
		if err := h.Validate(); err != nil && !isValidIntegerHistogram(it, kind) {
			return found, fmt.Errorf("invalid histogram at timestamp %d: %w", t, err)
		}
		found.Histograms++
	}

	if err := it.Err(); err != nil {
		return found, fmt.Errorf("the chunk cannot be decoded: %w", err)
	}
	if n := c.NumSamples(); uint64(n) != found.Count() { //nolint:gosec // not negative
		return found, fmt.Errorf("inconsistent chunk: the chunk header specifies %d samples, but the chunk contains %d",
			n, found.Count())
	}
	return found, nil
}

// isValidIntegerHistogram reports whether the current sample is a valid integer histogram. Its float form can
// still be invalid: the conversion rounds bucket deltas above 2^53, which can make a later count negative.
func isValidIntegerHistogram(it chunkenc.Iterator, kind chunkenc.ValueType) bool {
	if kind != chunkenc.ValHistogram {
		return false
	}
	_, h := it.AtHistogram(nil)
	return h.Validate() == nil
}

// scanXOR summarizes an XOR chunk by decoding only its timestamps. Values are skipped because any
// bit pattern is a valid float. This takes a third of the Prometheus decoder's time; see
// BenchmarkDecode. If the chunk is unusual in any way, ok is false and the caller must fall back to
// decodeChunk.
func scanXOR(data []byte) (found Samples, ok bool) {
	if len(data) < 2 {
		return found, false
	}

	total := int(binary.BigEndian.Uint16(data))
	b := bitReader{data: data[2:]}
	t, n := binary.Varint(b.data)
	if n <= 0 || total == 0 {
		return found, false
	}

	b.at = 8*n + 64 // The first value is stored in full.
	found.MinTime = t
	delta, value := uint64(0), uint(64) // value is the bit width of the previous value.
	for i := 1; i < total; i++ {
		before := t
		if i == 1 {
			if b.at/8 > len(b.data) {
				return found, false
			}
			if delta, n = binary.Uvarint(b.data[b.at/8:]); n <= 0 {
				return found, false
			}
			b.at += 8 * n
		} else if w := b.peek(); w>>63 == 0 {
			b.at++
		} else {
			delta += b.deltaOfDelta(w)
		}
		t += int64(delta) //nolint:gosec // overflows in the same way as the decoder
		found.Unordered = found.Unordered || t <= before
		switch w := b.peek(); {
		case w>>63 == 0: // The value is unchanged.
			b.at++
		case w>>62 == 0b10: // The value reuses the previous bit width.
			b.at += 2 + int(value) //nolint:gosec // at most 64
		default: // 2 control bits, 5 bits of leading zero count and 6 bits of width
			if value = uint(w >> 51 & 63); value == 0 {
				value = 64
			}
			b.at += 13 + int(value) //nolint:gosec // at most 64
		}
	}

	if b.at > 8*len(b.data) {
		return found, false
	}
	found.MaxTime, found.Floats = t, uint64(total) //nolint:gosec // 16 bits
	return found, !found.Unordered
}

// bitReader reads a bit stream, most significant bit first.
type bitReader struct {
	data []byte
	at   int
}

// peek returns at least the next 57 bits, left-aligned. Bits past the end of the data are zero.
func (b *bitReader) peek() uint64 {
	i := b.at / 8
	if i+8 <= len(b.data) {
		return binary.BigEndian.Uint64(b.data[i:]) << (b.at % 8)
	}
	var tail [8]byte
	if i < len(b.data) {
		copy(tail[:], b.data[i:])
	}
	return binary.BigEndian.Uint64(tail[:]) << (b.at % 8)
}

// deltaOfDelta decodes the delta-of-delta of the next timestamp in an XOR chunk. w must hold the
// next bits of the stream, as returned by peek. The top bit of w must be set, which marks a
// non-zero value.
func (b *bitReader) deltaOfDelta(w uint64) uint64 {
	prefix, size := 4, 64
	switch {
	case w>>62 == 0b10:
		prefix, size = 2, 14
	case w>>61 == 0b110:
		prefix, size = 3, 17
	case w>>60 == 0b1110:
		prefix, size = 4, 20
	}

	if size == 64 {
		b.at += prefix
		upper := b.peek() >> 32
		b.at += 32
		lower := b.peek() >> 32
		b.at += 32
		return upper<<32 | lower
	}
	b.at += prefix + size
	v := w << prefix >> (64 - size)
	if v > 1<<(size-1) {
		v -= 1 << size
	}
	return v
}
