package xorchunk

import (
	"encoding/binary"
	"math"
	"math/bits"
	"slices"

	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
)

// xor2Padding is like padding. A sample of an XOR2 chunk may also have a start timestamp of 8+64 bits.
const xor2Padding = 48

// startTimestampWidths maps the number of leading 1 bits of a start timestamp to the size of its number.
var startTimestampWidths = [9]uint{0, 3, 6, 9, 12, 18, 25, 56, 64}

// AppendXOR2 is like Append for an XOR2 chunk. It omits start timestamps, and reports whether any sample has one.
//
// The sample count is followed by a byte of flags. Its top bit is set if the first sample has a start timestamp.
// The other bits, unless 0, are the index from which each sample is followed by a start timestamp.
func (d *Decoder) AppendXOR2(dst []promql.FPoint, chunk []byte) (_ []promql.FPoint, startTimestamps bool, _ error) {
	if len(chunk) < 3 {
		return dst, false, ErrCorrupt
	}
	n, flags, chunk := int(binary.BigEndian.Uint16(chunk)), chunk[2], chunk[3:]
	if n == 0 {
		return dst, false, nil
	}

	t, k := binary.Varint(chunk)
	if k <= 0 || len(chunk) < k+8 {
		return dst, false, ErrCorrupt
	}
	first := binary.BigEndian.Uint64(chunk[k:])
	chunk = chunk[k+8:]
	if startTimestamps = flags&0x80 != 0; startTimestamps {
		if _, k = binary.Varint(chunk); k <= 0 {
			return dst, false, ErrCorrupt
		}
		chunk = chunk[k:]
	}
	from := len(dst)
	dst = slices.Grow(dst, n)[:from+n]
	out := dst[from:]
	out[0] = promql.FPoint{T: t, F: math.Float64frombits(first)}
	if n == 1 {
		return dst, startTimestamps, nil
	}

	interval, k := binary.Uvarint(chunk)
	if k <= 0 {
		return dst[:from], false, ErrCorrupt
	}
	d.padded = append(append(d.padded[:0], chunk[k:]...), make([]byte, xor2Padding)...)
	startsAt := int(flags & 0x7f)
	if startsAt == 0 {
		startsAt = n
	}
	starts, ok := decodeXOR2(out, d.padded, int64(interval), startsAt)
	if !ok {
		return dst[:from], false, ErrCorrupt
	}
	return dst, startTimestamps || starts, nil
}

// decodeXOR2 fills out[1:] from the padded bit stream b, which starts with the value of the second sample.
// The samples from index startsAt on have start timestamps. starts reports whether any of them is not 0.
func decodeXOR2(out []promql.FPoint, b []byte, interval int64, startsAt int) (starts, ok bool) {
	b = slices.Clip(b)
	t, last := out[0].T, math.Float64bits(out[0].F) // last is the latest value other than a staleness marker
	if last == value.StaleNaN {
		last = 0
	}
	pos, size, trailing, age := uint(0), uint(64), uint(0), int64(0)
	for i := 1; i < len(out); i++ {
		if pos>>3+xor2Padding >= uint(len(b)) {
			return false, false
		}

		// change is 0 for the same value, 1 for the previous window of bits, 2 for a new window, and 3 for a
		// staleness marker. Unless the interval repeats, it is the number of 1 bits after the time.
		w, change := readBits(b, pos), -1
		switch ones := bits.LeadingZeros64(^w); {
		case i == 1:
		case ones == 0:
			pos, change = pos+1, 0
		case ones == 1:
			pos, change = pos+3, 1+int(w>>61&1)
		case ones == 2:
			interval += int64(w<<3) >> (64 - 13)
			pos += 3 + 13
			w <<= 3 + 13
		case ones == 3:
			interval += int64(w<<4) >> (64 - 20)
			pos += 4 + 20
			w <<= 4 + 20
		case ones == 4:
			interval += int64(read64(b, pos+5))
			pos += 5 + 64
			w = readBits(b, pos)
		default:
			pos, change = pos+5, 3
		}
		if change < 0 {
			change = min(bits.LeadingZeros64(^w), 3)
			pos += uint(min(change+1, 3))
		}

		if change == 2 {
			w = readBits(b, pos)
			leading := uint(w >> 59)
			size = (uint(w>>53)-1)&63 + 1 // 0 encodes 64
			if leading+size > 64 {
				return false, false
			}
			trailing = 64 - leading - size
			pos += 11
		}
		if change == 1 || change == 2 {
			last ^= read64(b, pos) >> (-size & 63) << (trailing & 63)
			pos += size
		}
		out[i] = promql.FPoint{T: t + interval, F: math.Float64frombits(last)}
		if change == 3 {
			out[i].F = math.Float64frombits(value.StaleNaN)
		}

		if i >= startsAt {
			// The number is the change of the distance between the previous sample and the start timestamp.
			ones := uint(min(bits.LeadingZeros64(^readBits(b, pos)), 8))
			pos += min(ones+1, 8)
			if width := startTimestampWidths[ones]; width > 0 {
				age += deltaOfDelta(read64(b, pos), width)
				pos += width
			}
			starts = starts || age != t
		}
		t += interval
	}
	return starts, pos <= uint(len(b)-xor2Padding)*8
}

// read64 is like readBits, but all 64 bits are valid.
func read64(b []byte, pos uint) uint64 {
	return readBits(b, pos) | uint64(b[pos>>3+8])>>(8-pos&7)
}
