// Package xorchunk decodes the XOR-based chunks of Prometheus several times as fast as their own iterators.
//
// Queries and compactions call [Decoder.Append] and [Decoder.AppendXOR2] for whole float chunks, and [Iterator]
// for any chunk. They return the same samples as Prometheus. [Encode] is the counterpart of [Decoder.Append].
package xorchunk

import (
	"encoding/binary"
	"errors"
	"math"
	"math/bits"
	"slices"

	"github.com/prometheus/prometheus/promql"
)

// ErrCorrupt means that the bytes of a chunk cannot be decoded.
var ErrCorrupt = errors.New("chunk is corrupt")

// padding is the number of zero bytes that the decoder appends to an XOR chunk. It covers one
// sample and one 64-bit read. A timestamp takes at most 4+64 bits, and a value at most 2+11+64 bits.
const padding = 32

// Decoder decodes XOR chunks. The zero value is ready to use. It is not safe for concurrent use.
type Decoder struct {
	padded []byte // zero-padded copy of the chunk, so that a 64-bit read is safe at any position
}

// Append decodes the bytes of an XOR chunk and appends the samples to dst. If it returns ErrCorrupt,
// it has appended nothing.
//
// The chunk starts with a two-byte sample count, followed by a bit stream. The first sample is a
// varint timestamp and a 64-bit value. The second sample is an unsigned varint time delta and an
// XOR-encoded value. Each later sample is a time delta-of-delta and an XOR-encoded value.
func (d *Decoder) Append(dst []promql.FPoint, chunk []byte) ([]promql.FPoint, error) {
	if len(chunk) < 2 {
		return dst, ErrCorrupt
	}
	n, chunk := int(binary.BigEndian.Uint16(chunk)), chunk[2:]
	if n == 0 {
		return dst, nil
	}

	t, k := binary.Varint(chunk)
	if k <= 0 || len(chunk) < k+8 {
		return dst, ErrCorrupt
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
		return dst[:from], ErrCorrupt
	}
	d.padded = append(append(d.padded[:0], chunk...), make([]byte, padding)...)
	// The second sample has no delta-of-delta. A zero bit in front of its value makes it look like
	// a later sample that keeps the interval.
	d.padded[k-1] = 0
	if !decodeSamples(out[1:], d.padded, uint(k)*8-1, t, int64(interval), value) {
		return dst[:from], ErrCorrupt
	}
	return dst, nil
}

// decodeSamples fills out with the samples that start at bit position pos of the padded chunk b.
// The arguments t, interval and value describe the preceding sample. It returns false if the chunk
// is corrupt.
//
// The loop contains no function calls, so that its variables can stay in registers.
func decodeSamples(out []promql.FPoint, b []byte, pos uint, t, interval int64, value uint64) bool {
	b = slices.Clip(b) // Equal length and capacity need only one register.
	size, trailing := uint(64), uint(0)
	for i := 0; i < len(out); i++ {
		if pos>>3+padding >= uint(len(b)) {
			return false
		}
		w := readBits(b, pos)
		switch {
		case w>>60 == 0:
			// Each pair of zero bits is a sample that repeats the interval and the value. Info
			// metrics and idle counters consist of long runs of such samples.
			repeats := out[i:min(len(out), i+bits.LeadingZeros64(w|1<<7)/2)]
			for j := range repeats {
				t += interval
				repeats[j] = promql.FPoint{T: t, F: math.Float64frombits(value)}
			}
			i += len(repeats) - 1
			pos += 2 * uint(len(repeats))
			continue
		case w>>63 == 0:
			pos++
			w <<= 1
		case w>>62 == 0b10: // the usual size for scrape jitter
			interval += deltaOfDelta(w<<2, 14)
			pos += 2 + 14
			w <<= 2 + 14
		case w>>60 == 0b1111:
			interval += int64(readBits(b, pos+4)>>32<<32 | readBits(b, pos+36)>>32)
			pos += 4 + 64
			w = readBits(b, pos)
		default: // 110 and 17 bits, or 1110 and 20 bits
			long := uint(w>>61) & 1
			interval += deltaOfDelta(w<<(3+long), 17+3*long)
			pos += 20 + 4*long
			w = readBits(b, pos)
		}
		t += interval

		// Control bit 0 repeats the value. Control bits 10 reuse the previous position of the
		// changed bits. Control bits 11 are followed by the number of leading zeros (5 bits) and the
		// number of changed bits (6 bits).
		if pos++; w>>63 != 0 {
			if pos++; w<<1>>63 != 0 {
				leading := uint(w << 2 >> 59)
				size = (uint(w>>51)-1)&63 + 1 // 0 encodes 64
				if leading+size > 64 {
					return false
				}
				trailing = 64 - leading - size
				pos += 11
			}
			w = readBits(b, pos)
			if size > 57 {
				w = w>>32<<32 | readBits(b, pos+32)>>32
			}
			value ^= w >> (-size & 63) << (trailing & 63)
			pos += size
		}
		out[i] = promql.FPoint{T: t, F: math.Float64frombits(value)}
	}
	return pos <= uint(len(b)-padding)*8
}

// readBits returns 64 bits of b, starting at bit position pos. Only the top 57 bits are guaranteed
// to be valid.
func readBits(b []byte, pos uint) uint64 {
	return binary.BigEndian.Uint64(b[pos>>3:pos>>3+8]) << (pos & 7)
}

// deltaOfDelta returns the signed number in the top size bits of w. The bit pattern of the minimum
// value encodes the maximum.
func deltaOfDelta(w uint64, size uint) int64 {
	v := int64(w) >> (64 - size)
	if v == -1<<(size-1) {
		return -v
	}
	return v
}
