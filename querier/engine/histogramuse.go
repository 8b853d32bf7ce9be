package engine

import (
	"strings"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
)

// histogramUse is an operation of the Prometheus engine whose cost grows with the size of native histograms,
// and which cannot be interrupted. An engineWatch updates and checks it while the engine reads the operands.
type histogramUse struct {
	visits          float64 // see cost.visits
	rowLength       float64 // histograms in one series of the result
	copiesPerSeries float64 // of one histogram by a join, for each series of the other side
	printed         bool    // true if count_values turns the histograms into labels

	series  int // of the other side of a join
	buckets int // bounds the buckets of a histogram; 0 until a histogram was read
}

// selectorUse lists the operations that depend on the series of one selector.
type selectorUse struct {
	// buckets lists the operations that its histograms can reach, and series the joins that copy histograms
	// to its series.
	buckets, series []*histogramUse
}

// addSelector registers a selector of the statement.
func (c *cost) addSelector(s *parser.VectorSelector) *selectorUse {
	use := &selectorUse{}
	if c.selectors == nil {
		c.selectors = map[*labels.Matcher]*selectorUse{}
	}
	if len(s.LabelMatchers) > 0 {
		c.selectors[s.LabelMatchers[0]] = use
	}
	return use
}

// readsFrom records that the histograms of the selectors can reach u.
func (u *histogramUse) readsFrom(sources []*selectorUse) {
	for _, s := range sources {
		s.buckets = append(s.buckets, u)
	}
}

// addHistogramJoin records that a join can copy each histogram of one side to all series of the other.
func addHistogramJoin(many, one resultShape, ownSeries int) {
	u := &histogramUse{copiesPerSeries: many.atStep, series: ownSeries}
	u.readsFrom(one.sources)
	for _, s := range many.selectors {
		s.series = append(s.series, u)
	}
}

// addHistogramWindows records a range function that is evaluated at the timestamps of g. The engine applies
// its sample limit only after it has computed all steps of a series.
func addHistogramWindows(call *parser.Call, g grid, visits float64, sources []*selectorUse) {
	u := &histogramUse{visits: visits}
	if !returnsOnlyFloats(call) && g.steps() > 1 {
		u.rowLength = float64(g.steps())
	}
	if u.visits > 0 || u.rowLength > 0 {
		u.readsFrom(sources)
	}
}

// returnsOnlyFloats reports whether a function is known to return no native histogram.
func returnsOnlyFloats(call *parser.Call) bool {
	switch name := call.Func.Name; name {
	case "absent", "absent_over_time", "changes", "count_over_time", "deriv", "mad_over_time", "max_over_time",
		"min_over_time", "predict_linear", "present_over_time", "quantile_over_time", "resets", "scalar",
		"stddev_over_time", "stdvar_over_time", "timestamp":
		return true
	default:
		return strings.HasPrefix(name, "histogram_")
	}
}
