package xorchunk

import (
	"encoding/binary"
	"math"
	"math/bits"
	"slices"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
)

// Encode returns the XOR chunk that Prometheus' appender would build. points must hold 1 to 65,535 sorted samples.
// See Decoder.Append for the format.
//
//nolint:gosec // The conversions keep the bits.
func Encode(points []promql.FPoint) chunks.Meta {
	var buf [2048]byte // Most chunks fit, and are then allocated with their exact size.
	w := bitWriter{out: binary.BigEndian.AppendUint16(buf[:0], uint16(len(points)))}
	value := math.Float64bits(points[0].F)
	w.out = binary.BigEndian.AppendUint64(binary.AppendVarint(w.out, points[0].T), value)

	var interval int64
	leading, trailing := 64, 0 // of the changed bits; no change fits these at first
	for i := 1; i < len(points); i++ {
		step := points[i].T - points[i-1].T
		switch dod := step - interval; {
		case i == 1:
			w.out = binary.AppendUvarint(w.out, uint64(step))
		case dod == 0:
			w.write(0, 1)
		case fits(dod, 14):
			w.write(0b10<<14|uint64(dod)&(1<<14-1), 2+14)
		case fits(dod, 17):
			w.write(0b110<<17|uint64(dod)&(1<<17-1), 3+17)
		case fits(dod, 20):
			w.write(0b1110<<20|uint64(dod)&(1<<20-1), 4+20)
		default:
			w.write(0b1111, 4)
			w.write(uint64(dod), 64)
		}
		interval = step

		changed := value ^ math.Float64bits(points[i].F)
		if value ^= changed; changed == 0 {
			w.write(0, 1)
			continue
		}
		if l, t := min(bits.LeadingZeros64(changed), 31), bits.TrailingZeros64(changed); l < leading || t < trailing {
			leading, trailing = l, t
			w.write(0b11<<11|uint64(l)<<6|uint64(64-l-t)&63, 2+5+6)
		} else {
			w.write(0b10, 2)
		}
		w.write(changed>>trailing, uint(64-leading-trailing))
	}

	c := &chunkenc.XORChunk{}
	c.Reset(slices.Clone(w.finish()))
	return chunks.Meta{MinTime: points[0].T, MaxTime: points[len(points)-1].T, Chunk: c}
}

// fits reports whether deltaOfDelta can decode n from that many bits.
func fits(n int64, size uint) bool { return -1<<(size-1) < n && n <= 1<<(size-1) }

type bitWriter struct {
	out     []byte
	pending uint64 // in its top bits
	used    uint   // bits of pending; below 64
}

// write appends the n low bits of v, whose other bits must be zero. n is from 1 to 64.
func (w *bitWriter) write(v uint64, n uint) {
	v <<= (64 - n) & 63
	w.pending |= v >> (w.used & 63)
	if w.used += n; w.used >= 64 {
		w.out = binary.BigEndian.AppendUint64(w.out, w.pending)
		w.used -= 64
		w.pending = v << (n - w.used)
	}
}

func (w *bitWriter) finish() []byte {
	return binary.BigEndian.AppendUint64(w.out, w.pending)[:uint(len(w.out))+(w.used+7)/8]
}
