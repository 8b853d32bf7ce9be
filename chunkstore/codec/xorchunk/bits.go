package xorchunk

import "math/bits"

// bitReader reads the numbers of a histogram chunk. Beyond the end of the chunk, it returns zeros and fails.
type bitReader struct {
	padded []byte // the chunk, followed by padding
	pos    uint   // in bits
}

// failed reports whether a read has passed the end of the chunk.
func (r *bitReader) failed() bool { return r.pos > uint(len(r.padded)-padding)*8 }

// peek returns the next 57 bits, in the top of the result.
func (r *bitReader) peek() uint64 {
	if r.failed() {
		return 0
	}
	return readBits(r.padded, r.pos)
}

// bits returns the next n bits. n is at most 64.
func (r *bitReader) bits(n uint) uint64 {
	if n > 32 {
		return r.bits(n-32)<<32 | r.bits(32)
	}
	v := r.peek() >> (64 - n)
	r.pos += n
	return v
}

// A number of variable width starts with up to 8 one bits, which select its width. A zero bit ends fewer than 8.
var widths = [...]uint8{0, 3, 6, 9, 12, 18, 25, 56, 64}

// shortWidths is the number of widths whose numbers fit into one peek.
const shortWidths = 7

func (r *bitReader) width() uint {
	ones := min(uint(bits.LeadingZeros64(^r.peek())), 8)
	r.pos += min(ones+1, 8)
	return uint(widths[ones])
}

func (r *bitReader) uint() uint64 { return r.bits(r.width()) }

func (r *bitReader) int() int64 {
	width := r.width()
	if width == 64 {
		return int64(r.bits(width)) //nolint:gosec // It is a two's complement.
	}
	return signed(r.bits(width), width)
}

// signed returns the number in the low bits of v. The bit pattern of the minimum value encodes the maximum. width
// is below 64.
func signed(v uint64, width uint) int64 {
	size := int64(1) << (width & 63)
	n := int64(v) //nolint:gosec // It has at most 56 bits.
	return n - (size>>1-n)>>63&size
}

// addInts reads one signed number for each element of sums. It adds the number to that element of slopes, and then
// the slope to the sum.
func (r *bitReader) addInts(sums, slopes []int64) {
	b, pos, slopes := r.padded, r.pos, slopes[:len(sums)]
	for i := range sums {
		if pos>>3+8 > uint(len(b)) {
			break
		}
		w := readBits(b, pos)
		if ones := uint(bits.LeadingZeros64(^w | 1)); ones < shortWidths {
			width := uint(widths[ones])
			slopes[i] += signed(w<<ones>>((63-width)&63), width) // The zero bit is now the top bit.
			pos += ones + 1 + width
		} else {
			r.pos = pos
			slopes[i] += r.int()
			pos = r.pos
		}
		sums[i] += slopes[i]
	}
	r.pos = pos
}
