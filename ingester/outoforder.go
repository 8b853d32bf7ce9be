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

	"github.com/duramendb/duramen/internal/duration"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
)

type oooSample struct {
	sampleIndex
	ref storage.SeriesRef
	t   int64
}

// maxOOORounds bounds how often samples that Prometheus took are looked for. The first round finds them; more are needed only
// when Commit drops what Append took.
const maxOOORounds = 3

// settleOOO decides on the late samples once all others are committed: one that is held already is a success, one at
// whose timestamp another value is held is refused, and the rest is appended out of order.
//
// In a batch that is InOrderOnly, a sample is not stored if its series holds a sample at its time or
// later. It is a success if it equals the held sample or is a stale marker, and is rejected otherwise.
// The remaining samples are newer than their series but too old for the head's in-order window, such as
// the results of a rule that is hours behind.
func (p *pusher) settleOOO() error {
	var retry []oooSample
	for round := 0; len(p.ooo) > 0 || len(retry) > 0; round++ {
		late, err := p.resolveOOORefs(retry)
		if err != nil {
			return err
		}
		p.ooo = p.ooo[:0]
		if late, err = p.lookUp(late); err != nil {
			return err
		}
		if round == maxOOORounds {
			for _, s := range late {
				p.refuse(s.sampleIndex, ingesterapi.ReasonOutOfOrder, "the TSDB took the sample and did not keep it")
			}
			return nil
		}
		if retry, err = p.appendOOO(late); err != nil {
			return err
		}
	}
	return nil
}

// resolveOOORefs gives each late sample its series' reference and sorts all by series and time, keeping the batch's order
// among equals. By-reference series that are not there any more become stale.
func (p *pusher) resolveOOORefs(retry []oooSample) ([]oooSample, error) {
	index, err := p.instance.db.Head().Index()
	if err != nil {
		return nil, err
	}
	defer func() { _ = index.Close() }()
	app := p.instance.db.AppenderV2(context.Background())
	defer func() { _ = app.Rollback() }() // it holds nothing, so it logs nothing
	refOf, _ := app.(storage.GetRef)

	var (
		builder labels.ScratchBuilder
		out     = append(make([]oooSample, 0, len(p.ooo)+len(retry)), retry...)
		known   = map[int32]storage.SeriesRef{}
	)
	for _, at := range p.ooo {
		ref, ok := known[at.series]
		if !ok {
			s := &p.b.Series[at.series]
			if ref = storage.SeriesRef(p.r.Refs[at.series]); ref == 0 && refOf != nil {
				ref, _ = refOf.GetRef(s.Labels, s.Labels.Hash())
			}
			if s.Ref != 0 && errors.Is(index.Series(ref, &builder, nil), storage.ErrNotFound) {
				ref = 0
				if err := p.markCollected(int(at.series)); err != nil {
					return nil, err
				}
			}
			p.r.Refs[at.series], known[at.series] = uint64(ref), ref
		}
		if ref == 0 && p.b.Series[at.series].Ref != 0 {
			continue // stale as a whole
		}
		t, _, _, _, _ := p.at(at)
		out = append(out, oooSample{sampleIndex: at, ref: ref, t: t})
	}
	slices.SortStableFunc(out, func(a, b oooSample) int {
		place := 0
		if a.ref == 0 && b.ref == 0 { // series that are not in the head are told apart by their place
			place = cmp.Compare(a.series, b.series)
		}
		return cmp.Or(cmp.Compare(a.ref, b.ref), place, cmp.Compare(a.t, b.t))
	})
	return out, nil
}

// markCollected makes a series stale whose reference is unknown though no Append said so. That is right only when nothing of
// it was stored.
func (p *pusher) markCollected(series int) error {
	unsettled := p.b.Series[series].FloatsEnd + p.b.Series[series].HistogramsEnd
	if series > 0 {
		unsettled -= p.b.Series[series-1].FloatsEnd + p.b.Series[series-1].HistogramsEnd
	}
	for _, at := range p.ooo {
		if int(at.series) == series {
			unsettled--
		}
	}
	if unsettled != 0 {
		return errkind.Wrap(errkind.Unavailable, errSeriesCollected)
	}
	p.r.Stale = append(p.r.Stale, series)
	return nil
}

// lookUp settles what is held already and returns the rest.
func (p *pusher) lookUp(late []oooSample) (missing []oooSample, err error) {
	if len(late) == 0 {
		return nil, nil
	}
	lo, hi := int64(math.MaxInt64), int64(math.MinInt64)
	for i := range late {
		lo, hi = min(lo, late[i].t), max(hi, late[i].t)
	}
	if p.b.InOrderOnly {
		hi = math.MaxInt64
	}
	look, err := p.instance.openLookup(lo, hi)
	if err != nil {
		return nil, err
	}
	look.orNewer = p.b.InOrderOnly
	defer look.close()
	for _, s := range late {
		if n := len(missing); n > 0 && sameTime(missing[n-1], s) {
			missing = append(missing, s)
			continue
		}
		found, err := look.find(s.ref, p.b.Series[s.series].Labels, p.sampleAt(s.sampleIndex))
		if err != nil {
			return nil, fmt.Errorf("look up late sample: %w", err)
		}
		switch found {
		case heldEqual:
			p.stored(s.sampleIndex)
		case heldOther:
			p.refuse(s.sampleIndex, ingesterapi.ReasonDuplicate, detailDuplicate)
		case heldNewer:
			p.refuse(s.sampleIndex, ingesterapi.ReasonOutOfOrder, "the series has a newer sample")
		default:
			if s.appended {
				p.instance.tenant.ing.metrics.silentDrops.Inc()
			}
			missing = append(missing, s)
		}
	}
	return missing, nil
}

func sameTime(a, b oooSample) bool {
	return a.ref == b.ref && a.t == b.t && (a.ref != 0 || a.series == b.series)
}

// appendOOO appends late samples out of order and commits. Of those at one series and timestamp the first of the batch is
// tried. It returns the others when that was taken, to be judged against it.
func (p *pusher) appendOOO(late []oooSample) (retry []oooSample, err error) {
	if len(late) == 0 {
		return nil, nil
	}
	p.open()
	for len(late) > 0 {
		first, n := late[0], 1
		for n < len(late) && sameTime(first, late[n]) {
			n++
		}
		same := late[:n]
		late = late[n:]
		t, st, v, h, fh := p.at(first.sampleIndex)
		ref, err := p.app.Append(first.ref, p.b.Series[first.series].Labels, st, t, v, h, fh, storage.AOptions{})
		if ref != 0 {
			p.r.Refs[first.series] = uint64(ref)
			p.queued = append(p.queued, first.sampleIndex)
			p.highest = max(p.highest, t) // one that Commit dropped may be the newest
			retry = append(retry, same[1:]...)
			continue
		}
		if errors.Is(err, tsdb.ErrInvalidSample) && p.b.Series[first.series].Ref != 0 {
			return nil, errkind.Wrap(errkind.Unavailable, errSeriesCollected)
		}
		if p.instance.blockedByFutureSamples(t, err) {
			return nil, unavailable(errFutureSamples, time.Second)
		}
		reason, detail := p.refusalReason(t, err)
		if reason == "" {
			return nil, err
		}
		for _, s := range same {
			p.refuse(s.sampleIndex, reason, detail)
		}
	}
	p.instance.oooPending.Store(true)
	return retry, p.commit()
}

const detailDuplicate = "another value is held at this timestamp"

// refusalReason turns Prometheus's last word on a sample into the reason of a refusal, empty when it is none.
func (p *pusher) refusalReason(t int64, err error) (ingesterapi.Reason, string) {
	newest := p.instance.db.Head().MaxTime()
	window := duration.Text(p.instance.tenant.ing.limits.OutOfOrderWindow(p.instance.tenant.id))
	switch {
	case errors.Is(err, errSeriesLimit):
		return ingesterapi.ReasonSeriesLimit, err.Error()
	case errors.Is(err, storage.ErrTooOldSample), errors.Is(err, storage.ErrOutOfBounds):
		return ingesterapi.ReasonTooOld, fmt.Sprintf("sample is %s older than the tenant's newest, at %d ms; the out-of-order "+
			"window is %s", duration.Text(time.Duration(newest-t)*time.Millisecond), newest, window)
	case errors.Is(err, storage.ErrOutOfOrderSample):
		return ingesterapi.ReasonOutOfOrder, "sample is older than the series' newest; the out-of-order window is " + window
	case errors.Is(err, storage.ErrDuplicateSampleForTimestamp):
		return ingesterapi.ReasonDuplicate, detailDuplicate
	case errors.Is(err, tsdb.ErrInvalidSample):
		return ingesterapi.ReasonDuplicateLabel, err.Error()
	case errors.As(err, new(histogram.Error)):
		return ingesterapi.ReasonInvalidHistogram, err.Error()
	}
	return "", ""
}

type verdict uint8

const (
	heldNot verdict = iota
	heldEqual
	heldOther
	heldNewer // only with lookup.orNewer
)

type sample struct {
	t  int64
	v  float64
	h  *histogram.Histogram
	fh *histogram.FloatHistogram
}

// lookup finds single samples in everything that a tenant's TSDB holds. It sees what is committed, so the caller commits
// first and holds appendMu until it has acted on the answers.
//
// A series that is in the head is read by its reference, about 2 µs a sample: a retried request is 2,000 of them. That
// takes readers of the head that no one tracks, while Prometheus frees chunks under whoever is not tracked. Two things make it
// safe: the tracked querier, which any truncation that begins later waits for, and that no cut was under way once it was
// open. During a cut, and for what is in blocks, the tracked querier itself selects by labels, at about 30 µs.
type lookup struct {
	tracked storage.Querier
	direct  bool // no cut was under way: the head may be read by reference
	orNewer bool // newer samples of the series are found too
	index   tsdb.IndexReader
	chunks  tsdb.ChunkReader
	blocks  []*tsdb.Block

	metas   []chunks.Meta
	builder labels.ScratchBuilder
	it      chunkenc.Iterator
}

// openLookup begins lookups of samples with lo ≤ t ≤ hi. Close it soon: cuts wait for it.
func (l *tsdbInstance) openLookup(lo, hi int64) (*lookup, error) {
	q, err := l.db.Querier(lo, hi)
	if err != nil {
		return nil, err
	}
	return &lookup{
		tracked: q,
		direct:  !l.compacting.Load(),
		index:   tsdb.NewHeadAndOOOIndexReader(l.db.Head(), lo, lo, hi, 0),
		chunks:  tsdb.NewHeadAndOOOChunkReader(l.db.Head(), lo, hi, nil, nil, 0),
		blocks:  l.db.Blocks(),
	}, nil
}

func (k *lookup) close() { _ = k.tracked.Close() }

// find says what is held at s.t in the series with the reference or, when ref is 0, the label set. lset may be empty when
// there is a reference; errSeriesCollected then says that the series left the head.
func (k *lookup) find(ref storage.SeriesRef, lset labels.Labels, s sample) (verdict, error) {
	if ref == 0 {
		return k.selectSeries(lset, s)
	}
	err := k.index.Series(ref, &k.builder, &k.metas)
	if errors.Is(err, storage.ErrNotFound) {
		return k.selectSeries(lset, s)
	}
	if err != nil {
		return heldNot, err
	}
	inBlocks := func(b *tsdb.Block) bool { return (b.MinTime() <= s.t || k.orNewer) && s.t < b.MaxTime() }
	for _, m := range k.metas {
		if !k.direct || s.t < m.MinTime && !k.orNewer || s.t > m.MaxTime {
			continue
		}
		if found, err := k.inChunk(m, s); found != heldNot || err != nil {
			return found, err
		}
	}
	if k.direct && !slices.ContainsFunc(k.blocks, inBlocks) {
		return heldNot, nil
	}
	return k.selectSeries(k.builder.Labels(), s)
}

func (k *lookup) inChunk(m chunks.Meta, s sample) (verdict, error) {
	chunk, iterable, err := k.chunks.ChunkOrIterable(m)
	if errors.Is(err, storage.ErrNotFound) {
		return heldNot, nil // outside of the span
	}
	if err != nil {
		return heldNot, err
	}
	if chunk != nil {
		k.it = chunk.Iterator(k.it)
	} else {
		k.it = iterable.Iterator(k.it)
	}
	return k.compareAt(k.it, s)
}

// selectSeries asks the tracked querier, which covers head and blocks.
func (k *lookup) selectSeries(lset labels.Labels, s sample) (verdict, error) {
	if lset.IsEmpty() {
		return heldNot, errkind.Wrap(errkind.Unavailable, errSeriesCollected)
	}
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
			continue // it has more labels
		}
		k.it = series.Iterator(k.it)
		if found, err := k.compareAt(k.it, s); found != heldNot || err != nil {
			return found, err
		}
	}
	return heldNot, set.Err()
}

// compareAt says whether it has a sample at s.t and whether it equals s.
func (k *lookup) compareAt(it chunkenc.Iterator, s sample) (verdict, error) {
	kind := it.Seek(s.t)
	if kind == chunkenc.ValNone {
		return heldNot, it.Err()
	}
	if k.orNewer && s.stale() {
		return heldEqual, nil // Another rule continues the series.
	}
	if k.orNewer && it.AtT() != s.t {
		return heldNewer, nil
	}
	if it.AtT() != s.t {
		return heldNot, nil
	}
	if equalSamples(sampleOf(it, kind), s) {
		return heldEqual, nil
	}
	return heldOther, nil
}

// sampleOf returns the sample that it stands at, of the kind that Next or Seek said.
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

// equalSamples compares by type and bits. Stale markers are equal whatever their type, because Prometheus gives a marker the
// type of the series. Buckets that hold nothing do not count, because Prometheus adds them when the layout of a chunk grows.
func equalSamples(a, b sample) bool {
	if a.stale() || b.stale() {
		return a.stale() && b.stale()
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

func (s sample) stale() bool {
	switch {
	case s.h != nil:
		return value.IsStaleNaN(s.h.Sum)
	case s.fh != nil:
		return value.IsStaleNaN(s.fh.Sum)
	default:
		return value.IsStaleNaN(s.v)
	}
}
