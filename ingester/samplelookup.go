package ingester

import (
	"cmp"
	"errors"
	"math"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/ingester/head/tsdbquery"
	"github.com/duramendb/duramen/internal/errkind"
)

// lookupResult is the result of comparing a sample with the stored samples of its series.
type lookupResult uint8

const (
	foundNone lookupResult = iota
	foundEqual
	foundDifferent
	foundNewer // only if sampleLookup.orNewer is set
)

// sample is a float, histogram or float histogram sample. At most one of h and fh is set.
type sample struct {
	t  int64
	st int64 // start timestamp of an incoming sample, or 0
	v  float64
	h  *histogram.Histogram
	fh *histogram.FloatHistogram
}

// sampleLookup checks whether individual samples are already stored in a TSDB, so that the samples
// of a retried write are recognized as duplicates. It sees only committed samples. The caller must
// therefore commit first, and must hold appender.mu until it has acted on the results.
type sampleLookup struct {
	// tracked is never read. Any later head truncation waits until it is closed. The blocks of an earlier one
	// are in the field blocks.
	tracked storage.Querier
	orNewer bool // true if newer samples of the series also count as a match
	// index and chunks read a series in the head directly by its reference, which takes 2 µs per
	// sample instead of 30 µs through a querier. A retried request causes about 2,000 lookups.
	index  tsdb.IndexReader
	chunks tsdb.ChunkReader
	blocks []blockLookup

	metas   []chunks.Meta
	builder labels.ScratchBuilder
	it      chunkenc.Iterator
}

// openLookup returns a reader for looking up individual stored samples with timestamps in [lo, hi].
// The caller must close the reader promptly, because it blocks head compaction.
func (a *appender) openLookup(lo, hi int64) (*sampleLookup, error) {
	q, err := a.db.Querier(lo, hi)
	if err != nil {
		return nil, err
	}
	blocks := a.db.Blocks()
	k := &sampleLookup{
		tracked: q,
		index:   tsdb.NewHeadAndOOOIndexReader(a.db.Head(), lo, lo, hi, a.inst.compactor.compactedOOOChunk(blocks)),
		chunks:  tsdb.NewHeadAndOOOChunkReader(a.db.Head(), lo, hi, nil, nil, 0),
	}
	deletions := a.tenant.deletions.State()
	for _, b := range blocks {
		if !b.OverlapsClosedInterval(lo, hi) {
			continue
		}
		finder, err := a.inst.queriers.NewFinder(b)
		if err != nil {
			k.close()
			return nil, errkind.Transient(err) // The block may be about to be deleted.
		}
		hidden := deletions.HiddenIn(b.Meta().ULID)
		k.blocks = append(k.blocks, blockLookup{finder, b.MinTime(), b.MaxTime() - 1, hidden})
	}
	return k, nil
}

func (k *sampleLookup) close() { _ = k.tracked.Close() }

// blockLookup is a local block that a sampleLookup searches.
type blockLookup struct {
	*tsdbquery.Finder

	mint, maxt int64
	hidden     *tombstone.Set // the deletions that apply to the block
}

// find compares sample s with the one that the TSDB has stored for the same series and timestamp. It ignores
// deleted samples, so that a correction can replace them.
//
// It looks up the series by ref. If ref is 0 or no longer in the head, it falls back to the labels
// in lset. If the fallback is needed but lset is empty, it returns errSeriesCollected.
func (k *sampleLookup) find(ref storage.SeriesRef, lset labels.Labels, s sample) (lookupResult, error) {
	found, inHead, err := k.findInHead(ref, s)
	if errors.Is(err, storage.ErrNotFound) { // A truncation has removed a chunk, which happens once per series.
		found, inHead, err = k.findInHead(ref, s)
	}
	switch {
	case found != foundNone || err != nil:
		return found, errkind.Transient(err)
	case !inHead && lset.IsEmpty():
		return foundNone, errkind.Wrap(errkind.Unavailable, errSeriesCollected)
	case len(k.blocks) == 0:
		return foundNone, nil
	case inHead:
		lset = k.builder.Labels()
	}
	found, err = k.findInBlocks(lset, s)
	return found, errkind.Transient(err)
}

// findInHead is find for the head. If inHead is true, k.builder has the labels of the series.
func (k *sampleLookup) findInHead(ref storage.SeriesRef, s sample) (_ lookupResult, inHead bool, _ error) {
	if ref == 0 {
		return foundNone, false, nil
	}
	if err := k.index.Series(ref, &k.builder, &k.metas); errors.Is(err, storage.ErrNotFound) {
		return foundNone, false, nil
	} else if err != nil {
		return foundNone, false, err
	}
	for _, m := range k.metas {
		if !k.mayMatch(m.MinTime, m.MaxTime, s) {
			continue
		}
		if found, err := k.findInChunk(m, s); found != foundNone || err != nil {
			return found, true, err
		}
	}
	return foundNone, true, nil
}

// mayMatch reports whether a sample in [mint, maxt] could be the result for s.
func (k *sampleLookup) mayMatch(mint, maxt int64, s sample) bool {
	return (mint <= s.t || k.orNewer) && s.t <= maxt
}

// findInBlocks is find for the local blocks.
func (k *sampleLookup) findInBlocks(lset labels.Labels, s sample) (found lookupResult, err error) {
	until := s.t
	if k.orNewer {
		until = math.MaxInt64
	}
	for _, b := range k.blocks {
		if !k.mayMatch(b.mint, b.maxt, s) {
			continue
		}
		readErr := b.VisitChunks(lset, s.t, until, func(chunk chunkenc.Chunk) bool {
			k.it = chunk.Iterator(k.it)
			found, err = k.compareAt(&tsdb.DeletedIterator{Iter: k.it, Intervals: b.hidden.Intervals(lset)}, s)
			return found == foundNone && err == nil
		})
		if err = cmp.Or(err, readErr); found != foundNone || err != nil {
			break
		}
	}
	return found, err
}

// findInChunk looks in one head chunk for a sample with the same timestamp as s. The result tells
// whether there is one, and whether it equals s.
func (k *sampleLookup) findInChunk(m chunks.Meta, s sample) (lookupResult, error) {
	chunk, iterable, err := k.chunks.ChunkOrIterable(m)
	if err != nil {
		return foundNone, err
	}
	if chunk != nil {
		k.it = chunk.Iterator(k.it)
	} else {
		k.it = iterable.Iterator(k.it)
	}
	return k.compareAt(k.it, s)
}

// compareAt advances the iterator to s.t, and compares the sample there with s.
func (k *sampleLookup) compareAt(it chunkenc.Iterator, s sample) (lookupResult, error) {
	kind := it.Seek(s.t)
	if kind == chunkenc.ValNone {
		return foundNone, it.Err()
	}
	if k.orNewer && s.isStale() {
		return foundEqual, nil // Another rule continues the series.
	}
	if k.orNewer && it.AtT() != s.t {
		return foundNewer, nil
	}
	if it.AtT() != s.t {
		return foundNone, nil
	}
	// A retry has the same start timestamp. Two deltas with equal values must not count as one.
	otherStart := s.st != 0 && it.AtST() != 0 && it.AtST() != s.st && !s.isStale()
	if !otherStart && equalSamples(sampleOf(it, kind), s) {
		return foundEqual, nil
	}
	return foundDifferent, nil
}

// sampleOf returns the current sample of an iterator. kind is the result of its last Next or Seek.
func sampleOf(it chunkenc.Iterator, kind chunkenc.ValueType) (s sample) {
	switch kind {
	case chunkenc.ValHistogram:
		s.t, s.h = it.AtHistogram(nil)
	case chunkenc.ValFloatHistogram:
		s.t, s.fh = it.AtFloatHistogram(nil)
	default:
		s.t, s.v = it.At()
	}
	return s
}

// equalSamples reports whether two samples have the same type and a bitwise equal value. Stale
// markers of all types are equal, because Prometheus converts a marker to the type of its series.
// Empty histogram buckets are ignored, because Prometheus adds them when the layout of a chunk
// grows.
func equalSamples(a, b sample) bool {
	if a.isStale() || b.isStale() {
		return a.isStale() && b.isStale()
	}
	switch {
	case a.h != nil && b.h != nil:
		return a.h.Equals(b.h) || a.h.Copy().Compact(0).Equals(b.h.Copy().Compact(0))
	case a.fh != nil && b.fh != nil:
		return a.fh.Equals(b.fh) || a.fh.Copy().Compact(0).Equals(b.fh.Copy().Compact(0))
	default:
		return a.h == nil && a.fh == nil && b.h == nil && b.fh == nil && math.Float64bits(a.v) == math.Float64bits(b.v)
	}
}

// isStale reports whether s is a stale marker.
func (s sample) isStale() bool {
	switch {
	case s.h != nil:
		return value.IsStaleNaN(s.h.Sum)
	case s.fh != nil:
		return value.IsStaleNaN(s.fh.Sum)
	default:
		return value.IsStaleNaN(s.v)
	}
}
