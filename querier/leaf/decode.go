package leaf

import (
	"encoding/binary"
	"errors"
	"math"
	"math/bits"
	"reflect"
	"slices"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/internal/samplemerge"
)

var (
	// errCorruptChunk means that the bytes of an XOR chunk cannot be decoded.
	errCorruptChunk = errors.New("float chunk is corrupt")
	// errNotFloats means that a chunk is not a plain XOR chunk, because it holds histograms or
	// start timestamps.
	errNotFloats = errors.New("cannot decode samples as floats: chunk is not an XOR float chunk")
)

// maxSampleBytes is an upper bound for the encoded size of one sample in an XOR chunk. The
// timestamp takes at most 4+64 bits, and the value at most 2+11+64 bits.
const maxSampleBytes = 24

// decoder decodes XOR chunks into float points. It reuses its buffers and is not safe for
// concurrent use.
type decoder struct {
	padded []byte // zero-padded copy of the chunk, so that a 64-bit read is safe at any position
	it     chunkenc.Iterator
	// plain is the type of the ordinary XOR iterator, which returns every sample in the chunk's
	// bytes. The newest chunk of a TSDB head returns another iterator type while some of its
	// samples belong to an uncommitted transaction.
	plain reflect.Type
}

// appendRun appends to dst the float samples of r, which is one chunk or a group of overlapping
// chunks. It returns errNotFloats if r contains histograms or start timestamps. If r is corrupt, it
// returns a fallbackError, so that Prometheus' engine evaluates the query instead.
func (d *decoder) appendRun(dst []promql.FPoint, r *samplemerge.Run) (_ []promql.FPoint, err error) {
	if r.Chunk != nil {
		dst, err = d.append(dst, r.Chunk)
	} else {
		dst, err = appendFromIterator(dst, r.Iterator(nil))
	}
	if err != nil && !errors.Is(err, errNotFloats) {
		err = fallbackError{"corrupt chunk", err} // Prometheus' engine will report the location of the corruption
	}
	return dst, err
}

// append decodes the float samples of the chunk c and appends them to dst. For a head chunk, it
// omits samples that are not yet committed. On failure, it returns errNotFloats, errCorruptChunk,
// or the error of the chunk's iterator.
func (d *decoder) append(dst []promql.FPoint, c chunkenc.Chunk) ([]promql.FPoint, error) {
	if c.Encoding() != chunkenc.EncXOR {
		return dst, errNotFloats
	}
	if w, ok := c.(interface{ Unwrap() chunkenc.Chunk }); ok {
		c = w.Unwrap()
	}

	if _, plain := c.(*chunkenc.XORChunk); !plain {
		// Create the iterator before reading the bytes. Samples that are appended afterwards are
		// neither in the iterator nor decoded from the bytes.
		d.it = c.Iterator(d.it)
		if d.plain == nil {
			d.plain = reflect.TypeOf(chunkenc.NewXORChunk().Iterator(nil))
		}
		if reflect.TypeOf(d.it) != d.plain {
			return appendFromIterator(dst, d.it)
		}
	}
	return d.appendXOR(dst, c.Bytes())
}

// appendFromIterator appends the remaining samples of an iterator to dst. It returns errNotFloats
// if it finds a histogram.
func appendFromIterator(dst []promql.FPoint, it chunkenc.Iterator) ([]promql.FPoint, error) {
	for typ := it.Next(); typ != chunkenc.ValNone; typ = it.Next() {
		if typ != chunkenc.ValFloat {
			return dst, errNotFloats
		}
		t, f := it.At()
		dst = append(dst, promql.FPoint{T: t, F: f})
	}
	return dst, it.Err()
}

// appendXOR decodes the bytes of an XOR chunk and appends the samples to dst.
//
// The chunk starts with a two-byte sample count, followed by a bit stream. The first sample is a
// varint timestamp and a 64-bit value. The second sample is an unsigned varint time delta and an
// XOR-encoded value. Each later sample is a time delta-of-delta and an XOR-encoded value.
func (d *decoder) appendXOR(dst []promql.FPoint, chunk []byte) ([]promql.FPoint, error) {
	if len(chunk) < 2 {
		return dst, errCorruptChunk
	}
	n, chunk := int(binary.BigEndian.Uint16(chunk)), chunk[2:]
	if n == 0 {
		return dst, nil
	}

	t, k := binary.Varint(chunk)
	if k <= 0 || len(chunk) < k+8 {
		return dst, errCorruptChunk
	}
	value := binary.BigEndian.Uint64(chunk[k:])
	chunk = chunk[k+8:]
	from := len(dst)
	dst = slices.Grow(dst, n)[:from+n]
	out := dst[from:]
	out[0] = promql.FPoint{T: t, F: math.Float64frombits(value)}
	if n == 1 {
		return dst, nil
	}

	interval, k := binary.Uvarint(chunk)
	if k <= 0 {
		return dst[:from], errCorruptChunk
	}
	d.padded = append(append(d.padded[:0], chunk...), make([]byte, maxSampleBytes+8)...)
	b := d.padded
	var (
		end      = uint(len(chunk)) * 8
		pos      = uint(k) * 8
		trailing = uint(0)
		size     = uint(64)
		f        = math.Float64frombits(value)
	)

	for i := 1; i < n; i++ {
		if pos >= end {
			return dst[:from], errCorruptChunk
		}
		w := readBits(b, pos)
		if i > 1 {
			if w>>63 == 0 {
				pos++
				w <<= 1
			} else {
				change, used := readDeltaOfDelta(b, pos, w)
				interval += change
				pos += used
				w = readBits(b, pos)
			}
		}
		t += int64(interval)
		if w>>63 == 0 {
			pos++
			out[i] = promql.FPoint{T: t, F: f}
			continue
		}
		// Control bits 10 reuse the previous position of the changed bits. Control bits 11 are
		// followed by the number of leading zeros (5 bits) and the number of changed bits (6 bits).
		pos += 2
		if w<<1>>63 != 0 {
			leading := uint(w << 2 >> 59)
			if size = uint(w << 7 >> 58); size == 0 {
				size = 64
			}
			if leading+size > 64 {
				return dst[:from], errCorruptChunk
			}
			trailing = 64 - leading - size
			pos += 11
			w <<= 11
		}
		w <<= 2
		if size > 43 { // w started with 57 valid bits, and up to 14 have been consumed
			w = readBits(b, pos)
			if size > 57 {
				w = w>>32<<32 | readBits(b, pos+32)>>32
			}
		}
		value ^= w >> ((64 - size) & 63) << (trailing & 63)
		f = math.Float64frombits(value)
		pos += size
		out[i] = promql.FPoint{T: t, F: f}
	}
	if pos > end {
		return dst[:from], errCorruptChunk
	}
	return dst, nil
}

// readBits returns 64 bits of b, starting at bit position pos. Only the top 57 bits are guaranteed
// to be valid.
func readBits(b []byte, pos uint) uint64 { return binary.BigEndian.Uint64(b[pos>>3:]) << (pos & 7) }

// readDeltaOfDelta decodes the nonzero timestamp delta-of-delta at bit position pos, where w holds
// the bits from pos on. It returns the value and the number of bits consumed.
func readDeltaOfDelta(b []byte, pos uint, w uint64) (change uint64, used uint) {
	ones := uint(bits.LeadingZeros64(^w))
	if ones >= 4 {
		return readBits(b, pos+4)>>32<<32 | readBits(b, pos+36)>>32, 68
	}
	size := 11 + 3*ones // 14, 17 or 20 bits, signed; the bit pattern of the minimum value encodes the maximum
	v := int64(w<<(ones+1)) >> (64 - size)
	if v == -1<<(size-1) {
		v = -v
	}
	return uint64(v), ones + 1 + size
}
