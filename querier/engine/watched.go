package engine

import (
	"cmp"
	"context"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
)

// watchedSet wraps a series set so that its iterators check for cancellation and count memory.
type watchedSet struct {
	storage.SeriesSet
	ctx    context.Context //nolint:containedctx // The set does not outlive the query.
	memory *memoryUse
}

func (s watchedSet) At() storage.Series { return watchedSeries{s.SeriesSet.At(), s.ctx, s.memory} }

// watchedSeries is a series of a watchedSet.
type watchedSeries struct {
	storage.Series
	ctx    context.Context //nolint:containedctx // The series does not outlive the query.
	memory *memoryUse
}

func (s watchedSeries) Iterator(reuse chunkenc.Iterator) chunkenc.Iterator {
	it, ok := reuse.(*watchedIterator)
	if !ok {
		it = &watchedIterator{}
	}
	*it = watchedIterator{Iterator: s.Series.Iterator(it.Iterator), ctx: s.ctx, memory: s.memory}
	it.spend(seriesBytes + int64(s.Labels().ByteSize()))
	return it
}

// watchedIterator wraps a sample iterator to check for query cancellation and to track memory
// usage.
type watchedIterator struct {
	chunkenc.Iterator
	ctx    context.Context //nolint:containedctx // The iterator does not outlive the query.
	memory *memoryUse
	floats int64 // not yet counted
	err    error
}

// floatsPerCheck is the number of float samples after which a watchedIterator checks the memory and the context.
const floatsPerCheck = 64

func (it *watchedIterator) Next() chunkenc.ValueType {
	if it.err != nil {
		return chunkenc.ValNone
	}
	typ := it.Iterator.Next()
	if typ == chunkenc.ValFloat {
		if it.floats++; it.floats < floatsPerCheck {
			return typ
		}
	}
	it.spend(readSampleBytes * it.floats)
	if it.floats, it.err = 0, cmp.Or(it.err, it.ctx.Err()); it.err != nil {
		return chunkenc.ValNone
	}
	return typ
}

func (it *watchedIterator) AtHistogram(h *histogram.Histogram) (int64, *histogram.Histogram) {
	t, h := it.Iterator.AtHistogram(h)
	it.spendHistogram(len(h.PositiveSpans)+len(h.NegativeSpans), len(h.PositiveBuckets)+len(h.NegativeBuckets),
		len(h.CustomValues))
	return t, h
}

func (it *watchedIterator) AtFloatHistogram(h *histogram.FloatHistogram) (int64, *histogram.FloatHistogram) {
	t, h := it.Iterator.AtFloatHistogram(h)
	it.spendHistogram(len(h.PositiveSpans)+len(h.NegativeSpans), len(h.PositiveBuckets)+len(h.NegativeBuckets),
		len(h.CustomValues))
	return t, h
}

func (it *watchedIterator) Err() error {
	if it.err != nil {
		return it.err
	}
	return it.Iterator.Err()
}

func (it *watchedIterator) spendHistogram(spans, buckets, bounds int) {
	it.spend(readHistogramBytes + readBucketBytes*int64(spans+buckets+bounds))
}

func (it *watchedIterator) spend(n int64) {
	if it.err == nil {
		it.err = it.memory.Spend(n)
	}
}

// SampleBudget limits the memory of a response that holds all of its samples at once.
type SampleBudget struct{ use memoryUse }

// NewSampleBudget returns a tracker for the memory that the query's samples use. The tracker's
// limit is the query's current memory limit.
func (q *Query) NewSampleBudget() *SampleBudget {
	return &SampleBudget{memoryUse{maxBytes: q.slot.memoryLimit()}}
}

// Watch wraps a series set so that the samples read from it count against the memory budget b. The
// iterators of the returned set fail when the budget is exceeded or ctx is done.
func (b *SampleBudget) Watch(ctx context.Context, set storage.SeriesSet) storage.SeriesSet {
	return watchedSet{set, ctx, &b.use}
}
