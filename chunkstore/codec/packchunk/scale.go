package packchunk

import (
	"math"
	"math/bits"
)

// scale converts an integer to a float. It is a number of decimal places, or scaleBits.
//
// The correction of a value is the difference between its bits and the bits of the converted integer.
// Every scale is therefore exact, also for NaN payloads, infinities and -0. The choice affects only the size.
type scale uint8

const (
	maxPlaces scale = 18
	scaleBits scale = 31 // the integer is the bit pattern of the value

	// flagCorrected is added to the stored scale if a column of corrections follows.
	flagCorrected = 1 << 6
)

// factor returns 10 to the power of s, which is exact up to maxPlaces.
func (s scale) factor() float64 { return math.Pow10(int(s)) }

func (s scale) valid() bool { return s <= maxPlaces || s == scaleBits }

// split returns the integer and the correction of a value. A value that is out of range, such as a NaN,
// repeats the previous integer. Its conversion to an integer would depend on the CPU.
func (s scale) split(f float64, previous int64) (integer, correction int64) {
	if s == scaleBits {
		return int64(math.Float64bits(f)), 0
	}
	integer = previous
	factor := s.factor()
	if scaled := f * factor; math.Abs(scaled) < 1<<62 {
		integer = int64(math.RoundToEven(scaled))
	}
	return integer, int64(math.Float64bits(f) - math.Float64bits(float64(integer)/factor))
}

// convert replaces each integer with the bits of its float. IEEE 754 defines the result of a conversion
// and of a division, so it is the same on every CPU. Do not add a multiplication that is followed by an
// addition, because Go may fuse them.
func (s scale) convert(x []int64) {
	switch s {
	case scaleBits:
	case 0:
		for i, v := range x {
			x[i] = int64(math.Float64bits(float64(v)))
		}
	default:
		divisor := s.factor()
		for i, v := range x {
			x[i] = int64(math.Float64bits(float64(v) / divisor))
		}
	}
}

// chooseScale returns the scale with the lowest estimated size.
func chooseScale(values []float64) scale {
	best := scaleBits
	lowest, _ := best.cost(values)
	for s := range maxPlaces + 1 {
		cost, exact := s.cost(values)
		// An exact scale gets a bonus, because the estimate ignores the header of the corrections.
		if cost < lowest || exact && cost <= lowest+lowest/8 {
			best, lowest = s, cost
		}
		if exact {
			break // More places only make the integers larger.
		}
	}
	return best
}

// costPairs is the number of pairs of neighboring values from which the size of a scale is estimated.
const costPairs = 48

// cost estimates the bits of some of the values. exact is true if these values need no corrections.
func (s scale) cost(values []float64) (sum int, exact bool) {
	exact = true
	for i := 0; i < len(values); i += len(values)/costPairs + 1 {
		if math.IsNaN(values[i]) || i > 0 && math.IsNaN(values[i-1]) {
			continue // A staleness marker is expensive in every scale.
		}
		var previous, previousCorrection int64
		if i > 0 {
			previous, previousCorrection = s.split(values[i-1], 0)
		}
		integer, correction := s.split(values[i], previous)
		exact = exact && previousCorrection == 0 && correction == 0

		// The first value is stored whole. It would outweigh the differences of a long chunk.
		if i > 0 || len(values) < costPairs {
			correctionBits := min(signedBits(correction), signedBits(correction-previousCorrection)+1)
			sum += signedBits(integer-previous) + correctionBits*9/8
		}
	}
	return sum, exact
}

// signedBits returns the number of significant bits of v, including the sign.
func signedBits(v int64) int { return bits.Len64(uint64(v<<1 ^ v>>63)) }
