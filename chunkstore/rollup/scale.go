package rollup

import (
	"math"

	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
)

// scale converts the values of a day to integers without loss. It is a number of decimal places, or
// scaleBits. Most metrics have few decimal places, so the differences of the integers are small.
type scale uint8

const (
	scaleIntegers scale = 0
	scaleBits     scale = 10 // the integer is the bit pattern of the value
)

// scaleOf returns the smallest scale that reproduces the bits of all values.
func scaleOf(points []promql.FPoint) scale {
	s := scaleIntegers
	for s < scaleBits && !s.reproduces(points) {
		s++
	}
	return s
}

func (s scale) reproduces(points []promql.FPoint) bool {
	previous, limit := uint64(0), (1<<53)/powersOfTen[s]
	for _, p := range points {
		bits := math.Float64bits(p.F)
		if bits == previous || bits == value.StaleNaN {
			continue
		}
		// The conversion of a NaN or a large value to an integer depends on the CPU.
		if inRange := math.Abs(p.F) < limit; !inRange || math.Float64bits(s.toFloat(s.toInt(p.F))) != bits {
			return false
		}
		previous = bits
	}
	return true
}

func (s scale) toInt(f float64) int64 {
	switch s {
	case scaleIntegers:
		return int64(f)
	case scaleBits:
		return int64(math.Float64bits(f))
	}
	return int64(math.RoundToEven(f * powersOfTen[s]))
}

func (s scale) toFloat(i int64) float64 {
	switch s {
	case scaleIntegers:
		return float64(i)
	case scaleBits:
		return math.Float64frombits(uint64(i))
	}
	return float64(i) / powersOfTen[s]
}

var powersOfTen = [scaleBits]float64{1, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9}
