package leaf

import (
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/util/annotations"
)

// aggregation computes a PromQL aggregation, such as sum by (job), from rows that hold one value
// per step. Rows must be added in series order, because floating-point sums depend on the order.
type aggregation struct {
	op       parser.ItemType
	operand  parser.Expr
	without  bool
	grouping []string
	steps    int
	source   Source // accounts for the memory of the groups

	groups  []*group
	byHash  map[uint64]*group // keyed by the hash of the grouping labels, as in Prometheus' engine
	hashBuf []byte
	builder *labels.Builder

	warnings annotations.Annotations // annotations about native histograms
}

// group is one output series of an aggregation. For each step, it holds the same state as a group
// in Prometheus' engine.
type group struct {
	labels labels.Labels
	value  []float64
	count  []float64 // number of input series that have a value at the step
	extra  []float64 // Kahan compensation for sum and avg; running mean for stddev and stdvar

	histograms []histogramSum // nil until a histogram is added to a sum or avg
}

func newAggregation(l *Leaf, source Source) *aggregation {
	names := slices.Clone(l.aggregate.Grouping)
	slices.Sort(names)
	return &aggregation{
		op:       l.aggregate.Op,
		operand:  l.aggregate.Expr,
		without:  l.aggregate.Without,
		grouping: names,
		steps:    l.grid.steps(),
		source:   source,
		byHash:   map[uint64]*group{},
		builder:  labels.NewBuilder(labels.EmptyLabels()),
	}
}

// add adds one input series to its aggregation group, and creates the group if necessary. row and
// histograms hold the series' value at each query step. histograms is nil if the series has no
// histograms.
func (a *aggregation) add(lset labels.Labels, row []float64, histograms []*histogram.FloatHistogram) error {
	var hash uint64
	switch {
	case a.without:
		hash, a.hashBuf = lset.HashWithoutLabels(a.hashBuf, a.grouping...)
	case len(a.grouping) > 0:
		hash, a.hashBuf = lset.HashForLabels(a.hashBuf, a.grouping...)
	}

	g := a.byHash[hash]
	if g == nil {
		g = &group{labels: a.labelsOf(lset)}
		if err := a.source.Hold(g.labels, int64(24*a.steps)); err != nil {
			return err
		}
		buf := make([]float64, 3*a.steps)
		g.value, g.count, g.extra = buf[:a.steps], buf[a.steps:2*a.steps], buf[2*a.steps:]
		a.byHash[hash], a.groups = g, append(a.groups, g)
	}

	if err := g.add(a.op, row); err != nil || histograms == nil {
		return err
	}
	return a.addHistograms(g, lset, histograms)
}

// labelsOf returns the labels of a series' group.
func (a *aggregation) labelsOf(lset labels.Labels) labels.Labels {
	if !a.without && len(a.grouping) == 0 {
		return labels.EmptyLabels()
	}

	a.builder.Reset(lset)
	if a.without {
		a.builder.Del(a.grouping...)
		a.builder.Del(labels.MetricName)
	} else {
		a.builder.Keep(a.grouping...)
	}
	return a.builder.Labels()
}

// add includes one series in this group of a PromQL aggregation, such as sum or avg. row holds one
// float value per query step. The arithmetic is the same as in Prometheus' engine.
func (g *group) add(op parser.ItemType, row []float64) error {
	value, count, extra := g.value[:len(row)], g.count[:len(row)], g.extra[:len(row)]
	for i, f := range row {
		if isNoValue(f) {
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
		switch op { // A leaf contains no other aggregations.
		case parser.SUM:
			value[i], extra[i] = kahanAdd(f, value[i], extra[i])
		case parser.AVG:
			if value[i], extra[i] = kahanAdd(f, value[i], extra[i]); math.IsInf(value[i], 0) {
				return fallbackError{reason: "overflow"} // Prometheus' engine switches to an incremental mean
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

// finish computes the final values of all aggregation groups, and appends one output series per
// group to r.
func (a *aggregation) finish(r *Rows) error {
	for _, g := range a.groups {
		var histograms []*histogram.FloatHistogram
		if g.histograms != nil {
			histograms = make([]*histogram.FloatHistogram, len(g.count))
		}
		for i, n := range g.count {
			if n == 0 {
				g.value[i] = noValue()
				continue
			}

			if histograms != nil && g.histograms[i].hasHistograms() {
				g.value[i], histograms[i] = noValue(), a.finishHistogram(&g.histograms[i], n)
				continue
			}
			switch a.op { // The values of min and max are already final.
			case parser.SUM, parser.AVG:
				if math.IsNaN(g.extra[i]) && isFinite(g.value[i]) {
					return fallbackError{reason: "overflow"}
				}
				if a.op == parser.AVG {
					g.value[i] = g.value[i]/n + g.extra[i]/n
				} else if isFinite(g.value[i]) {
					g.value[i] += g.extra[i]
				}
			case parser.COUNT:
				g.value[i] = n
			case parser.GROUP:
				g.value[i] = 1
			case parser.STDVAR:
				g.value[i] /= n
			case parser.STDDEV:
				g.value[i] = math.Sqrt(g.value[i] / n)
			}
		}
		r.add(g.labels, g.value, histograms)
	}
	r.warnings.Merge(a.warnings)
	return nil
}
