package node

import (
	"regexp"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/schema"

	"github.com/duramendb/duramen/querier/array"
)

// duplicateError returns the error for two series that must not have a value at the same step, but
// do. Prometheus' engine words the error, or finds that it does not apply.
func duplicateError() error { return array.FallbackError{Reason: "duplicate series"} }

// labelReplace returns the operator for a call of label_replace. It returns nil if an argument is
// invalid, so that Prometheus' engine reports the error.
func labelReplace(call *parser.Call) operator {
	var args [4]string
	for i := range args {
		s, ok := call.Args[i+1].(*parser.StringLiteral)
		if !ok {
			return nil
		}
		args[i] = s.Val
	}
	target, replacement, source := args[0], args[1], args[2]
	if !model.UTF8Validation.IsValidLabelName(target) {
		return nil
	}

	return func(e *evaluation, in []*array.Matrix) (*array.Matrix, error) {
		// Compile the expression only now, so that a query holds one compiled expression at a time.
		re, err := regexp.Compile("^(?s:" + args[3] + ")$")
		if err != nil {
			return nil, unsupportedError(describe(call))
		}
		builder := labels.NewBuilder(labels.EmptyLabels())
		return e.relabel(in[0], len(args[3]), func(lset labels.Labels) labels.Labels {
			value := lset.Get(source)
			match := re.FindStringSubmatchIndex(value)
			if match == nil {
				return lset
			}
			builder.Reset(lset)
			return builder.Set(target, string(re.ExpandString(nil, replacement, value, match))).Labels()
		})
	}
}

// dropNames removes the metric name, type and unit from the labels of all rows, and returns m.
func (e *evaluation) dropNames(m *array.Matrix) (*array.Matrix, error) {
	return e.relabel(m, 0, func(lset labels.Labels) labels.Labels { return lset.DropReserved(schema.IsMetadataLabel) })
}

// relabel replaces the labels of each row of floats with the result of change, and returns m. cost is
// the work of change per byte of labels, measured in values.
func (e *evaluation) relabel(
	m *array.Matrix, cost int, change func(labels.Labels) labels.Labels,
) (*array.Matrix, error) {
	changed := false
	for i := range m.Rows {
		old := m.Rows[i].Labels
		if err := e.pace(cost * int(old.ByteSize())); err != nil { //nolint:gosec // Labels fit into memory.
			return nil, err
		}
		lset := change(old)
		if labels.Equal(old, lset) {
			continue
		}
		// The old labels have been counted, and this row no longer holds them.
		if lset.ByteSize() > old.ByteSize() {
			if err := e.arena.Spend(int64(lset.ByteSize() - old.ByteSize())); err != nil { //nolint:gosec // As above.
				return nil, err
			}
		}
		m.Rows[i].Labels, changed = lset, true
	}
	if !changed {
		return m, nil
	}
	return e.mergeEqual(m)
}

// mergeEqual merges rows of floats that have equal labels into the first of them, and returns m.
// Such rows are legal if they never have a value at the same step, as with a pod and its successor.
func (e *evaluation) mergeEqual(m *array.Matrix) (*array.Matrix, error) {
	if len(m.Rows) < 2 {
		return m, nil
	}
	// Prometheus' engine also compares only the hashes.
	indexes, merged := make(map[uint64]int, len(m.Rows)), m.Rows[:0]
	for _, row := range m.Rows {
		if err := e.pace(len(row.Values)); err != nil {
			return nil, err
		}
		hash := row.Labels.Hash()
		if index, seen := indexes[hash]; !seen {
			indexes[hash], merged = len(merged), append(merged, row)
		} else if overlay(merged[index].Values, row.Values) {
			return nil, duplicateError()
		}
	}
	m.Rows = merged
	return m, nil
}

// overlay copies the values of src to dst. It reports whether both had a value at the same step.
func overlay(dst, src []float64) (overlapped bool) {
	for i, f := range src {
		if array.IsValue(f) {
			overlapped = overlapped || array.IsValue(dst[i])
			dst[i] = f
		}
	}
	return overlapped
}
