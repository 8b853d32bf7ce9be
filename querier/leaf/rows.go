package leaf

import (
	"errors"
	"math"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/util/annotations"
)

// Rows is the result of a PromQL subexpression that this package has evaluated. It holds one row
// per output series, and each row has at most one value per query step.
type Rows struct {
	grid   grid
	labels []labels.Labels
	values [][]float64 // may be shared with other Rows
	// Nil for a series without histograms; a step with a histogram is noValue in values.
	histograms [][]*histogram.FloatHistogram
	operations []*operation // applied when a row is read
	warnings   annotations.Annotations
}

// noValue returns the float that marks a step without a value. It is Prometheus' staleness marker,
// which no function returns and which the engine treats as an absent sample.
func noValue() float64 { return math.Float64frombits(value.StaleNaN) }

func isNoValue(f float64) bool { return value.IsStaleNaN(f) }
func isValue(f float64) bool   { return !value.IsStaleNaN(f) }

func (r *Rows) add(lset labels.Labels, values []float64, histograms []*histogram.FloatHistogram) {
	r.labels, r.values, r.histograms = append(r.labels, lset), append(r.values,
		values), append(r.histograms, histograms)
}

// Series returns the computed values in r as a series set for the Prometheus engine. Each series
// can be iterated only once, so that its memory can be freed early.
func (r *Rows) Series() storage.SeriesSet { return &rowSet{rows: r, at: -1} }

// rowSet implements storage.SeriesSet for Rows.
type rowSet struct {
	rows *Rows
	at   int
}

func (s *rowSet) Next() bool {
	s.at++
	return s.at < len(s.rows.labels)
}

func (s *rowSet) At() storage.Series {
	values, histograms := s.rows.values[s.at], s.rows.histograms[s.at]
	s.rows.values[s.at], s.rows.histograms[s.at] = nil, nil
	return &row{s.rows, s.rows.labels[s.at], values, histograms}
}

func (s *rowSet) Err() error                        { return nil }
func (s *rowSet) Warnings() annotations.Annotations { return s.rows.warnings }

// row implements storage.Series for one output series of an evaluated subexpression.
type row struct {
	rows       *Rows
	labels     labels.Labels
	values     []float64
	histograms []*histogram.FloatHistogram
}

func (r *row) Labels() labels.Labels { return r.labels }

// errReadTwice is the error for a second iteration over a result series. The first iteration
// releases its values.
var errReadTwice = errors.New("internal error: a query result series was read twice")

// Iterator implements storage.Series.
func (r *row) Iterator(reuse chunkenc.Iterator) chunkenc.Iterator {
	it, ok := reuse.(*rowIterator)
	if !ok {
		it = &rowIterator{}
	}
	*it = rowIterator{grid: r.rows.grid, values: r.values, histograms: r.histograms, at: -1, buf: it.buf}
	if r.values == nil {
		it.err = fallbackError{"read twice", errReadTwice}
	} else if len(r.rows.operations) > 0 {
		it.buf, it.err = applyOperations(it.buf, r.values, r.histograms, r.rows.operations, r.rows.grid)
		it.values = it.buf
	}
	r.values, r.histograms = nil, nil
	return it
}

// rowIterator iterates over one output series and yields one sample per query step. A step without
// a value yields a staleness marker, so that Prometheus' engine does not look back to an earlier
// step.
type rowIterator struct {
	grid       grid
	values     []float64
	histograms []*histogram.FloatHistogram
	at         int
	err        error

	buf []float64 // reused buffer for a row after the per-value operations
}

// milliseconds is a timestamp in milliseconds since the Unix epoch. The alias stops go vet from
// mistaking rowIterator.Seek for io.Seeker's method.
type milliseconds = int64

func (it *rowIterator) Next() chunkenc.ValueType { return it.move(it.at + 1) }

// Seek advances to the first step at or after t. It never moves backward.
func (it *rowIterator) Seek(t milliseconds) chunkenc.ValueType {
	if t <= it.grid.start {
		return it.move(max(it.at, 0))
	}
	return it.move(max(it.at, int((t-it.grid.start+it.grid.step-1)/it.grid.step)))
}

func (it *rowIterator) move(to int) chunkenc.ValueType {
	if it.at = min(to, len(it.values)); it.at == len(it.values) {
		return chunkenc.ValNone
	}
	if it.histograms != nil && it.histograms[it.at] != nil {
		return chunkenc.ValFloatHistogram
	}
	return chunkenc.ValFloat
}

func (it *rowIterator) At() (int64, float64) { return it.AtT(), it.values[it.at] }
func (it *rowIterator) AtT() int64           { return it.grid.at(it.at) }
func (it *rowIterator) AtST() int64          { return 0 }
func (it *rowIterator) Err() error           { return it.err }

func (it *rowIterator) AtHistogram(*histogram.Histogram) (int64, *histogram.Histogram) {
	return it.AtT(), nil
}

// AtFloatHistogram copies the current histogram into fill. If fill is nil, it returns the row's own
// histogram, which is safe because Prometheus' engine modifies only copies.
func (it *rowIterator) AtFloatHistogram(fill *histogram.FloatHistogram) (int64, *histogram.FloatHistogram) {
	h := it.histograms[it.at]
	if fill == nil {
		return it.AtT(), h
	}
	h.CopyTo(fill)
	return it.AtT(), fill
}
