package samplemerge

import (
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// SampleSet converts a ChunkSeriesSet into a SeriesSet by calling the Samples function for each
// series. If the "cost" argument is not nil, the number of samples in each chunk that is read is
// added to it.
func SampleSet(set storage.ChunkSeriesSet, mint, maxt int64, cost *readcost.Cost) storage.SeriesSet {
	return &sampleSet{set, mint, maxt, cost, false}
}

// SampleSetWithoutStartTimestamps is like SampleSet, but the iterator of a series with start timestamps fails
// with ErrStartTimestamps.
func SampleSetWithoutStartTimestamps(
	set storage.ChunkSeriesSet, mint, maxt int64, cost *readcost.Cost,
) storage.SeriesSet {
	return &sampleSet{set, mint, maxt, cost, true}
}

type sampleSet struct {
	storage.ChunkSeriesSet
	mint, maxt int64
	cost       *readcost.Cost
	rejectST   bool
}

func (s *sampleSet) At() storage.Series {
	return &chunkSamples{s.ChunkSeriesSet.At(), s.mint, s.maxt, s.cost, s.rejectST}
}

// Samples returns a series with the samples of the chunk series s that lie in [mint, maxt]. The
// chunks are read when an iterator is created.
func Samples(s storage.ChunkSeries, mint, maxt int64) storage.Series {
	return &chunkSamples{s, mint, maxt, nil, false}
}

type chunkSamples struct {
	chunks     storage.ChunkSeries
	mint, maxt int64
	cost       *readcost.Cost
	rejectST   bool // see Lister.RejectStartTimestamps
}

func (s *chunkSamples) Labels() labels.Labels { return s.chunks.Labels() }

// Iterator implements storage.Series.
func (s *chunkSamples) Iterator(reuse chunkenc.Iterator) chunkenc.Iterator {
	it := newRunIterator(reuse, s.mint, s.maxt)
	it.lister.Cost, it.lister.RejectStartTimestamps = s.cost, s.rejectST
	it.runs, it.err = it.lister.Append(it.runs, s.chunks)
	return it
}

// SamplesOfRuns returns an iterator over the samples in [mint, maxt] of one series. Unlike Samples,
// it takes chunks that are already grouped: each Run is a single chunk or a group of chunks that
// overlap in time.
func SamplesOfRuns(runs []Run, mint, maxt int64, reuse chunkenc.Iterator) chunkenc.Iterator {
	it := newRunIterator(reuse, mint, maxt)
	it.runs = append(it.runs, runs...)
	return it
}

// newRunIterator returns a sample iterator for [mint, maxt] that has no chunks yet. If the reuse
// argument is a *runIterator, it is reset and returned to avoid an allocation.
func newRunIterator(reuse chunkenc.Iterator, mint, maxt int64) *runIterator {
	it, ok := reuse.(*runIterator)
	if !ok {
		it = &runIterator{}
	}
	it.mint, it.maxt = mint, maxt
	it.runs, it.next = it.runs[:0], 0
	it.at, it.typ, it.err = nil, chunkenc.ValNone, nil
	it.checked = nil
	return it
}

// runIterator iterates over the samples of a merged series that is given as a list of Runs (single
// chunks or groups of overlapping chunks).
type runIterator struct {
	lister     Lister
	runs       []Run
	mint, maxt int64
	next       int               // Index of the next run.
	at         chunkenc.Iterator // Iterator of the current run. Nil before the first run and after the last.
	typ        chunkenc.ValueType
	err        error

	single, merged chunkenc.Iterator // Reused iterators for runs with and without a chunk.

	checked storage.Labels // The series, if RejectNaNThresholds applies to it.
}

var _ chunkenc.Iterator = (*runIterator)(nil)

// Next advances to the next sample.
func (it *runIterator) Next() chunkenc.ValueType {
	if it.at == nil {
		return it.open(it.mint)
	}
	if it.typ = it.at.Next(); it.typ != chunkenc.ValNone {
		return it.bound()
	}
	return it.open(it.mint)
}

// Seek advances to the first sample at or after t. It does nothing if the current sample is already
// at or after t.
func (it *runIterator) Seek(t milliseconds) chunkenc.ValueType {
	t = max(t, it.mint)
	if it.at != nil {
		if it.typ != chunkenc.ValNone && it.at.AtT() >= t {
			return it.typ
		}
		if it.runs[it.next-1].MaxTime >= t {
			if it.typ = it.at.Seek(t); it.typ != chunkenc.ValNone {
				return it.bound()
			}
		}
	}
	return it.open(t)
}

// open advances through the remaining chunks to the first sample with a timestamp of at least t. It
// returns the sample's type, or ValNone if there is no such sample.
func (it *runIterator) open(t int64) chunkenc.ValueType {
	it.typ = chunkenc.ValNone
	for it.err == nil {
		if it.at != nil {
			if it.err = it.at.Err(); it.err != nil {
				break
			}
		}
		if it.next == len(it.runs) {
			break
		}

		r := &it.runs[it.next]
		it.next++
		if it.at = nil; r.MaxTime < t {
			continue
		}

		reuse := &it.single
		if r.Chunk == nil {
			reuse = &it.merged
		}
		*reuse = r.Iterator(*reuse)
		if it.at = *reuse; r.MinTime < t {
			it.typ = it.at.Seek(t)
		} else {
			it.typ = it.at.Next()
		}
		if it.typ != chunkenc.ValNone {
			return it.bound()
		}
	}

	it.at, it.next = nil, len(it.runs)
	return chunkenc.ValNone
}

// bound enforces the iterator's upper time limit. It returns the value type of the current sample.
// If that sample is after maxt, bound ends the iteration and returns ValNone.
func (it *runIterator) bound() chunkenc.ValueType {
	if it.at.AtT() > it.maxt {
		it.typ, it.at, it.next = chunkenc.ValNone, nil, len(it.runs)
	}
	return it.typ
}

func (it *runIterator) At() (int64, float64) { return it.at.At() }

// AtHistogram returns the current integer histogram.
func (it *runIterator) AtHistogram(reuse *histogram.Histogram) (int64, *histogram.Histogram) {
	t, h := it.at.AtHistogram(reuse)
	it.checkThreshold(t, h.ZeroThreshold)
	if it.hintUnreliable(t, h.CounterResetHint) {
		h = owned(h, reuse)
		h.CounterResetHint = histogram.UnknownCounterReset
	}
	return t, h
}

// AtFloatHistogram is like AtHistogram but returns a float histogram. It converts integer
// histograms.
func (it *runIterator) AtFloatHistogram(reuse *histogram.FloatHistogram) (int64, *histogram.FloatHistogram) {
	t, fh := it.at.AtFloatHistogram(reuse)
	it.checkThreshold(t, fh.ZeroThreshold)
	if it.hintUnreliable(t, fh.CounterResetHint) {
		fh = owned(fh, reuse)
		fh.CounterResetHint = histogram.UnknownCounterReset
	}
	return t, fh
}

// hintUnreliable reports whether the counter reset hint of the histogram at t must be treated as
// unknown. A hint is only valid relative to the sample that originally preceded the histogram. At
// the start of a chunk, a merge or a deletion may have changed which sample comes before it.
func (it *runIterator) hintUnreliable(t int64, hint histogram.CounterResetHint) bool {
	r := &it.runs[it.next-1]
	return t == r.MinTime && (hint == histogram.NotCounterReset || hint == histogram.CounterReset && !r.follows)
}

func (it *runIterator) AtT() int64  { return it.at.AtT() }
func (it *runIterator) AtST() int64 { return it.at.AtST() }
func (it *runIterator) Err() error  { return it.err }
