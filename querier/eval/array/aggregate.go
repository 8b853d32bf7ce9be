package array

import (
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/util/annotations"
)

// IsAggregation reports whether Aggregation supports the operator. It supports the operators that
// have no parameter.
func IsAggregation(op parser.ItemType) bool { return !op.IsAggregatorWithParam() }

// Grouping assigns series to the groups of an aggregation. It is not safe for concurrent use.
type Grouping struct {
	without bool
	names   []string       // sorted
	byHash  map[uint64]int // keyed by the hash of the grouping labels, as in Prometheus' engine
	buf     []byte
}

// NewGrouping returns the grouping that the "by" or "without" clause of e defines.
func NewGrouping(e *parser.AggregateExpr) Grouping {
	names := slices.Clone(e.Grouping)
	slices.Sort(names)
	return Grouping{without: e.Without, names: names, byHash: map[uint64]int{}}
}

// Index returns the number of the group that a series belongs to. Groups are numbered from 0, in the
// order of their first series.
func (g *Grouping) Index(lset labels.Labels) int {
	var hash uint64
	switch {
	case g.without:
		hash, g.buf = lset.HashWithoutLabels(g.buf, g.names...)
	case len(g.names) > 0:
		hash, g.buf = lset.HashForLabels(g.buf, g.names...)
	default:
		return 0
	}

	index, ok := g.byHash[hash]
	if !ok {
		index = len(g.byHash)
		g.byHash[hash] = index
	}
	return index
}

// Aggregation computes a PromQL aggregation, such as sum by (job). Rows must be added in series
// order, because floating-point sums depend on the order.
type Aggregation struct {
	op       parser.ItemType
	operand  parser.Expr
	grid     Grid
	arena    *Arena
	grouping Grouping
	groups   []group
	builder  labels.ScratchBuilder
	sums     sumMemory

	warnings annotations.Annotations // annotations about native histograms
}

// group is one output series of an aggregation. For each step, it holds the same state as a group
// in Prometheus' engine.
//
// Many groups have only one series. Until the second series arrives, value is therefore the row of
// the first series, and count and extra are nil.
type group struct {
	labels labels.Labels
	first  int // the step at which the slices start; 0 if the group has histograms
	value  []float64
	count  []float64 // number of input series that have a value at the step
	extra  []float64 // Kahan compensation for sum and avg; running mean for stddev and stdvar

	histograms []histogramSum // nil until a histogram is added to a sum or avg
}

// NewAggregation returns an empty aggregation, whose groups are allocated in arena. IsAggregation
// must accept the operator of e.
func NewAggregation(e *parser.AggregateExpr, g Grid, arena *Arena) *Aggregation {
	return &Aggregation{op: e.Op, operand: e.Expr, grid: g, arena: arena, grouping: NewGrouping(e)}
}

// Add adds one input series to its group. If owned is true, the aggregation may keep and overwrite
// the row's values, which must then belong to the aggregation's arena. It never keeps the row's
// histograms.
func (a *Aggregation) Add(row Row, owned bool) (err error) {
	index := a.grouping.Index(row.Labels)
	first := index == len(a.groups)
	if first {
		g := group{labels: a.labelsOf(row.Labels), first: row.First, value: row.Values}
		if err = a.arena.HoldRow(g.labels, 0); err == nil && !owned {
			g.value, err = a.arena.Clone(row.Values)
		}
		if len(a.groups) == cap(a.groups) { // Append would grow a long list in many small steps.
			a.groups = slices.Grow(a.groups, len(a.groups))
		}
		if a.groups = append(a.groups, g); err != nil || row.Histograms == nil {
			return err
		}
	}

	g := &a.groups[index]
	if err = a.cover(g, &row); err != nil {
		return err
	}
	if err = a.expand(g); err == nil && !first {
		err = g.add(a.op, row.First, row.Values)
	}
	if err != nil || row.Histograms == nil {
		return err
	}
	return a.addHistograms(g, row.Labels, row.First, row.Histograms)
}

// cover extends a group to the steps of a row.
func (a *Aggregation) cover(g *group, row *Row) (err error) {
	s := Span{min(g.first, row.First), max(g.first+len(g.value), row.First+len(row.Values))}
	if row.Histograms != nil {
		s = Span{0, a.grid.Steps()}
	}
	if s.Len() == len(g.value) {
		return nil
	}

	// The arena does not reuse the old slices, so a group must grow geometrically.
	s = a.grid.SpanFor(int64(s.First-s.Len()/2), int64(s.End+s.Len()/2))
	first := g.first
	g.first = s.First
	if g.value, err = a.arena.widen(g.value, first, s, NoValue()); err != nil || g.count == nil {
		return err
	}
	if g.count, err = a.arena.widen(g.count, first, s, 0); err != nil {
		return err
	}
	g.extra, err = a.arena.widen(g.extra, first, s, 0)
	return err
}

// expand creates the full state of a group that holds only the row of its first series.
func (a *Aggregation) expand(g *group) (err error) {
	if g.count != nil {
		return nil
	}
	if g.count, err = a.arena.Repeat(0, len(g.value)); err != nil {
		return err
	}
	if g.extra, err = a.arena.Repeat(0, len(g.value)); err != nil {
		return err
	}
	return g.add(a.op, g.first, g.value)
}

// labelsOf returns the labels of a series' group.
func (a *Aggregation) labelsOf(lset labels.Labels) labels.Labels {
	a.builder.Reset()
	lset.Range(func(l labels.Label) {
		_, keep := slices.BinarySearch(a.grouping.names, l.Name)
		if a.grouping.without {
			keep = !keep && l.Name != labels.MetricName
		}
		if keep && l.Value != "" {
			a.builder.Add(l.Name, l.Value)
		}
	})
	return a.builder.Labels()
}

// add includes one series in this group of a PromQL aggregation, such as sum or avg. row holds one
// float per step, starting at the step first. The arithmetic is the same as in Prometheus' engine.
func (g *group) add(op parser.ItemType, first int, row []float64) error {
	at := first - g.first
	value, count, extra := g.value[at:][:len(row)], g.count[at:][:len(row)], g.extra[at:][:len(row)]
	if op == parser.SUM { // The most common aggregation has a loop without a switch.
		for i, f := range row {
			if IsNoValue(f) {
				continue
			}
			if count[i]++; count[i] == 1 {
				value[i] = f
			} else {
				value[i], extra[i] = KahanAdd(f, value[i], extra[i])
			}
		}
		return nil
	}

	for i, f := range row {
		if IsNoValue(f) {
			continue
		}
		if count[i]++; count[i] == 1 {
			value[i] = f
			if op == parser.STDDEV || op == parser.STDVAR {
				value[i], extra[i] = 0, f
				if math.IsNaN(f) || math.IsInf(f, 0) {
					value[i] = math.NaN()
				}
			}
			continue
		}
		switch op { // The count is all that count and group need.
		case parser.AVG:
			if value[i], extra[i] = KahanAdd(f, value[i], extra[i]); math.IsInf(value[i], 0) {
				return FallbackError{Reason: "overflow"} // Prometheus' engine switches to an incremental mean
			}
		case parser.MAX:
			if value[i] < f || math.IsNaN(value[i]) {
				value[i] = f
			}
		case parser.MIN:
			if value[i] > f || math.IsNaN(value[i]) {
				value[i] = f
			}
		case parser.STDDEV, parser.STDVAR:
			delta := f - extra[i]
			extra[i] += delta / count[i]
			value[i] += delta * (f - extra[i])
		}
	}
	return nil
}

// Warnings returns the annotations about the rows that have been added.
func (a *Aggregation) Warnings() annotations.Annotations { return a.warnings }

// Finish appends one row per group with samples to m, and adds the aggregation's annotations to m.
func (a *Aggregation) Finish(m *Matrix) error {
	err := a.FinishAll(m)
	m.RemoveEmpty() // A mix of floats and histograms has no result.
	return err
}

// FinishAll is like Finish, but includes the groups without samples.
func (a *Aggregation) FinishAll(m *Matrix) (err error) {
	m.Rows = slices.Grow(m.Rows, len(a.groups))
	for i := range a.groups {
		g := &a.groups[i]
		if g.count == nil && a.op != parser.STDDEV && a.op != parser.STDVAR {
			finishSingle(a.op, g.value)
		} else if err = a.expand(g); err == nil {
			err = g.finish(a.op)
		}
		if err != nil {
			return err
		}
		m.Rows = append(m.Rows, Row{g.labels, g.first, g.value, a.finishHistograms(g)})
	}
	m.Warnings.Merge(a.warnings)
	return nil
}

// finish turns the state of an expanded group into the result of the aggregation, in g.value.
func (g *group) finish(op parser.ItemType) error {
	value, extra := g.value[:len(g.count)], g.extra[:len(g.count)]
	for i, n := range g.count {
		switch {
		case n == 0:
			value[i] = NoValue()
		case op == parser.SUM || op == parser.AVG:
			if math.IsNaN(extra[i]) && IsFinite(value[i]) {
				return FallbackError{Reason: "overflow"}
			}
			if op == parser.AVG {
				value[i] = value[i]/n + extra[i]/n
			} else if IsFinite(value[i]) {
				value[i] += extra[i]
			}
		case op == parser.COUNT:
			value[i] = n
		case op == parser.GROUP:
			value[i] = 1
		case op == parser.STDVAR:
			value[i] /= n
		case op == parser.STDDEV:
			value[i] = math.Sqrt(value[i] / n)
		}
	}
	return nil
}

// finishSingle turns the row of a group's only series into the result of the aggregation.
func finishSingle(op parser.ItemType, row []float64) {
	switch op { // The row is already the result of min and max.
	case parser.SUM, parser.AVG:
		for i, f := range row {
			if math.Float64bits(f) == 1<<63 {
				row[i] = 0 // The engine adds a compensation of +0, which turns -0 into +0.
			}
		}
	case parser.COUNT, parser.GROUP:
		for i, f := range row {
			if IsValue(f) {
				row[i] = 1
			}
		}
	}
}

// KahanAdd adds f to a sum, and adds the rounding error to a separate compensation term. If all
// numbers are finite, the result equals that of Prometheus' kahansum.Inc.
func KahanAdd(f, sum, compensation float64) (newSum, newCompensation float64) {
	// The rounding error of an addition is exactly representable, so this method and kahansum.Inc
	// compute the same value.
	newSum = sum + f
	rounded := newSum - sum
	return newSum, compensation + ((sum - (newSum - rounded)) + (f - rounded))
}

// IsFinite reports whether f is neither infinite nor NaN.
func IsFinite(f float64) bool { return f-f == 0 }
