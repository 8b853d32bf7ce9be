package engine

import (
	"cmp"
	"context"
	"errors"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/internal/errkind"
)

// The Prometheus engine checks for cancellation only between series. A range function reads its whole
// window at every step, so one series can take hours. This file bounds that work:
//
//   - The iterator of a range selector ends the evaluation after a cancellation.
//   - The engine calls no iterator of the storage for the windows of a subquery, or for a window that
//     an @ modifier fixes. Config.MaxSubqueryReads limits these windows.
//
// Package eval checks for cancellation between windows, so the limit does not apply to the subqueries
// that it evaluates.

// maxUnwatchedReads is the number of reads per series above which iterators check for cancellation.
const maxUnwatchedReads = 1e8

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
// arguments, and records the result in c.
func (c *cost) addWindows(call *parser.Call, g grid) {
	reads := readsPerPoint(call.Func.Name) * float64(g.steps())
	for _, arg := range call.Args {
		switch n := unwrapExpr(arg).(type) {
		case *parser.SubqueryExpr:
			if visits := reads * float64(c.subqueryGrid(grid{}, n).steps()); visits > c.visits {
				c.visits, c.visitsOf = visits, call
			}
		case *parser.MatrixSelector:
			millis := n.Range.Milliseconds() // A series can have one sample per millisecond.
			c.longWindow = c.longWindow || reads*float64(millis) > maxUnwatchedReads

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

// watchWindows wraps the series of a selector if its windows can be expensive. Only the Prometheus
// engine may read the result. See windowIterator.
func (c *cost) watchWindows(
	ctx context.Context, set storage.SeriesSet, hints *storage.SelectHints, maxReads int,
) storage.SeriesSet {
	if !c.longWindow && c.fixedWindows == nil || hints == nil || hints.Range == 0 {
		return set
	}
	limits := &windowLimits{ctx: ctx, maxReads: float64(maxReads)}
	if isSingleWindow := hints.End-hints.Start <= hints.Range; isSingleWindow {
		limits.readsPerSample = c.fixedWindows[fixedWindow{hints.Func, hints.Range}]
	}
	return windowSet{set, limits}
}

// windowLimits holds the conditions that end the evaluation of a range selector.
type windowLimits struct {
	ctx            context.Context //nolint:containedctx // The limits do not outlive the query.
	readsPerSample float64         // 0 unless the window is fixed
	maxReads       float64
}

type windowSet struct {
	storage.SeriesSet
	limits *windowLimits
}

func (s windowSet) At() storage.Series { return windowSeries{s.SeriesSet.At(), s.limits} }

type windowSeries struct {
	storage.Series
	limits *windowLimits
}

func (s windowSeries) Iterator(reuse chunkenc.Iterator) chunkenc.Iterator {
	it, ok := reuse.(*windowIterator)
	if !ok {
		it = &windowIterator{}
	}
	*it = windowIterator{Iterator: s.Series.Iterator(it.Iterator), limits: s.limits}
	return it
}

// windowIterator checks for cancellation in each method that the Prometheus engine calls once per step.
//
// In a gap between two samples, the engine calls only At or AtT, which cannot return an error. They
// panic with the error instead. The engine raises its own errors in the same way, and returns them.
type windowIterator struct {
	chunkenc.Iterator
	limits *windowLimits
	reads  float64
}

func (it *windowIterator) Next() chunkenc.ValueType {
	if it.reads > it.limits.maxReads {
		return chunkenc.ValNone
	}
	typ := it.Iterator.Next()
	if typ != chunkenc.ValNone {
		it.reads += it.limits.readsPerSample
	}
	return typ
}

func (it *windowIterator) At() (int64, float64) {
	it.abortIfCanceled()
	return it.Iterator.At()
}

func (it *windowIterator) AtT() int64 {
	it.abortIfCanceled()
	return it.Iterator.AtT()
}

func (it *windowIterator) Err() error {
	if it.reads > it.limits.maxReads {
		return errkind.New(errkind.Unprocessable,
			"query too expensive: a range selector with an @ modifier needs more than %.0f reads per series "+
				"(querier.max_subquery_reads); increase the step or reduce the range, or the operator can raise "+
				"this limit", it.limits.maxReads)
	}
	if err := it.limits.canceled(); err != nil {
		return err
	}
	return it.Iterator.Err()
}

func (it *windowIterator) abortIfCanceled() {
	if err := it.limits.canceled(); err != nil {
		panic(err)
	}
}

// canceled returns the error with which the Prometheus engine reports the end of the context, or nil.
func (l *windowLimits) canceled() error {
	const stage = "expression evaluation"
	switch err := l.ctx.Err(); {
	case err == nil:
		return nil
	case errors.Is(err, context.DeadlineExceeded):
		return promql.ErrQueryTimeout(stage)
	}
	return promql.ErrQueryCanceled(stage)
}
