package array

import (
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/util/annotations"
)

// histogramSum adds up the native histograms of one PromQL aggregation group at one query step. If
// the group has already received a float, the sum stays nil, because PromQL gives no result for a
// mix of floats and histograms.
type histogramSum struct {
	sum, compensation *histogram.FloatHistogram // compensation is the Kahan compensation term of sum
	count             float64

	reset, noReset bool // counter reset hints seen among the inputs
	incompatible   bool // exponential and custom buckets were mixed; later inputs are ignored
	mixed          bool // the group also had floats when it became incompatible
}

// hasHistograms reports whether any native histogram has been added to this sum.
func (s *histogramSum) hasHistograms() bool { return s.count > 0 || s.incompatible }

// bytes returns the memory used by the accumulated histograms.
func (s *histogramSum) bytes() (n int) {
	for _, h := range []*histogram.FloatHistogram{s.sum, s.compensation} {
		if h != nil {
			n += h.Size()
		}
	}
	return n
}

// addHistograms adds the native histograms of one series to the aggregation group g, following the
// rules of Prometheus' engine. row holds the series' histogram at each evaluation step, or nil for
// a step without a histogram.
func (a *Aggregation) addHistograms(
	g *group, lset labels.Labels, first int, row []*histogram.FloatHistogram,
) (err error) {
	defer Recover(&err)
	grown := 0
	for i, h := range row {
		i += first
		if h == nil {
			continue
		}
		switch a.op { // The default case covers the other aggregations.
		case parser.COUNT, parser.GROUP:
			g.count[i]++
		case parser.SUM, parser.AVG:
			if g.histograms == nil {
				g.histograms = make([]histogramSum, len(g.value))
				grown += len(g.value) * (32 + 8) // the sums, and the pointers of the result
			}
			s := &g.histograms[i]
			if s.incompatible {
				continue
			}
			g.count[i]++
			bytes, err := a.addHistogram(s, g.count[i], h, lset)
			if grown += bytes; err != nil {
				return err
			}
		default:
			a.warnings.Add(annotations.NewHistogramIgnoredInAggregationInfo(a.op.String(), a.operand.PositionRange()))
			return nil
		}
	}

	if grown <= 0 {
		return nil
	}
	return a.arena.Spend(int64(grown))
}

// addHistogram adds h to s, the running sum of one aggregation group at one query step. n is the
// number of samples (floats and histograms) that the group has received at that step, including h. It
// returns the bytes by which s has grown.
func (a *Aggregation) addHistogram(
	s *histogramSum, n float64, h *histogram.FloatHistogram, lset labels.Labels,
) (grown int, _ error) {
	if s.count++; n > 1 && s.sum == nil {
		return 0, nil
	}

	s.reset = s.reset || h.CounterResetHint == histogram.CounterReset
	s.noReset = s.noReset || h.CounterResetHint == histogram.NotCounterReset
	allocated := a.sums.bytes
	if s.sum == nil {
		s.sum = a.sums.copy(h)
		return a.sums.bytes - allocated, nil
	}

	if a.sums.add(s, h) {
		grown = a.sums.bytes - allocated
	} else {
		before := s.bytes()
		compensation, _, reconciled, err := s.sum.KahanAdd(h, s.compensation)
		if s.compensation = compensation; err != nil {
			a.warnings.Add(annotations.NewMixedExponentialCustomHistogramsWarning(lset.Get(labels.MetricName),
				a.operand.PositionRange()))
			*s = histogramSum{incompatible: true, mixed: n > s.count}
			return -before, nil
		}
		if grown = s.bytes() - before; reconciled {
			a.warnings.Add(annotations.NewMismatchedCustomBucketsHistogramsInfo(a.operand.PositionRange(),
				annotations.HistogramAgg))
		}
	}
	if a.op == parser.AVG && s.sum.HasOverflow() {
		return 0, FallbackError{Reason: "overflow"} // Prometheus' engine switches to an incremental mean
	}
	return grown, nil
}

// finishHistograms returns the aggregated histograms of a group by step, or nil if it has none. It
// removes the float result of each step that had a histogram.
func (a *Aggregation) finishHistograms(g *group) []*histogram.FloatHistogram {
	if g.histograms == nil {
		return nil
	}
	histograms := make([]*histogram.FloatHistogram, len(g.histograms))
	for i := range g.histograms {
		if s := &g.histograms[i]; s.hasHistograms() {
			g.value[i], histograms[i] = NoValue(), a.finishHistogram(s, g.count[i])
		}
	}
	return histograms
}

// finishHistogram returns the aggregated histogram of one step, or nil if the step has no result. n
// is the number of series in the group that have a float or a histogram at this step.
func (a *Aggregation) finishHistogram(s *histogramSum, n float64) *histogram.FloatHistogram {
	if s.mixed || !s.incompatible && n > s.count {
		a.warnings.Add(annotations.NewMixedFloatsHistogramsAggWarning(a.operand.PositionRange()))
		return nil
	}
	if s.incompatible {
		return nil
	}
	if s.reset && s.noReset {
		a.warnings.Add(annotations.NewHistogramCounterResetCollisionWarning(a.operand.PositionRange(),
			annotations.HistogramAgg))
	}

	if a.op == parser.AVG {
		s.sum.Div(n)
	}
	if s.compensation != nil {
		if a.op == parser.AVG {
			s.compensation.Div(n)
		}
		s.sum, _, _, _ = s.sum.Add(s.compensation) // cannot fail, because the bucket layouts are equal
	}
	return s.sum.Compact(0)
}
