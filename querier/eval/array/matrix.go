// Package array stores the intermediate results of a PromQL query as arrays with one value per query
// step. It also implements the operations on these arrays that package leaf and package eval share.
//
// A Matrix is the result of a subexpression, and an Arena provides its memory. Operation transforms
// single values, and Aggregation combines series. Their results are bit-for-bit identical to the
// results of Prometheus' engine. If that cannot be guaranteed, they return a FallbackError.
package array

import (
	"math"
	"slices"
	"sort"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/util/annotations"
)

// Grid is the sequence of timestamps at which an expression is evaluated. All fields are in
// milliseconds, and both Start and End are inclusive.
type Grid struct{ Start, End, Step int64 }

// Steps returns the number of timestamps.
func (g Grid) Steps() int {
	if g.End < g.Start {
		return 0
	}
	return int((g.End-g.Start)/g.Step) + 1
}

// At returns the timestamp of a step. The first step is 0.
func (g Grid) At(step int) int64 { return g.Start + int64(step)*g.Step }

// Instant reports whether Prometheus' engine treats the grid like an instant query. Only then does
// the engine keep the order of series. A range that is shorter than its step is not an instant.
func (g Grid) Instant() bool { return g.Start == g.End }

// NoValue returns the float that marks a step without a value. It is Prometheus' staleness marker,
// which no function returns and which the engine treats as an absent sample. Arithmetic turns it
// into an ordinary NaN, so callers must test for it first.
func NoValue() float64 { return math.Float64frombits(value.StaleNaN) }

// IsNoValue reports whether f marks a step without a value.
func IsNoValue(f float64) bool { return value.IsStaleNaN(f) }

// IsValue reports whether f is a value, which may be an ordinary NaN.
func IsValue(f float64) bool { return !value.IsStaleNaN(f) }

// Row is one series of a Matrix.
type Row struct {
	Labels labels.Labels
	// First is the step of Values[0]. A row is sparse if it omits steps at either end of the grid. A
	// short-lived series then needs little memory in a long query.
	First int
	// Values has one entry per step. A step without a float is NoValue.
	Values []float64
	// Histograms is nil for a series without native histograms. Otherwise, it is as long as Values.
	// Steps and rows may share a histogram, so histograms must not be modified.
	Histograms []*histogram.FloatHistogram
}

// Matrix is the result of a PromQL subexpression. Its rows have distinct labels and do not share
// their Values, so the owner of a Matrix may overwrite them.
type Matrix struct {
	Grid     Grid
	Rows     []Row
	Warnings annotations.Annotations
}

// HasHistograms reports whether any row may contain native histograms.
func (m *Matrix) HasHistograms() bool {
	return slices.ContainsFunc(m.Rows, func(r Row) bool { return r.Histograms != nil })
}

// RemoveEmpty removes the rows that have no sample. Prometheus' engine has no such series. They
// would change the order of the groups of an aggregation, and with it the rounding of an outer one.
func (m *Matrix) RemoveEmpty() {
	m.Rows = slices.DeleteFunc(m.Rows, func(r Row) bool {
		return !slices.ContainsFunc(r.Values, IsValue) &&
			!slices.ContainsFunc(r.Histograms, func(h *histogram.FloatHistogram) bool { return h != nil })
	})
}

// Count returns the number of floats in m, and the size of all samples in the unit of the engine's
// sample limit. In that unit, a float is 1, and a native histogram is 1 per 16 bytes.
func (m *Matrix) Count() (floats, samples int) {
	for _, r := range m.Rows {
		for _, f := range r.Values {
			if IsValue(f) {
				floats++
			}
		}
		for _, h := range r.Histograms {
			if h != nil {
				samples += HistogramSamples(h)
			}
		}
	}
	return floats, samples + floats
}

// HistogramSamples returns the size of h in the unit of the engine's sample limit.
func HistogramSamples(h *histogram.FloatHistogram) int { return (h.Size() + 8) / 16 }

// RangeResult converts m to the result of a range query, which is sorted by labels. It stores the
// floats in points, whose length must be at least the number of floats that Count returns.
func (m *Matrix) RangeResult(points []promql.FPoint) promql.Matrix {
	result := make(promql.Matrix, len(m.Rows))
	for i, r := range m.Rows {
		s, n := &result[i], 0
		s.Metric = r.Labels
		for step, f := range r.Values {
			if IsValue(f) {
				points[n] = promql.FPoint{T: m.Grid.At(r.First + step), F: f}
				n++
			}
		}
		if n > 0 {
			s.Floats, points = points[:n:n], points[n:]
		}
		for step, h := range r.Histograms {
			if h != nil {
				s.Histograms = append(s.Histograms, promql.HPoint{T: m.Grid.At(r.First + step), H: h})
			}
		}
	}
	sort.Sort(result)
	return result
}

// InstantResult converts m to the result of an instant query. m must have one step and no empty row.
func (m *Matrix) InstantResult() promql.Vector {
	result := make(promql.Vector, len(m.Rows))
	for i, r := range m.Rows {
		result[i] = promql.Sample{Metric: r.Labels, T: m.Grid.Start}
		if IsValue(r.Values[0]) {
			result[i].F = r.Values[0]
		} else {
			result[i].H = r.Histograms[0]
		}
	}
	return result
}
