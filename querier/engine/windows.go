package engine

import (
	"cmp"

	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/internal/errkind"
)

// The Prometheus engine checks for cancellation only between series. A range function reads its whole
// window at every step, so one series can take hours. Two mechanisms bound that work:
//
//   - The iterator of a range selector ends the evaluation after a cancellation. See engineWatch.
//   - The engine calls no iterator of the storage for the windows of a subquery, or for a window that
//     an @ modifier fixes. Config.MaxSubqueryReads limits these windows.
//
// Package eval checks for cancellation between windows, so the limit does not apply to the subqueries
// that it evaluates.

// readsPerWindow is the cost of a window without its points. Each window can create an annotation.
const readsPerWindow = 500

// readsPerPoint returns the cost of a range function for one point of one window, relative to rate.
func readsPerPoint(function string) float64 {
	switch function {
	case "rate", "increase", "delta", "irate", "idelta", "count_over_time", "first_over_time", "last_over_time",
		"present_over_time", "absent_over_time":
		return 1
	case "min_over_time", "max_over_time":
		return 2
	case "sum_over_time", "avg_over_time":
		return 3
	case "quantile_over_time": // It sorts the window.
		return 64
	case "mad_over_time": // It sorts the window twice.
		return 128
	}
	return 6
}

// fixedWindow identifies a range selector with an @ modifier by the fields of its select hints.
type fixedWindow struct {
	function    string
	rangeMillis int64
}

// addWindows estimates how many points a function call reads from its range selector and subquery
// arguments, and records the result in c. sources lists the selectors of their native histograms.
func (c *cost) addWindows(call *parser.Call, g grid, sources []*selectorUse) {
	reads := readsPerPoint(call.Func.Name) * float64(g.steps())
	for _, arg := range call.Args {
		switch n := unwrapExpr(arg).(type) {
		case *parser.SubqueryExpr:
			visits := reads * float64(c.subqueryGrid(grid{}, n).steps())
			if all := visits + readsPerWindow*float64(g.steps()); all > c.visits {
				c.visits, c.visitsOf = all, call
			}
			addHistogramWindows(call, g, visits, sources)
		case *parser.MatrixSelector:
			millis := n.Range.Milliseconds()
			c.repeatsWindows = c.repeatsWindows || g.steps() > 1
			addHistogramWindows(call, g, 0, sources)

			if selector, ok := n.VectorSelector.(*parser.VectorSelector); ok && selector.Timestamp != nil &&
				g.steps() > 1 {
				if c.fixedWindows == nil {
					c.fixedWindows = map[fixedWindow]float64{}
				}
				key := fixedWindow{call.Func.Name, millis}
				c.fixedWindows[key] = max(c.fixedWindows[key], reads)
			}
		}
	}
}

// checkVisits returns an error if the Prometheus engine must not evaluate the subqueries of the statement.
// limit is Config.MaxSubqueryReads.
func (c *cost) checkVisits(limit int) error {
	if limit = cmp.Or(limit, defaultSubqueryReads); c.visits <= float64(limit) {
		return nil
	}
	return errkind.New(errkind.Unprocessable,
		"query too expensive: %s reads %.0f subquery steps per series, weighted by the cost of the function, "+
			"but the limit is %d (querier.max_subquery_reads); increase the step or reduce the range, or the "+
			"operator can raise this limit", excerpt(c.visitsOf), c.visits, limit)
}
