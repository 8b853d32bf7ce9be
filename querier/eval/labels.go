package eval

import (
	"regexp"
	"regexp/syntax"
	"slices"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/schema"

	"github.com/duramendb/duramen/querier/eval/array"
)

// A match of label_replace cannot be interrupted, and it holds a core that all tenants share. These
// constants leave expensive matches to Prometheus' engine.
const (
	maxPatternBytes = 1000
	maxMatchWork    = 16 * valuesPerTurn // for one row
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
	target, replacement, source, pattern := args[0], args[1], args[2], "^(?s:"+args[3]+")$"
	if !model.UTF8Validation.IsValidLabelName(target) || len(pattern) > maxPatternBytes {
		return nil
	}

	return func(e *evaluation, in []*array.Matrix) (*array.Matrix, error) {
		// Compile the pattern only now, so that a query holds one compiled pattern at a time.
		cost, ok := matchCost(pattern)
		cost += len(replacement)
		tooExpensive := func(r array.Row) bool { return cost*sizeOf(r.Labels) > maxMatchWork }
		if !ok || slices.ContainsFunc(in[0].Rows, tooExpensive) {
			return nil, unsupportedError(describe(call))
		}
		re, err := regexp.Compile(pattern)
		if err != nil {
			return nil, unsupportedError(describe(call))
		}

		builder := labels.NewBuilder(labels.EmptyLabels())
		return e.relabel(in[0], cost, func(lset labels.Labels) labels.Labels {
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

// matchCost returns the work of a regular expression per byte of input, which is the number of its
// instructions. ok is false if the pattern is invalid.
func matchCost(pattern string) (cost int, ok bool) {
	re, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return 0, false
	}
	program, err := syntax.Compile(re.Simplify())
	if err != nil {
		return 0, false
	}
	return len(program.Inst), true
}

// sizeOf returns the size of a label set in bytes.
func sizeOf(lset labels.Labels) int { return int(lset.ByteSize()) } //nolint:gosec // The labels fit into memory.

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
		if err := e.pace(cost * sizeOf(old)); err != nil {
			return nil, err
		}
		lset := change(old)
		if labels.Equal(old, lset) {
			continue
		}
		// The old labels have been counted, and this row no longer holds them.
		if err := e.arena.Spend(int64(max(0, sizeOf(lset)-sizeOf(old)))); err != nil {
			return nil, err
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
		index, seen := indexes[hash]
		if !seen {
			indexes[hash], merged = len(merged), append(merged, row)
			continue
		}
		if err := e.arena.Pad(&merged[index], m.Grid); err != nil {
			return nil, err
		}
		if overlay(merged[index].Values[row.First:][:len(row.Values)], row.Values) {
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
