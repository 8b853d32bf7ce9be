package leaf

import (
	"slices"
	"strings"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/schema"
	"github.com/prometheus/prometheus/util/annotations"
)

// result accumulates the output series of one PromQL subexpression (a Leaf) while it is evaluated.
type result struct {
	leaf          *Leaf
	extraMatchers []*labels.Matcher // matchers of the leaf that the reader's selector does not apply
	aggregation   *aggregation
	rows          *Rows

	dropsName bool
	seen      map[uint64]struct{} // hashes of the label sets without the name; nil if only one metric is selected
	name      string              // the last metric name that warnIfNotCounter checked
	buf       []float64
}

func newResult(l *Leaf, source Source) *result {
	r := &result{leaf: l, rows: &Rows{grid: l.grid, operations: l.after}}
	for _, m := range l.selector.LabelMatchers {
		if l.reader.lacks(m) {
			r.extraMatchers = append(r.extraMatchers, m)
		}
	}

	r.dropsName = l.call != nil && !keepsName[l.call.Func.Name] || slices.ContainsFunc(l.before, (*operation).dropsName)
	if l.aggregate != nil {
		r.aggregation = newAggregation(l, source)
	} else {
		r.dropsName = r.dropsName || slices.ContainsFunc(l.after, (*operation).dropsName)
	}
	if !l.selectsOneMetric() {
		r.seen = map[uint64]struct{}{}
	}
	return r
}

// selects reports whether a series belongs to the PromQL subexpression that r is computed for.
// Several subexpressions may share one storage read with a broader selector, so each must filter
// the series with its own remaining matchers.
func (r *result) selects(lset labels.Labels) bool {
	for _, m := range r.extraMatchers {
		if !m.Matches(lset.Get(m.Name)) {
			return false
		}
	}
	return true
}

// add adds one input series to the result. The "row" argument holds the series' value at each query
// step. That slice is never modified, but it is retained if the expression has no aggregation.
func (r *result) add(lset labels.Labels, row []float64, histograms []*histogram.FloatHistogram) (err error) {
	if histograms == nil || slices.ContainsFunc(row, isValue) {
		r.warnIfNotCounter(lset)
	}
	if r.dropsName {
		if lset, err = dropName(lset, r.seen); err != nil {
			return err
		}
	}

	if r.aggregation == nil {
		r.rows.add(lset, row, histograms)
		return nil
	}
	if len(r.leaf.before) > 0 {
		r.buf, err = applyOperations(r.buf, row, histograms, r.leaf.before, r.leaf.grid)
		if row = r.buf; err != nil || !slices.ContainsFunc(row, isValue) {
			return err
		}
	}
	return r.aggregation.add(lset, row, histograms)
}

// finish completes the result of a PromQL subexpression after all input series have been processed.
// It finalizes the aggregation, if any, and stores the output series in r.leaf for Leaf.Evaluate to
// return.
func (r *result) finish(warnings annotations.Annotations) (err error) {
	r.rows.warnings.Merge(warnings)
	r.leaf.rows = r.rows
	if r.aggregation == nil {
		return nil
	}
	if err := r.aggregation.finish(r.rows); err != nil || !slices.ContainsFunc(r.leaf.after, (*operation).dropsName) {
		return err
	}

	seen := map[uint64]struct{}{}
	for i, lset := range r.rows.labels {
		if r.rows.labels[i], err = dropName(lset, seen); err != nil {
			return err
		}
	}
	return nil
}

// keepsName is the set of range functions that keep the metric name, because they return a sample
// of the series unchanged.
var keepsName = map[string]bool{"first_over_time": true, "last_over_time": true}

// dropName removes the metric name, type and unit labels from lset. If two series could end up with
// the same labels, it returns a fallbackError, so that Prometheus' engine evaluates the query
// instead.
//
// To detect such duplicates, dropName adds the hash of each result to the "seen" map. The map may
// be nil if all series have the same metric name.
func dropName(lset labels.Labels, seen map[uint64]struct{}) (labels.Labels, error) {
	short := lset.DropReserved(schema.IsMetadataLabel)
	if seen == nil {
		if lset.Has(model.MetricTypeLabel) || lset.Has(model.MetricUnitLabel) {
			return short, fallbackError{reason: "types and units in labels"}
		}
		return short, nil
	}
	hash := short.Hash()
	if _, duplicate := seen[hash]; duplicate {
		return short, fallbackError{reason: "same labels"}
	}
	seen[hash] = struct{}{}
	return short, nil
}

// warnIfNotCounter adds Prometheus' info annotation if rate or increase is applied to a metric
// whose name has no counter suffix.
func (r *result) warnIfNotCounter(lset labels.Labels) {
	call := r.leaf.call
	if call == nil || call.Func.Name != "rate" && call.Func.Name != "increase" {
		return
	}
	name := lset.Get(labels.MetricName)
	if name == "" || name == r.name {
		return
	}
	r.name = name
	for _, suffix := range []string{"_total", "_sum", "_count", "_bucket"} {
		if strings.HasSuffix(name, suffix) {
			return
		}
	}
	r.rows.warnings.Add(annotations.NewPossibleNonCounterInfo(name, call.Args[0].PositionRange()))
}
