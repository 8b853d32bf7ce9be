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
	// pointBytes is the approximate size of one point in JSON.
	pointBytes = 36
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
		if texts[i] = appendPoints(make([]byte, 0, pointBytes*len(points)), points); len(text) > 0 {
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

func appendPoints(out []byte, points []promql.FPoint) []byte {
	for _, p := range points {
		out = appendTime(append(out, '['), p.T)
		out = append(appendFloat(append(out, `,"`...), p.F), `"],`...)
	}
	return out
}

// appendTime appends the millisecond timestamp t, formatted in seconds.
func appendTime(out []byte, t int64) []byte {
	if t < 0 {
		out, t = append(out, '-'), -t
	}
	out = strconv.AppendInt(out, t/1000, 10)
	if ms := t % 1000; ms != 0 {
		out = append(out, '.', byte('0'+ms/100), byte('0'+ms/10%10), byte('0'+ms%10))
	}
	return out
}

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
