package verdict

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/cmd/duramenctl/compare/promapi"
)

// All times are in milliseconds.
const (
	// lookback is the default lookback delta of PromQL.
	lookback = 5 * 60_000
	// Raw samples are read in slices of sliceLength, or in maxSlices longer slices. A slice that exceeds a limit
	// is halved down to minSliceLength.
	sliceLength    = 60 * 60_000
	minSliceLength = 60_000
	maxSlices      = 24
	// victoriaPrecision covers the rounding to 12 significant digits in the storage of VictoriaMetrics.
	victoriaPrecision = 1e-11
)

// SampleDiff is the first difference between the raw samples of a query. Its counts cover (From, To].
type SampleDiff struct {
	*Diff

	Selector string    `json:"selector"`
	From     time.Time `json:"from"`
	To       time.Time `json:"to"`
}

// selection identifies the samples of a selector in (from, to].
type selection struct {
	selector string
	from, to int64
}

// matrix returns a range selector that covers s when it is evaluated at s.to.
func (s selection) matrix() string { return fmt.Sprintf("%s[%ds]", s.selector, (s.to-s.from+999)/1000) }

// selections returns the samples that the steps from first to last read. expr may be nil.
func selections(expr parser.Expr, first, last int64) (all []selection) {
	if expr == nil {
		return nil
	}
	parser.Inspect(expr, func(node parser.Node, path []parser.Node) error {
		var selectors []*parser.VectorSelector
		switch n := node.(type) {
		case *parser.VectorSelector:
			if !n.BypassEmptyMatcherCheck {
				selectors = append(selectors, n)
			}
		case *parser.Call:
			if n.Func.Name == "info" {
				selectors = append(selectors, infoSelector(n))
			}
		}
		for _, v := range selectors {
			s := selection{(&parser.VectorSelector{Name: v.Name, LabelMatchers: v.LabelMatchers}).String(), first, last}
			window := int64(lookback)
			for _, parent := range path {
				switch p := parent.(type) {
				case *parser.SubqueryExpr:
					s.shift(p.Timestamp, p.OriginalOffset)
					s.from -= p.Range.Milliseconds()
				case *parser.MatrixSelector:
					window = p.Range.Milliseconds()
				}
			}
			s.shift(v.Timestamp, v.OriginalOffset)
			s.from -= window
			if v.Anchored || v.Smoothed {
				s.from -= lookback
			}
			if v.Smoothed {
				s.to += lookback
			}
			all = append(all, s)
		}
		return nil
	})
	return all
}

// shift applies the modifiers @ and offset.
func (s *selection) shift(at *int64, offset time.Duration) {
	if at != nil {
		s.from, s.to = *at, *at
	}
	s.from -= offset.Milliseconds()
	s.to -= offset.Milliseconds()
}

// infoSelector returns the series that a call of info reads in addition to its first argument.
func infoSelector(call *parser.Call) *parser.VectorSelector {
	if v, ok := call.Args[len(call.Args)-1].(*parser.VectorSelector); ok && len(call.Args) > 1 {
		if slices.ContainsFunc(v.LabelMatchers, func(m *labels.Matcher) bool { return m.Name == labels.MetricName }) {
			return v
		}
	}
	return &parser.VectorSelector{Name: "target_info"}
}

// parse returns the expression of q with constant durations and @ modifiers. It returns nil if the expression is
// not PromQL. That is not an error, because the servers decide whether a query is valid.
func (c *Checker) parse(q promapi.Query) parser.Expr {
	expr, err := c.Parser.ParseExpr(q.Expr)
	if err != nil {
		return nil
	}
	step := time.Duration(q.Step) * time.Millisecond
	if expr, err = promql.PreprocessExpr(expr, time.UnixMilli(q.Start), time.UnixMilli(q.End), step); err != nil {
		return nil
	}
	parser.Inspect(expr, func(node parser.Node, _ []parser.Node) error {
		switch n := node.(type) {
		case *parser.VectorSelector:
			n.OriginalOffsetExpr = nil
		case *parser.MatrixSelector:
			n.RangeExpr = nil
		case *parser.SubqueryExpr:
			n.RangeExpr, n.StepExpr, n.OriginalOffsetExpr = nil, nil, nil
		}
		return nil
	})
	if expr, err = c.Parser.ParseExpr(expr.String()); err != nil { // Remove the nodes that only the engine uses.
		return nil
	}
	return expr
}

// diffSamples returns the first difference in the selections, or nil.
func (c *Checker) diffSamples(ctx context.Context, all []selection) (*SampleDiff, error) {
	for _, s := range all {
		length := max(sliceLength, (s.to-s.from)/maxSlices+1)
		for to := s.to; to > max(s.from, 0); to -= length {
			if d, err := c.diffSlice(ctx, selection{s.selector, max(s.from, to-length), to}); d != nil || err != nil {
				return d, err
			}
		}
	}
	return nil, nil
}

func (c *Checker) diffSlice(ctx context.Context, s selection) (d *SampleDiff, _ error) {
	if d, ok := c.samples[s]; ok {
		return d, nil
	}
	p, err := c.queryBoth(ctx, promapi.Instant(s.matrix(), s.to))
	if (promapi.IsRejected(err) || errors.Is(err, promapi.ErrTooLarge)) && s.to-s.from > minSliceLength {
		middle := s.from + (s.to-s.from)/2
		if d, err := c.diffSlice(ctx, selection{s.selector, middle, s.to}); d != nil || err != nil {
			return d, err
		}
		return c.diffSlice(ctx, selection{s.selector, s.from, middle})
	}
	if err != nil {
		return nil, err
	}

	// The user's tolerance does not apply. A small change of a large counter is a large change of its rate.
	var precision tolerance
	if c.MetricsQL {
		precision.relative = victoriaPrecision
	}
	before, after := c.normalize(p.old.Series, s), c.normalize(p.new.Series, s)
	if diff := diffSeries(before, after, precision); diff != nil {
		d = &SampleDiff{diff, s.selector, time.UnixMilli(s.from).UTC(), time.UnixMilli(s.to).UTC()}
	}
	if c.samples == nil {
		c.samples = map[selection]*SampleDiff{}
	}
	c.samples[s] = d
	return d, nil
}

// oldSamplesVary reports whether two requests to the old system return different samples for the selector of d.
func (c *Checker) oldSamplesVary(ctx context.Context, d *SampleDiff) (bool, error) {
	s := selection{d.Selector, d.From.UnixMilli(), d.To.UnixMilli()}
	q := promapi.Instant(s.matrix(), s.to)
	first, err := c.Old.Complete(ctx, q)
	if err != nil {
		return false, err
	}
	second, err := c.Old.Complete(ctx, q)
	return pair{first, second}.diff(tolerance{}) != nil, err
}

// normalize removes the samples outside s, and the samples that only one of the systems can store.
func (c *Checker) normalize(all []promapi.Series, s selection) []promapi.Series {
	all = withoutPoints(all, func(p promapi.Point) bool {
		return p.T <= s.from || p.T > s.to || c.MetricsQL && math.IsNaN(p.V)
	})
	if c.MetricsQL { // Of several values at one timestamp, "duramenctl import" keeps the largest.
		for i := range all {
			slices.SortFunc(all[i].Points, func(a, b promapi.Point) int {
				return cmp.Or(cmp.Compare(a.T, b.T), cmp.Compare(b.V, a.V))
			})
			all[i].Points = slices.CompactFunc(all[i].Points, func(a, b promapi.Point) bool { return a.T == b.T })
		}
	}
	return all
}

// readsData reports whether an equal or expected query has read stored samples. result is from Duramen.
func (c *Checker) readsData(
	ctx context.Context, q promapi.Query, expr parser.Expr, result promapi.Result,
) (bool, error) {
	for _, s := range selections(expr, q.Start, q.End) {
		// Only these functions return a value without an input series.
		if len(result.Series) > 0 && calls(expr, "absent", "absent_over_time", "vector", "scalar") == nil {
			return true, nil
		}
		if n, err := c.countSamples(ctx, s); err != nil || n.bothHaveData {
			return n.bothHaveData, err
		}
	}
	return false, nil
}

// withoutPoints returns a copy of the series without the matching points.
func withoutPoints(all []promapi.Series, matches func(promapi.Point) bool) (kept []promapi.Series) {
	for _, s := range all {
		if s.Points = slices.DeleteFunc(slices.Clone(s.Points), matches); len(s.Points) > 0 {
			kept = append(kept, s)
		}
	}
	return kept
}
