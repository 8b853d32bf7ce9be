package packchunk

import (
	"encoding/binary"
	"math"
	"math/bits"
	"slices"
)

// quantiles is the number of equal parts into which the integers are divided before bins are merged.
const quantiles = 32

// bin is a range of integers, measured in units above the smallest integer of the list.
type bin struct {
	lower, upper uint64
	count        int // number of integers in the range
	weight       int // number of states
}

// width returns the number of bits of an offset within b.
func (b bin) width() uint { return uint(bits.Len64(b.upper - b.lower)) }

// transition holds the bits that select the next state after one integer.
type transition struct {
	bits      uint16
	size, bin uint8
}

// binEncoder encodes binned lists. See bindecoder.go for the method.
type binEncoder struct {
	units, sorted []uint64
	bins          []bin
	transitions   []transition
	stream        []byte
	log2          []float32 // of each index
}

// append appends x, which must have at least two distinct integers.
func (e *binEncoder) append(dst []byte, x []int64) []byte {
	base, unit := e.toUnits(x)
	e.sorted = append(e.sorted[:0], e.units...)
	slices.Sort(e.sorted)
	bins := e.mergeBins(e.narrowBins(), len(x))
	log := tableLog(len(x), len(bins))
	assignWeights(bins, len(x), 1<<log)

	dst = binary.AppendUvarint(binary.AppendVarint(append(dst, byte(len(bins)+1)), base), unit)
	for i, b := range bins {
		if i > 0 {
			dst = binary.AppendUvarint(dst, b.lower-bins[i-1].lower)
		}
		if dst = append(dst, byte(b.width())); i < len(bins)-1 {
			dst = binary.AppendUvarint(dst, uint64(b.weight))
		}
	}
	e.encodeStream(bins, log)
	return append(binary.AppendUvarint(dst, uint64(len(e.stream))), e.stream...)
}

// toUnits sets e.units so that x[i] = base + unit*e.units[i], with the largest possible unit.
func (e *binEncoder) toUnits(x []int64) (base int64, unit uint64) {
	base = slices.Min(x)
	units := resize(&e.units, len(x))
	for i, v := range x {
		if units[i] = uint64(v - base); unit != 1 {
			unit = gcd(units[i], unit)
		}
	}
	if unit > 1 {
		for i := range units {
			units[i] /= unit
		}
	}
	return base, unit
}

func gcd(a, b uint64) uint64 {
	for b != 0 {
		a, b = b, a%b
	}
	return a
}

// narrowBins divides e.sorted into candidate bins. A bin ends at a quantile, on both sides of a frequent
// integer, and where the distance to the median doubles, which isolates outliers. There are at most
// 2*quantiles + 129 bins.
func (e *binEncoder) narrowBins() []bin {
	sorted := e.sorted
	median, size, previousClass := sorted[len(sorted)/2], len(sorted)/quantiles+1, 0
	e.bins = e.bins[:0]
	for len(sorted) > 0 {
		v, n := sorted[0], 1
		for n < len(sorted) && sorted[n] == v {
			n++
		}
		class := bits.Len64(v - median)
		if v < median {
			class = -bits.Len64(median - v)
		}
		if last := len(e.bins) - 1; last < 0 || class != previousClass || max(n, e.bins[last].count) >= size {
			e.bins = append(e.bins, bin{lower: v, upper: v, count: n})
		} else {
			e.bins[last].upper = v
			e.bins[last].count += n
		}
		sorted, previousClass = sorted[n:], class
	}
	return e.bins
}

// binHeaderBits is the approximate size of the width and the weight of a bin, and of the first byte of
// its distance to the previous bin.
const binHeaderBits = 20

// mergeBins joins neighbors so that the headers and the bit stream together are shortest. n is the number
// of integers. The result overwrites the end of in.
func (e *binEncoder) mergeBins(in []bin, n int) []bin {
	for len(e.log2) <= n {
		e.log2 = append(e.log2, float32(math.Log2(float64(len(e.log2)))))
	}

	// cost[j] is the size in bits of the best division of in[:j]. Its last bin starts at from[j].
	var (
		cost [maxBins + 1]float32
		from [maxBins + 1]uint8
	)
	for j := range in {
		best, count := float32(math.MaxFloat32), 0
		for i := j; i >= 0; i-- {
			count += in[i].count
			perInteger := e.log2[n] - e.log2[count] + float32(bits.Len64(in[j].upper-in[i].lower))
			c := cost[i] + float32(float32(count)*perInteger) // The conversion prevents a fused operation.
			if i > 0 {
				c += float32(binHeaderBits + bits.Len64(in[i].lower-in[i-1].lower)*8/7)
			}
			if c < best {
				best, from[j+1] = c, uint8(i)
			}
		}
		cost[j+1] = best
	}

	at := len(in)
	for j := len(in); j > 0; j = int(from[j]) {
		merged := bin{lower: in[from[j]].lower, upper: in[j-1].upper}
		for _, part := range in[from[j]:j] {
			merged.count += part.count
		}
		at--
		in[at] = merged
	}
	return in[at:]
}

// assignWeights divides the states among the bins in proportion to their counts, which add up to n. Each bin
// gets at least one state.
func assignWeights(bins []bin, n, states int) {
	left := states
	for i := range bins {
		bins[i].weight = max(1, (bins[i].count*states+n/2)/n)
		left -= bins[i].weight
	}
	for left != 0 {
		largest := 0
		for i := range bins {
			if bins[i].weight > bins[largest].weight {
				largest = i
			}
		}
		change := max(-1, min(1, left))
		bins[largest].weight += change
		left -= change
	}
}

// encodeStream sets e.stream to the bins and offsets of e.units.
func (e *binEncoder) encodeStream(bins []bin, log uint) {
	// states lists the states of each bin in ascending order, starting at first[bin].
	var (
		owners      [1 << maxTableLog]uint8
		states      [1 << maxTableLog]uint16
		first, next [maxBins]uint16
	)
	spread := newSpread(owners[:1<<log])
	for i, b := range bins {
		spread.assign(i, b.weight)
		if i > 0 {
			first[i] = first[i-1] + uint16(bins[i-1].weight)
		}
	}
	for state, owner := range owners[:1<<log] {
		states[first[owner]+next[owner]] = uint16(state)
		next[owner]++
	}

	// The decoder runs forward, so the states are computed backward. They are offset by the table size.
	transitions, state := resize(&e.transitions, len(e.units)), uint(1)<<log
	for i, v := range slices.Backward(e.units) {
		b := 0
		for n := len(bins); n > 1; n -= n / 2 {
			if bins[b+n/2].lower <= v {
				b += n / 2
			}
		}
		weight := uint(bins[b].weight)
		size := log + 1 - uint(bits.Len(weight))
		if state>>size < weight {
			size--
		}
		transitions[i] = transition{uint16(state & (1<<size - 1)), uint8(size), uint8(b)}
		state = 1<<log + uint(states[uint(first[b])+state>>size-weight])
	}

	w := bitWriter{out: e.stream[:0]}
	w.write(uint64(state-1<<log), log)
	for i, t := range transitions {
		w.write(uint64(t.bits), uint(t.size))
		w.write(e.units[i]-bins[t.bin].lower, bins[t.bin].width())
	}
	e.stream = w.finish()
}

// bitWriter writes a bit stream, least significant bit first.
type bitWriter struct {
	out     []byte
	pending uint64
	size    uint // of pending, in bits
}

// write appends v, which must fit into the given number of bits.
func (w *bitWriter) write(v uint64, size uint) {
	w.pending |= v << w.size
	if w.size += size; w.size >= 64 {
		w.out = binary.LittleEndian.AppendUint64(w.out, w.pending)
		w.size -= 64
		w.pending = v >> (size - w.size)
	}
}

func (w *bitWriter) finish() []byte {
	return binary.LittleEndian.AppendUint64(w.out, w.pending)[:len(w.out)+int(w.size+7)/8]
}
