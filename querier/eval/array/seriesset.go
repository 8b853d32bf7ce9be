package array

import (
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/util/annotations"
)

// SeriesSet returns the rows of m as series, so that Prometheus' engine can evaluate the enclosing
// expression. The series are valid as long as the rows are.
func (m *Matrix) SeriesSet() storage.SeriesSet { return &rowSet{matrix: m, at: -1} }

// rowSet implements storage.SeriesSet for a Matrix.
type rowSet struct {
	matrix *Matrix
	at     int
}

func (s *rowSet) Next() bool {
	s.at++
	return s.at < len(s.matrix.Rows)
}

func (s *rowSet) At() storage.Series                { return rowSeries{&s.matrix.Rows[s.at], s.matrix.Grid} }
func (s *rowSet) Err() error                        { return nil }
func (s *rowSet) Warnings() annotations.Annotations { return s.matrix.Warnings }

// rowSeries implements storage.Series for a Row.
type rowSeries struct {
	row  *Row
	grid Grid
}

func (s rowSeries) Labels() labels.Labels { return s.row.Labels }

func (s rowSeries) Iterator(reuse chunkenc.Iterator) chunkenc.Iterator {
	it, ok := reuse.(*rowIterator)
	if !ok {
		it = &rowIterator{}
	}
	*it = rowIterator{grid: s.grid.From(s.row.First), values: s.row.Values, histograms: s.row.Histograms, at: -1}
	return it
}

// rowIterator iterates over a Row and yields one sample per query step. A step without a value yields
// a staleness marker, so that Prometheus' engine does not look back to an earlier step. For the same
// reason, a staleness marker follows the last step, which may precede the end of the query.
type rowIterator struct {
	grid       Grid
	values     []float64
	histograms []*histogram.FloatHistogram
	at         int
}

// milliseconds is a timestamp in milliseconds since the Unix epoch. The alias stops go vet from
// mistaking rowIterator.Seek for io.Seeker's method.
type milliseconds = int64

func (it *rowIterator) Next() chunkenc.ValueType { return it.move(it.at + 1) }

// Seek advances to the first step at or after t. It never moves backward.
func (it *rowIterator) Seek(t milliseconds) chunkenc.ValueType {
	if t <= it.grid.Start {
		return it.move(max(it.at, 0))
	}
	return it.move(max(it.at, int((t-it.grid.Start+it.grid.Step-1)/it.grid.Step)))
}

func (it *rowIterator) move(to int) chunkenc.ValueType {
	if it.at = min(to, len(it.values)+1); it.at > len(it.values) {
		return chunkenc.ValNone
	}
	if it.at < len(it.histograms) && it.histograms[it.at] != nil {
		return chunkenc.ValFloatHistogram
	}
	return chunkenc.ValFloat
}

func (it *rowIterator) At() (int64, float64) {
	if it.at == len(it.values) {
		return it.AtT(), NoValue()
	}
	return it.AtT(), it.values[it.at]
}

func (it *rowIterator) AtT() int64  { return it.grid.At(it.at) }
func (it *rowIterator) AtST() int64 { return 0 }
func (it *rowIterator) Err() error  { return nil }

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
