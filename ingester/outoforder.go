package ingester

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/ingester/serieslimit"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/tenant"
)

// oooSample is an incoming sample that could not be appended to the TSDB head in timestamp order.
// The ref field is 0 if the head does not contain the sample's series.
type oooSample struct {
	sampleIndex
	ref      storage.SeriesRef
	t        int64
	position int // before sorting
}

// maxOOORounds is the maximum number of attempts to append an out-of-order sample. One attempt is
// normally enough. More are needed only if the TSDB accepts the sample in Append but drops it in
// Commit.
const maxOOORounds = 3

// maxOOOCommit limits the out-of-order samples in one commit, because a commit cannot be canceled. It is
// above the batch size of common clients.
const maxOOOCommit = 16 << 10

// handleOOO stores the out-of-order samples of a write request. It runs after the in-order samples
// are committed. If a sample already exists at the same timestamp, the new sample counts as a
// success if the values are equal, and is rejected otherwise.
//
// If the request has InOrderOnly set, a sample is stored only if it is the newest of its series.
func (p *pusher) handleOOO() error {
	// With InOrderOnly, a sample is not stored if its series has a sample at the same or a later
	// time. It counts as a success if it equals the stored sample or is a stale marker, and is
	// rejected otherwise. The remaining samples are the newest of their series but too old for the
	// head's in-order window, such as the results of a rule that is hours behind.
	var retry []oooSample
	for round := 0; len(p.ooo) > 0 || len(retry) > 0; round++ {
		pending, err := p.resolveOOORefs(retry)
		if err != nil {
			return err
		}
		p.ooo = p.ooo[:0]
		if pending, err = p.filterStored(pending); err != nil {
			return err
		}
		if round == maxOOORounds {
			for _, s := range pending {
				p.reject(s.sampleIndex, ingesterapi.ReasonOutOfOrder,
					"the TSDB accepted the sample but repeatedly dropped it")
			}
			return nil
		}
		if retry, err = p.appendOOO(pending); err != nil {
			return err
		}
	}
	return nil
}

// resolveOOORefs returns the out-of-order samples of the write request, each with the
// storage.SeriesRef of its series. Samples left over from an earlier attempt, passed in the "retry"
// argument, are included. The result is stably sorted by series and time.
func (p *pusher) resolveOOORefs(retry []oooSample) ([]oooSample, error) {
	index, err := p.appender.db.Head().Index()
	if err != nil {
		return nil, err
	}
	defer func() { _ = index.Close() }()
	app := p.appender.db.AppenderV2(context.Background())
	defer func() { _ = app.Rollback() }() // The appender is empty, so the rollback writes nothing to the WAL.
	refGetter, _ := app.(storage.GetRef)

	var (
		builder labels.ScratchBuilder
		out     = append(make([]oooSample, 0, len(p.ooo)+len(retry)), retry...)
		known   = map[int32]storage.SeriesRef{}
		pending = map[int32]int{} // number of out-of-order samples by series
	)
	for _, at := range p.ooo {
		pending[at.series]++
	}
	for _, at := range p.ooo {
		ref, ok := known[at.series]
		if !ok {
			s := &p.b.Series[at.series]
			if ref = storage.SeriesRef(p.r.Refs[at.series]); ref == 0 && refGetter != nil {
				ref, _ = refGetter.GetRef(s.Labels, s.Labels.Hash())
			}
			// If a series was sent by reference and has left the head, the client must resend it
			// with labels.
			if s.Ref != 0 && errors.Is(index.Series(ref, &builder, nil), storage.ErrNotFound) {
				ref = 0
				if err := p.markCollected(int(at.series), pending[at.series]); err != nil {
					return nil, err
				}
			}
			p.r.Refs[at.series], known[at.series] = uint64(ref), ref
		}
		if ref == 0 && p.b.Series[at.series].Ref != 0 {
			continue // The whole series is stale.
		}
		t, _, _, _, _ := p.sampleFields(at)
		out = append(out, oooSample{sampleIndex: at, ref: ref, t: t})
	}

	// A stable sort of a large batch takes seconds, and cannot be canceled.
	for i := range out {
		out[i].position = i
	}
	slices.SortFunc(out, func(a, b oooSample) int {
		byEntry := 0
		// Series that are not in the head are distinguished by their position in the batch.
		if a.ref == 0 && b.ref == 0 {
			byEntry = cmp.Compare(a.series, b.series)
		}
		return cmp.Or(cmp.Compare(a.ref, b.ref), byEntry, cmp.Compare(a.t, b.t), a.position-b.position)
	})
	return out, nil
}

// markCollected handles a pushed series that the TSDB head has garbage collected. The client sent
// only the series' numeric ID, which is no longer valid, so markCollected requests a resend with
// full labels.
//
// If some samples of the series were already processed, a resend would repeat them. In that case,
// markCollected returns an error that fails the whole push. The argument "pending" is the number of
// samples of the series that are not processed yet.
//
// After a flush, this runs for every series of a push, so it must not scan the push.
func (p *pusher) markCollected(series, pending int) error {
	total := p.b.Series[series].FloatsEnd + p.b.Series[series].HistogramsEnd
	if series > 0 {
		total -= p.b.Series[series-1].FloatsEnd + p.b.Series[series-1].HistogramsEnd
	}

	if total != pending {
		return errkind.Wrap(errkind.Unavailable, errSeriesCollected)
	}
	p.r.Stale = append(p.r.Stale, series)
	return nil
}

// filterStored returns the samples that are not yet in the TSDB and still need to be appended. A
// sample that is already stored with the same value counts as successfully written. A sample that
// conflicts with a stored one is rejected.
func (p *pusher) filterStored(pending []oooSample) (missing []oooSample, err error) {
	if len(pending) == 0 {
		return nil, nil
	}

	lo, hi := int64(math.MaxInt64), int64(math.MinInt64)
	for i := range pending {
		lo, hi = min(lo, pending[i].t), max(hi, pending[i].t)
	}
	if p.b.InOrderOnly {
		hi = math.MaxInt64
	}

	lookup, err := p.appender.openLookup(lo, hi)
	if err != nil {
		return nil, err
	}
	lookup.orNewer = p.b.InOrderOnly
	defer lookup.close()

	for _, s := range pending {
		if err := p.canceled(); err != nil {
			return nil, err
		}
		if n := len(missing); n > 0 && sameSeriesAndTime(missing[n-1], s) {
			missing = append(missing, s)
			continue
		}
		found, err := lookup.find(s.ref, p.b.Series[s.series].Labels, p.sampleAt(s.sampleIndex))
		if err != nil {
			return nil, fmt.Errorf("look up out-of-order sample: %w", err)
		}
		switch found {
		case foundEqual:
			p.markRepeated(s)
		case foundDifferent:
			p.reject(s.sampleIndex, ingesterapi.ReasonDuplicate, detailDuplicate)
		case foundNewer:
			p.reject(s.sampleIndex, ingesterapi.ReasonOutOfOrder, "the series already has a newer sample")
		default:
			if s.appended {
				p.appender.tenant.ing.metrics.silentDrops.Inc()
			}
			missing = append(missing, s)
		}
	}
	return missing, nil
}

// sameSeriesAndTime reports whether two samples have the same series and timestamp.
func sameSeriesAndTime(a, b oooSample) bool {
	return a.ref == b.ref && a.t == b.t && (a.ref != 0 || a.series == b.series)
}

// appendOOO appends the given out-of-order samples to the TSDB and commits them. If several samples
// have the same series and timestamp, it appends only the first. It returns the others in the
// "retry" result, so that the caller can compare them with the stored value.
func (p *pusher) appendOOO(pending []oooSample) (retry []oooSample, err error) {
	if len(pending) == 0 {
		return nil, nil
	}
	if p.appender.inst.compactor.oooPause.running() {
		return nil, errOOOPaused
	}

	p.openAppender()
	for i := 1; len(pending) > 0; i++ {
		if i%maxOOOCommit == 0 {
			p.appender.oooPending.Store(true)
			if err := p.commitPart(); err != nil {
				return nil, err
			}
		}

		first, n := pending[0], 1
		for n < len(pending) && sameSeriesAndTime(first, pending[n]) {
			n++
		}
		same := pending[:n]
		pending = pending[n:]

		// An out-of-order compaction rounds its start toward zero, so it would drop these samples.
		if first.t < 0 {
			for _, s := range same {
				p.reject(s.sampleIndex, ingesterapi.ReasonTooOld, detailBeforeEpoch)
			}
			continue
		}

		t := first.t
		ref, err := p.appendOOOSample(first)
		if ref != 0 {
			p.r.Refs[first.series] = uint64(ref)
			p.queued = append(p.queued, first.sampleIndex)
			p.highest = max(p.highest, t) // A sample that an earlier Commit dropped may be the newest sample.
			retry = append(retry, same[1:]...)
			continue
		}

		if errors.Is(err, tsdb.ErrInvalidSample) && p.b.Series[first.series].Ref != 0 {
			return nil, errkind.Wrap(errkind.Unavailable, errSeriesCollected)
		}
		if p.appender.blockedByFutureSamples(t, err) {
			return nil, unavailable(errFutureSamples, time.Second)
		}
		reason, detail := p.rejectionReason(t, err)
		if reason == "" {
			return nil, err
		}
		for _, s := range same {
			p.reject(s.sampleIndex, reason, detail)
		}
	}

	p.appender.oooPending.Store(true)
	return retry, p.commit()
}

// appendOOOSample appends one out-of-order sample, unless it exceeds a limit.
func (p *pusher) appendOOOSample(s oooSample) (storage.SeriesRef, error) {
	a := p.appender
	limited := s.histogram && a.histograms.budget > 0
	if limited {
		if err := a.admitHistograms(); err != nil {
			return 0, err
		}
	}
	t, st, v, h, fh := p.sampleFields(s.sampleIndex)
	ref, err := p.appendLimited(s.ref, p.b.Series[s.series].Labels, st, t, v, h, fh, storage.AOptions{})
	if limited && ref != 0 {
		a.histograms.ooo.Add(ref, &p.b.Histograms[s.index])
	}
	return ref, err
}

const (
	detailDuplicate   = "a different value is already stored at this timestamp, or the start timestamps differ"
	detailBeforeEpoch = "out-of-order samples with a timestamp before 1970 cannot be stored"
)

// rejectionReason converts Prometheus' error for a sample at t into a rejection reason and a
// message for the client. The reason is empty if the error is not specific to the sample.
func (p *pusher) rejectionReason(t int64, err error) (ingesterapi.Reason, string) {
	if exceeded, ok := errors.AsType[*serieslimit.Error](err); ok {
		return exceeded.Reason, exceeded.Error()
	}
	if errors.Is(err, errMemoryPressure) || errors.Is(err, errHistogramsFull) {
		return ingesterapi.ReasonDeferred, err.Error()
	}

	newest := p.appender.db.Head().MaxTime()
	window := duration.Text(p.appender.tenant.ing.limits.OutOfOrderTimeWindow(p.appender.tenant.id))
	switch {
	case errors.Is(err, storage.ErrTooOldSample), errors.Is(err, storage.ErrOutOfBounds):
		return ingesterapi.ReasonTooOld,
			fmt.Sprintf("sample is %s older than the tenant's newest sample (timestamp %d); the out-of-order "+
				"window is %s (limit out_of_order_time_window); %s; to import old data, see docs/how-to/migrate.md",
				duration.Text(time.Duration(newest-t)*time.Millisecond), newest, window, tenant.RaiseHint)
	case errors.Is(err, storage.ErrOutOfOrderSample):
		return ingesterapi.ReasonOutOfOrder,
			"sample is older than the newest sample of its series; the out-of-order window is " + window +
				" (limit out_of_order_time_window); " + tenant.RaiseHint
	case errors.Is(err, storage.ErrDuplicateSampleForTimestamp):
		return ingesterapi.ReasonDuplicate, detailDuplicate
	case errors.Is(err, tsdb.ErrInvalidSample):
		return ingesterapi.ReasonDuplicateLabel, err.Error()
	case errors.As(err, new(histogram.Error)):
		return ingesterapi.ReasonInvalidHistogram, err.Error()
	}
	return "", ""
}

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
	// tracked reads all samples if direct is false. It also protects direct reads from head truncation,
	// because any later truncation waits until this querier is closed.
	tracked storage.Querier
	direct  bool // true if the head and the blocks may be read directly, because no head compaction was running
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
	k := &sampleLookup{
		tracked: q,
		direct:  !a.inst.compactor.running.Load(),
		index:   tsdb.NewHeadAndOOOIndexReader(a.db.Head(), lo, lo, hi, 0),
		chunks:  tsdb.NewHeadAndOOOChunkReader(a.db.Head(), lo, hi, nil, nil, 0),
	}
	deletions := a.tenant.deletions.State()
	for _, b := range a.db.Blocks() {
		if b.OverlapsClosedInterval(lo, hi) {
			k.blocks = append(k.blocks, blockLookup{block: b, hidden: deletions.HiddenIn(b.Meta().ULID)})
		}
	}
	return k, nil
}

func (k *sampleLookup) close() {
	for i := range k.blocks {
		k.blocks[i].close()
	}
	_ = k.tracked.Close()
}

// find compares sample s with the one that the TSDB has stored for the same series and timestamp. It ignores
// deleted samples, so that a correction can replace them.
//
// It looks up the series by ref. If ref is 0 or no longer in the head, it falls back to the labels
// in lset. If the fallback is needed but lset is empty, it returns errSeriesCollected.
func (k *sampleLookup) find(ref storage.SeriesRef, lset labels.Labels, s sample) (lookupResult, error) {
	inHead := false
	if ref != 0 {
		err := k.index.Series(ref, &k.builder, &k.metas)
		if inHead = err == nil; !inHead && !errors.Is(err, storage.ErrNotFound) {
			return foundNone, err
		}
	}
	if !inHead && lset.IsEmpty() {
		return foundNone, errkind.Wrap(errkind.Unavailable, errSeriesCollected)
	}

	if inHead && k.direct {
		for _, m := range k.metas {
			if !k.mayMatch(m.MinTime, m.MaxTime, s) {
				continue
			}
			if found, err := k.findInChunk(m, s); found != foundNone || err != nil {
				return found, err
			}
		}
	}
	if k.direct && len(k.blocks) == 0 {
		return foundNone, nil
	}
	if inHead {
		lset = k.builder.Labels()
	}
	if k.direct {
		found, err := k.findInBlocks(lset, s)
		return found, errkind.Transient(err) // A block may be about to be deleted.
	}

	// A querier would merge the deleted samples with the others.
	for i := range k.blocks {
		for _, deleted := range k.blocks[i].hidden.Intervals(lset) {
			if k.mayMatch(deleted.Mint, deleted.Maxt, s) {
				return foundNone, errTruncating
			}
		}
	}
	return k.findByLabels(lset, s)
}

// mayMatch reports whether a sample in [mint, maxt] could be the result for s.
func (k *sampleLookup) mayMatch(mint, maxt int64, s sample) bool {
	return (mint <= s.t || k.orNewer) && s.t <= maxt
}

// findInBlocks is find for the local blocks.
func (k *sampleLookup) findInBlocks(lset labels.Labels, s sample) (lookupResult, error) {
	for i := range k.blocks {
		b := &k.blocks[i]
		if !k.mayMatch(b.block.MinTime(), b.block.MaxTime()-1, s) {
			continue
		}
		metas, err := b.chunksOf(lset)
		if err != nil {
			return foundNone, err
		}
		for _, m := range metas {
			if !k.mayMatch(m.MinTime, m.MaxTime, s) {
				continue
			}
			chunk, _, err := b.chunks.ChunkOrIterable(m)
			if err != nil {
				return foundNone, err
			}
			k.it = chunk.Iterator(k.it)
			visible := &tsdb.DeletedIterator{Iter: k.it, Intervals: b.hidden.Intervals(lset)}
			if found, err := k.compareAt(visible, s); found != foundNone || err != nil {
				return found, err
			}
		}
	}
	return foundNone, nil
}

// findInChunk looks in one head chunk for a sample with the same timestamp as s. The result tells
// whether there is one, and whether it equals s.
func (k *sampleLookup) findInChunk(m chunks.Meta, s sample) (lookupResult, error) {
	chunk, iterable, err := k.chunks.ChunkOrIterable(m)
	if errors.Is(err, storage.ErrNotFound) {
		return foundNone, nil // The chunk is outside of the lookup's time range.
	}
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

// findByLabels is find for the time of a head compaction. It uses a regular TSDB querier, which is slow,
// but covers the samples that are moving from the head to a block.
func (k *sampleLookup) findByLabels(lset labels.Labels, s sample) (lookupResult, error) {
	matchers := make([]*labels.Matcher, 0, lset.Len())
	lset.Range(func(l labels.Label) {
		matchers = append(matchers, &labels.Matcher{Type: labels.MatchEqual, Name: l.Name, Value: l.Value})
	})
	hints := &storage.SelectHints{Start: s.t, End: s.t}
	if k.orNewer {
		hints.End = math.MaxInt64
	}

	set := k.tracked.Select(context.Background(), false, hints, matchers...)
	for set.Next() {
		series := set.At()
		if !labels.Equal(series.Labels(), lset) {
			continue // The series has additional labels.
		}
		k.it = series.Iterator(k.it)
		if found, err := k.compareAt(k.it, s); found != foundNone || err != nil {
			return found, err
		}
	}
	return foundNone, set.Err()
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
