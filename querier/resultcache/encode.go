package resultcache

import (
	"bytes"
	"cmp"
	"math"
	"slices"
	"strconv"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
)

const (
	// PointBytes is the approximate size of one point in JSON.
	PointBytes = 36
	// manyPoints is the average number of points per series above which caching their JSON encoding
	// pays off. With fewer points, labels make up most of the response.
	manyPoints = 16
)

// EncodedMatrix is a matrix together with the JSON encoding of its points.
type EncodedMatrix struct {
	promql.Matrix
	// Texts holds the points of each series. Each point is followed by a comma.
	Texts [][]byte
}

// manyFloats reports whether matrix contains only float points, and more than manyPoints per series
// on average.
func manyFloats(matrix promql.Matrix) bool {
	points := 0
	for _, s := range matrix {
		if len(s.Floats) == 0 || len(s.Histograms) > 0 {
			return false
		}
		points += len(s.Floats)
	}
	return points > manyPoints*len(matrix)
}

// EncodePoints returns the points of each series in matrix, encoded as JSON. To save time, it
// reuses JSON from "old", an earlier result of the same query. It returns nil if the matrix
// contains histograms, or has too few points per series to be worth caching as JSON.
func EncodePoints(matrix promql.Matrix, old *Result) [][]byte {
	if !manyFloats(matrix) {
		return nil
	}

	texts, series, known := make([][]byte, len(matrix)), old.Matrix, old.Texts
	for i, s := range matrix {
		for len(known) > 0 && labels.Compare(series[0].Metric, s.Metric) < 0 {
			series, known = series[1:], known[1:]
		}
		var text []byte
		points := s.Floats
		if len(known) > 0 && labels.Equal(series[0].Metric, s.Metric) {
			text, points = reuseText(points, series[0].Floats, known[0])
		}
		if texts[i] = AppendPoints(make([]byte, 0, PointBytes*len(points)), points); len(text) > 0 {
			texts[i] = slices.Concat(text, texts[i])
		}
	}
	return texts
}

// reuseText reuses the JSON of a cached query result, so that unchanged points need not be encoded
// again. The "old" argument holds the cached points, and "text" holds their JSON. It returns the
// JSON for the longest unchanged prefix of the "points" slice, and the remaining points, which the
// caller must encode.
func reuseText(points, old []promql.FPoint, text []byte) (_ []byte, rest []promql.FPoint) {
	skipped, _ := slices.BinarySearchFunc(old, points[0], func(a, b promql.FPoint) int { return cmp.Compare(a.T, b.T) })
	old = old[skipped:]
	equal := func(a, b promql.FPoint) bool { return a.T == b.T && math.Float64bits(a.F) == math.Float64bits(b.F) }
	same := 0
	for same < min(len(points), len(old)) && equal(points[same], old[same]) {
		same++
	}

	for range skipped {
		text = text[bytes.IndexByte(text, ']')+2:]
	}
	for range len(old) - same {
		text = text[:bytes.LastIndexByte(text, '[')]
	}
	return text, points[same:]
}

// AppendPoints appends the points to out as JSON, each followed by a comma.
//
// Formatting numbers is the largest cost of a query with few series, so AppendPoints copies earlier
// output where it can. Consecutive timestamps differ only in their last digits. Values repeat if a
// gauge is constant, or if a counter increases by small integers.
func AppendPoints(out []byte, points []promql.FPoint) []byte {
	// A period is a range of timestamps whose seconds differ only in the last four digits.
	const periodMs = 10_000_000
	var (
		period int64
		prefix []byte // the text that starts each point of the period; nil if there is none
		// values is a hash table that locates the text of recent values in out.
		values [1 << 8]struct {
			bits     uint64
			from, to int
		}
	)
	for _, p := range points {
		switch start := len(out); {
		case prefix != nil && p.T/periodMs == period:
			s := uint32(p.T%periodMs) / 1000
			out = append(append(out, prefix...), digit(s/1000), digit(s/100), digit(s/10), digit(s))
		case p.T >= periodMs:
			out = appendSeconds(out, p.T)
			period, prefix = p.T/periodMs, out[start:len(out)-4]
		default:
			out = appendSeconds(out, p.T)
		}
		out = appendFraction(out, p.T)

		bits := math.Float64bits(p.F)
		v := &values[(bits^bits>>32)*0x9e3779b97f4a7c15>>56] // Fibonacci hashing
		if v.bits == bits && v.to > 0 {
			out = append(out, out[v.from:v.to]...)
			continue
		}
		v.bits, v.from = bits, len(out)
		out = append(appendFloat(append(out, `,"`...), p.F), `"],`...)
		v.to = len(out)
	}
	return out
}

// AppendPoint appends one point to out as JSON.
func AppendPoint(out []byte, p promql.FPoint) []byte {
	out = append(appendFraction(appendSeconds(out, p.T), p.T), `,"`...)
	return append(appendFloat(out, p.F), `"]`...)
}

// appendSeconds appends the start of a point, up to the whole seconds of its timestamp.
func appendSeconds(out []byte, t int64) []byte {
	if t < 0 {
		return strconv.AppendInt(append(out, `[-`...), -(t / 1000), 10)
	}
	return strconv.AppendInt(append(out, '['), t/1000, 10)
}

// appendFraction appends the milliseconds of a timestamp, unless they are 0.
func appendFraction(out []byte, t int64) []byte {
	if t%1000 == 0 {
		return out
	}
	return appendMilliseconds(out, t%1000)
}

func appendMilliseconds(out []byte, ms int64) []byte {
	abs := uint32(max(ms, -ms)) //nolint:gosec // It is below 1000.
	return append(out, '.', digit(abs/100), digit(abs/10), digit(abs))
}

// digit returns the last decimal digit of n.
func digit(n uint32) byte { return '0' + byte(n%10) }

func appendFloat(out []byte, f float64) []byte {
	const maxExactInt = 1 << 53
	if n := int64(f); float64(n) == f && -maxExactInt < n && n < maxExactInt && (n != 0 || !math.Signbit(f)) {
		return strconv.AppendInt(out, n, 10)
	}
	format := byte('f')
	if abs := math.Abs(f); abs < 1e-6 && abs > 0 || abs >= 1e21 {
		format = 'e'
	}
	return strconv.AppendFloat(out, f, format, -1, 64)
}
