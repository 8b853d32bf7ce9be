package leaf

import (
	"slices"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/schema"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/tenant/inputcost/matchfilter"
)

// result accumulates the output series of one PromQL subexpression (a Leaf) while it is evaluated.
type result struct {
	leaf          *Leaf
	extraMatchers matchfilter.Filter // matchers of the leaf that the reader's selector does not apply
	arena         *array.Arena
	aggregation   *array.Aggregation // nil if the leaf has none
	matrix        *array.Matrix

	dropsName bool
	// seen maps the hash of each label set without the name to its hash with the name. It is nil if only one
	// metric is selected.
	seen map[uint64]uint64
	name string // the last metric name that warnIfNotCounter checked
	buf  []float64

	origins [][]byte // in a piece, the encoded labels of the first series of each row
}

var errSameLabels = array.FallbackError{Reason: "same labels"}

func newResult(l *Leaf, arena *array.Arena) *result {
	r := &result{leaf: l, arena: arena, matrix: &array.Matrix{Grid: l.grid}}
	for _, m := range l.selector.LabelMatchers {
		if l.reader.lacks(m) {
			r.extraMatchers = append(r.extraMatchers, m)
		}
	}

	r.dropsName = l.call != nil && !KeepsName(l.call) ||
		slices.ContainsFunc(l.operations, (*array.Operation).DropsName)
	if l.aggregate != nil {
		r.aggregation = array.NewAggregation(l.aggregate, l.grid, arena)
	}
	if !l.selectsOneMetric() {
		r.seen = map[uint64]uint64{}
	}
	return r
}

// add adds one input series to the result. It neither modifies nor retains the row's values.
func (r *result) add(row array.Row) (err error) {
	if row.Histograms == nil || slices.ContainsFunc(row.Values, array.IsValue) {
		r.warnIfNotCounter(row.Labels)
	}
	if r.dropsName {
		if row.Labels, err = dropName(row.Labels, r.seen); err != nil {
			return err
		}
	}

	if r.aggregation == nil {
		if err = r.arena.HoldRow(row.Labels, histogramRowBytes(row.Histograms)); err == nil {
			row.Values, err = r.arena.Clone(row.Values)
		}
		r.matrix.Rows = append(r.matrix.Rows, row)
		return err
	}

	if len(r.leaf.operations) > 0 {
		if row.Histograms != nil { // Only Prometheus' engine applies operations to histograms.
			return array.FallbackError{Reason: "operation on histograms"}
		}
		r.buf = append(r.buf[:0], row.Values...)
		for _, o := range r.leaf.operations {
			o.Apply(r.buf, r.leaf.grid.From(row.First), r.arena)
		}
		if row.Values = r.buf; !slices.ContainsFunc(row.Values, array.IsValue) {
			return nil
		}
	}
	if r.leaf.shards > 1 {
		if err := r.aggregation.CheckMergeable(&row); err != nil {
			return err
		}
	}
	return r.aggregation.Add(row, false)
}

// finish completes the result after all input series have been added, and stores it in r.leaf for
// Leaf.Evaluate to return.
func (r *result) finish() error {
	r.leaf.result = r.matrix
	if r.aggregation == nil {
		return nil
	}
	return r.aggregation.Finish(r.matrix)
}

// histogramRowBytes returns the memory used by the histograms of one series, given as one entry per
// query step. A histogram that consecutive steps share is counted once.
func histogramRowBytes(row []*histogram.FloatHistogram) (n int64) {
	var last *histogram.FloatHistogram
	for _, h := range row {
		if n += 8; h != nil && h != last {
			n += int64(h.Size())
			last = h
		}
	}
	return n
}

// KeepsName reports whether a range function keeps the metric name, because it returns a sample of the
// series unchanged.
func KeepsName(call *parser.Call) bool {
	return call.Func.Name == "first_over_time" || call.Func.Name == "last_over_time"
}

// dropName removes the metric name, type and unit labels from lset. If two series could end up with
// the same labels, it returns an array.FallbackError, so that Prometheus' engine evaluates the query
// instead.
//
// To detect such duplicates, dropName adds the hash of each result to the "seen" map. The map may
// be nil if all series have the same metric name.
func dropName(lset labels.Labels, seen map[uint64]uint64) (labels.Labels, error) {
	short := lset.DropReserved(schema.IsMetadataLabel)
	if seen == nil {
		if lset.Has(model.MetricTypeLabel) || lset.Has(model.MetricUnitLabel) {
			return short, array.FallbackError{Reason: "types and units in labels"}
		}
		return short, nil
	}
	hash := short.Hash()
	if _, duplicate := seen[hash]; duplicate {
		return short, errSameLabels
	}
	seen[hash] = lset.Hash()
	return short, nil
}

// warnIfNotCounter adds the annotation of NonCounterInfo for a series.
func (r *result) warnIfNotCounter(lset labels.Labels) {
	if r.leaf.call == nil || !expectsCounter(r.leaf.call) {
		return
	}
	if name := lset.Get(labels.MetricName); name != r.name {
		r.name = name
		if info := NonCounterInfo(r.leaf.call, name); info != nil {
			r.matrix.Warnings.Add(info)
		}
	}
}

// NonCounterInfo returns Prometheus' info annotation if call applies rate or increase to a metric whose
// name has no counter suffix. Otherwise it returns nil.
func NonCounterInfo(call *parser.Call, name string) error {
	if !expectsCounter(call) || name == "" || rollup.IsCounterName(name) {
		return nil
	}
	return annotations.NewPossibleNonCounterInfo(name, call.Args[0].PositionRange())
}

func expectsCounter(call *parser.Call) bool {
	return call.Func.Name == "rate" || call.Func.Name == "increase"
}
