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

// EstimateBytes returns the approximate size of the labels and float points of m in JSON.
func (m EncodedMatrix) EstimateBytes() (n int) {
	for _, s := range m.Matrix {
		n += 2*int(s.Metric.ByteSize()) + pointBytes*(len(s.Floats)+1)
	}
	return n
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

	var encoder PointEncoder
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
		if texts[i] = encoder.Append(make([]byte, 0, pointBytes*len(points)), points); len(text) > 0 {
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

// PointEncoder encodes the float points of the series of one result as JSON. The series of a range
// query share their timestamps, so the encoder formats each timestamp once and then copies its text.
// The zero value is ready to use.
type PointEncoder struct {
	times []encodedTime // sorted by time
}

// encodedTime holds the JSON of a point up to its value, such as `[1700000000,"`.
type encodedTime struct {
	t    int64
	text []byte // refers to earlier output
}

// Reset prepares the encoder for another result. It keeps its memory, but no reference to its output.
func (e *PointEncoder) Reset() {
	clear(e.times[:cap(e.times)])
	e.times = e.times[:0]
}

// Append appends the points to out, each followed by a comma. Until the next Reset, the caller
// must not modify the output, except for the last comma.
func (e *PointEncoder) Append(out []byte, points []promql.FPoint) []byte {
	times, at := slices.Grow(e.times, max(0, len(points)-len(e.times))), 0
	var value []byte // the JSON of the previous point, from its value on
	for i, p := range points {
		for at < len(times) && times[at].t < p.T {
			at++
		}
		if start := len(out); at < len(times) && times[at].t == p.T {
			out = append(out, times[at].text...)
		} else {
			// Dropping the later timestamps keeps the list sorted without the cost of an insertion.
			out = append(appendTime(append(out, '['), p.T), `,"`...)
			times = append(times[:at], encodedTime{p.T, out[start:]})
		}

		if start := len(out); i > 0 && math.Float64bits(p.F) == math.Float64bits(points[i-1].F) {
			out = append(out, value...)
		} else {
			out = append(appendFloat(out, p.F), `"],`...)
			value = out[start:]
		}
	}
	e.times = times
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
