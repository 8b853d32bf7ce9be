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
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/ingester/head/serieslimit"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/protocol/ingesterapi"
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
		// Series that are not in the head come last, and are distinguished by their position in the batch.
		if a.ref == 0 && b.ref == 0 {
			byEntry = cmp.Compare(a.series, b.series)
		}
		return cmp.Or(cmp.Compare(a.ref-1, b.ref-1), byEntry, cmp.Compare(a.t, b.t), a.position-b.position)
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

	if slices.ContainsFunc(pending, func(s oooSample) bool { return p.appender.inWindow(s.t) }) {
		if err := p.appender.requireOutOfOrder(); err != nil {
			return nil, err
		}
	}
	if len(p.b.Histograms) > 0 {
		if err := p.appender.measureHistograms(); err != nil {
			return nil, err
		}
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
			p.enqueue(ref, first.sampleIndex)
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

// inWindow reports whether t is in the out-of-order window. The caller must hold a.mu.
func (a *appender) inWindow(t int64) bool {
	newest := a.db.Head().MaxTime()
	return t >= newest || t >= newest-a.window.Milliseconds() // The maximum of an empty head would underflow.
}

// appendOOOSample appends one out-of-order sample, unless it exceeds a limit.
func (p *pusher) appendOOOSample(s oooSample) (storage.SeriesRef, error) {
	a, series := p.appender, &p.b.Series[s.series]
	t, st, v, h, fh := p.sampleFields(s.sampleIndex)
	// Append would leave an empty series, and the limits would hide this reason.
	if t < p.inOrderFrom && !a.inWindow(t) {
		return 0, storage.ErrTooOldSample
	}
	ref, stale := s.ref, sample{v: v, h: h, fh: fh}.isStale()
	if ref == 0 {
		ref = p.refOf(series) // An earlier sample may have created the series.
	}
	if err := a.limiter.Admit(ref, series.Labels, t, stale); err != nil {
		return 0, err
	}

	limited := s.histogram && a.histograms.budget > 0
	if limited {
		if err := a.admitHistograms(); err != nil {
			return 0, err
		}
	}
	ref, err := p.appendLimited(ref, series.Labels, st, t, v, h, fh, storage.AOptions{})
	if ref != 0 {
		a.limiter.Observe(ref, t, stale)
		if limited {
			a.histograms.ooo.Add(ref, &p.b.Histograms[s.index])
		}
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
		p.appender.newestRejected.Store(max(t, p.appender.newestRejected.Load()))
		if exceeded.ShortOfMemory {
			p.memoryErr = err
		}
		return exceeded.Reason, exceeded.Error()
	}
	if errors.Is(err, errHistogramsFull) {
		return ingesterapi.ReasonDeferred, err.Error()
	}

	newest := p.appender.db.Head().MaxTime()
	window := duration.Text(p.appender.tenant.ing.limits.For(p.appender.tenant.id).OutOfOrderTimeWindow)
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
