package engine

import (
	"context"
	"errors"
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// histogramReads is the cost of a native histogram in a window, in reads. Each bucket adds one read.
	histogramReads = 16
	// histogramBytes is the memory of a native histogram without buckets. Each bucket adds bucketValueBytes.
	histogramBytes, bucketValueBytes = 200, 8
	// bucketIDBytes is the memory of an entry in engineWatch.buckets.
	bucketIDBytes = 32
)

// engineWatch observes the samples that the Prometheus engine reads during one evaluation. It ends the
// evaluation after a cancellation, and before an operation for which the native histograms are too large.
//
// The engine reads all operands of an operation before it begins. A histogram that it computes has at most
// the distinct buckets of all histograms that it has read. That number therefore bounds the operation.
//
// In a gap between two samples, the engine calls only iterator methods that cannot return an error. They
// panic with the error instead. The engine raises its own errors in the same way, and returns them. Only
// the engine may therefore read the series of an engineWatch.
type engineWatch struct {
	ctx      context.Context //nolint:containedctx // The watch does not outlive the query.
	done     <-chan struct{} // of ctx
	cost     *cost           // of the part of the statement that the engine evaluates
	use      *memoryUse
	maxReads float64 // Config.MaxSubqueryReads

	series     int
	histograms bool                  // true once the engine has read a histogram
	buckets    map[bucketID]struct{} // of all these histograms
	layout     bucketLayout          // of the latest histogram
	spent      int64                 // bytes that were added to use
}

// bucketID identifies a bucket of a native histogram.
type bucketID struct {
	index    int32
	schema   int8
	negative bool
}

// bucketLayout lists the buckets of a native histogram.
type bucketLayout struct {
	schema             int32
	positive, negative []histogram.Span
}

// dependsOnBuckets reports whether the size of native histograms can multiply the cost of the statement.
func (c *cost) dependsOnBuckets() bool {
	return c.histogramVisits > 0 || c.histogramCopies > 0 || c.labels.perBucket > 0 || c.fixedWindows != nil
}

// wrap returns the series of a selector as the engine must read them.
func (w *engineWatch) wrap(set storage.SeriesSet, hints *storage.SelectHints) storage.SeriesSet {
	isRange := hints != nil && hints.Range > 0
	if !w.cost.dependsOnBuckets() && !(isRange && w.cost.repeatsWindows) {
		return set
	}
	wrapped := &engineSet{SeriesSet: set, watch: w}
	if isSingleWindow := isRange && hints.End-hints.Start <= hints.Range; isSingleWindow {
		wrapped.readsPerSample = w.cost.fixedWindows[fixedWindow{hints.Func, hints.Range}]
	}
	return wrapped
}

// observe adds the buckets of a histogram.
func (w *engineWatch) observe(l bucketLayout) {
	unchanged := w.histograms && l.schema == w.layout.schema && slices.Equal(l.positive, w.layout.positive) &&
		slices.Equal(l.negative, w.layout.negative)
	if unchanged || !w.cost.dependsOnBuckets() {
		return
	}
	if !w.histograms {
		w.histograms, w.buckets = true, map[bucketID]struct{}{}
	}
	w.layout = bucketLayout{
		l.schema, append(w.layout.positive[:0], l.positive...), append(w.layout.negative[:0], l.negative...),
	}

	for side, spans := range [][]histogram.Span{l.positive, l.negative} {
		id := bucketID{schema: int8(l.schema), negative: side == 1} //nolint:gosec // Schemas lie between -53 and 52.
		for _, span := range spans {
			id.index += span.Offset
			for range span.Length {
				w.buckets[id] = struct{}{}
				id.index++
			}
		}
	}
	w.check()
}

// check panics if the series and buckets so far make the statement too expensive.
func (w *engineWatch) check() {
	if !w.histograms {
		return
	}
	if w.cost.histogramVisits*w.readsPerHistogram() > w.maxReads {
		panic(w.tooManyReads("a subquery over native histograms"))
	}

	buckets := float64(len(w.buckets))
	copies := w.cost.histogramCopies * float64(w.series+w.cost.ownSeries)
	needs := int64(min(buckets*bucketIDBytes+copies*(histogramBytes+buckets*bucketValueBytes), 1<<60))
	w.use.growth.buckets = len(w.buckets)
	err := w.use.Spend(needs - w.spent)
	if w.spent = needs; err == nil {
		err = w.use.growth.checkMatching()
	}
	if err != nil {
		panic(err)
	}
}

func (w *engineWatch) readsPerHistogram() float64 { return float64(histogramReads + len(w.buckets)) }

func (w *engineWatch) tooManyReads(what string) error {
	return errkind.New(errkind.Unprocessable,
		"query too expensive: %s needs more than %.0f reads per series (querier.max_subquery_reads); increase "+
			"the step or reduce the range, or the operator can raise this limit", what, w.maxReads)
}

// canceled returns the error with which the Prometheus engine reports the end of the context, or nil.
func (w *engineWatch) canceled() error {
	select {
	case <-w.done:
	default:
		return nil
	}
	const stage = "expression evaluation"
	if errors.Is(w.ctx.Err(), context.DeadlineExceeded) {
		return promql.ErrQueryTimeout(stage)
	}
	return promql.ErrQueryCanceled(stage)
}

// engineSet is the result of engineWatch.wrap.
type engineSet struct {
	storage.SeriesSet
	watch          *engineWatch
	readsPerSample float64 // 0 unless an @ modifier fixes the window
}

func (s *engineSet) At() storage.Series {
	s.watch.series++
	s.watch.check()
	return engineSeries{s.SeriesSet.At(), s}
}

type engineSeries struct {
	storage.Series
	set *engineSet
}

func (s engineSeries) Iterator(reuse chunkenc.Iterator) chunkenc.Iterator {
	it, ok := reuse.(*engineIterator)
	if !ok {
		it = &engineIterator{}
	}
	*it = engineIterator{
		Iterator: s.Series.Iterator(it.Iterator), watch: s.set.watch, readsPerSample: s.set.readsPerSample,
	}
	return it
}

// engineIterator checks for cancellation in each method that the Prometheus engine calls once per step.
type engineIterator struct {
	chunkenc.Iterator
	watch                 *engineWatch
	readsPerSample, reads float64
}

func (it *engineIterator) Next() chunkenc.ValueType {
	typ := it.Iterator.Next()
	if it.readsPerSample == 0 || typ == chunkenc.ValNone {
		return typ
	}
	it.reads += it.readsPerSample
	reads := it.reads
	if typ != chunkenc.ValFloat {
		reads *= it.watch.readsPerHistogram()
	}
	if reads > it.watch.maxReads {
		panic(it.watch.tooManyReads("a range selector with an @ modifier"))
	}
	return typ
}

func (it *engineIterator) At() (int64, float64) {
	it.abortIfCanceled()
	return it.Iterator.At()
}

func (it *engineIterator) AtT() int64 {
	it.abortIfCanceled()
	return it.Iterator.AtT()
}

func (it *engineIterator) AtHistogram(fill *histogram.Histogram) (int64, *histogram.Histogram) {
	t, h := it.Iterator.AtHistogram(fill)
	it.watch.observe(bucketLayout{h.Schema, h.PositiveSpans, h.NegativeSpans})
	return t, h
}

func (it *engineIterator) AtFloatHistogram(fill *histogram.FloatHistogram) (int64, *histogram.FloatHistogram) {
	t, h := it.Iterator.AtFloatHistogram(fill)
	it.watch.observe(bucketLayout{h.Schema, h.PositiveSpans, h.NegativeSpans})
	return t, h
}

func (it *engineIterator) Err() error {
	if err := it.watch.canceled(); err != nil {
		return err
	}
	return it.Iterator.Err()
}

func (it *engineIterator) abortIfCanceled() {
	if err := it.watch.canceled(); err != nil {
		panic(err)
	}
}
