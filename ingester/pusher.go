package ingester

import (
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

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// sampleIndex identifies a sample in a batch. series is an index into Batch.Series. index is an
// index into Batch.Floats, or into Batch.Histograms if histogram is set.
type sampleIndex struct {
	series, index int32
	histogram     bool
	appended      bool // true if an earlier Append has accepted the sample
}

// pusher holds the state of one write request to a tenant's TSDB. Each TSDB reuses one pusher and
// its buffers. As a result, appending a float sample to a series whose numeric ID is known does not
// allocate. See BenchmarkPush.
type pusher struct {
	appender *appender
	ctx      context.Context //nolint:containedctx // It is set only during a push.
	b        *ingesterapi.Batch
	r        *ingesterapi.PushResult
	began    time.Time

	tx     storage.AppenderV2 // open from the first sample until the commit, otherwise nil
	seen   seenTable          // last timestamp of each series in the open appender
	queued []sampleIndex      // samples in the open appender
	// ooo holds the samples that are not the newest of their series. handleOOO processes them after
	// the last commit.
	ooo []sampleIndex
	// lowest and highest bound the in-order timestamps in the open appender.
	lowest, highest int64
	histograms      pendingHistograms

	outcomes   []outcome            // see outcomeOf; nil if neither the batch nor the TSDB has origins
	rejections map[rejectionKey]int // index of each entry in the push result
	// appendedBefore and wblFailuresBefore are the values of the TSDB's counters when the appender
	// was opened.
	appendedBefore, wblFailuresBefore int64
	futureLimit                       int64 // later timestamps are too far in the future
	memoryErr                         error // set if a series was rejected for lack of memory
	inOrderFrom                       int64 // the open appender rejects earlier timestamps as in-order samples
}

// rejectionKey groups the rejected samples in the response to a write. Samples are reported
// together if they belong to the same series and were rejected for the same reason.
type rejectionKey struct {
	series int32
	reason ingesterapi.Reason
}

// begin prepares the pusher for a new batch.
func (p *pusher) begin(ctx context.Context, b *ingesterapi.Batch, r *ingesterapi.PushResult) {
	p.ctx = ctx
	p.b, p.r = b, r
	now := p.appender.tenant.ing.now()
	p.began = now
	p.appender.limiter.Begin(now)
	p.histograms.deferred, p.futureLimit = nil, now.Add(maxClockSkew).UnixMilli()
	p.seen.reserve(len(b.Series))
	r.TSDBEpoch = p.appender.inst.tsdbEpoch
	r.Refs = slices.Grow(r.Refs[:0], len(b.Series))[:len(b.Series)]
	clear(r.Refs)
}

// maxPooledSamples limits the capacity of the buffers that a pusher keeps between batches.
const maxPooledSamples = 256 << 10

// end cleans up after a push, so that p can be reused. It rolls back the TSDB appender if one is
// still open, clears the pointers to the pushed samples, and frees oversized buffers.
func (p *pusher) end() {
	if p.tx != nil {
		if err := p.tx.Rollback(); err != nil && p.appender.broken == nil {
			_ = p.appender.fail(err) // Rollback writes new series to the WAL, so the WAL may now have a torn record.
		}
		p.tx = nil
	}

	if t := p.appender.tenant; p.memoryErr != nil {
		p.appender.shortOfMemoryAt.Store(t.ing.now().UnixMilli())
		t.ing.raise(health.SeriesLackMemory, t.id, 0, p.memoryErr.Error())
	}
	p.ctx, p.b, p.r, p.outcomes, p.memoryErr = nil, nil, nil, nil, nil
	if p.queued, p.ooo = p.queued[:0], p.ooo[:0]; cap(p.queued)+cap(p.ooo) > maxPooledSamples {
		p.queued, p.ooo, p.histograms.samples = nil, nil, nil
	}
	clear(p.rejections)
}

// run appends the in-order samples of the batch, then the out-of-order samples, and then the
// exemplars.
func (p *pusher) run() error {
	floats, histograms := 0, 0
	for i := range p.b.Series {
		s := &p.b.Series[i]
		if err := p.appendSeries(i, floats, histograms); err != nil {
			return err
		}
		floats, histograms = s.FloatsEnd, s.HistogramsEnd
	}

	if err := p.commit(); err != nil {
		return err
	}
	if len(p.ooo) > 0 {
		if err := p.handleOOO(); err != nil {
			return err
		}
	}
	return p.storeExemplars()
}

// openAppender starts a new TSDB appender. It also saves the current values of the TSDB's counters.
// The commit method compares against them to detect samples that Prometheus dropped silently.
func (p *pusher) openAppender() {
	p.tx = p.appender.db.AppenderV2(context.Background())
	p.inOrderFrom = math.MinInt64
	if from, ok := p.appender.db.Head().AppendableMinValidTime(); ok {
		p.inOrderFrom = from
	}
	p.seen.clear()
	if sums := p.appender.sums; sums != nil {
		sums.Begin(p.began)
	}
	p.histograms.samples = p.histograms.samples[:0]
	p.lowest, p.highest = math.MaxInt64, math.MinInt64
	p.appendedBefore, p.wblFailuresBefore = p.appender.counters.Appended(), p.appender.counters.WBLFailures()
}

// refOf returns the reference of s, or 0 if s is a new series. It opens the appender if necessary.
func (p *pusher) refOf(s *ingesterapi.Series) storage.SeriesRef {
	if p.tx == nil {
		p.openAppender()
	}
	ref := storage.SeriesRef(s.Ref)
	if ref == 0 {
		if g, ok := p.tx.(storage.GetRef); ok {
			ref, _ = g.GetRef(s.Labels, s.Labels.Hash())
		}
	}
	return ref
}

// appendSeries appends the samples of the batch's i-th series in timestamp order. The "floats"
// argument is the index of the series' first sample in Batch.Floats, and "histograms" is the
// corresponding index in Batch.Histograms.
func (p *pusher) appendSeries(i, floats, histograms int) error {
	s := &p.b.Series[i]
	if s.Ref != 0 && p.b.TSDBEpoch != p.appender.inst.tsdbEpoch {
		p.r.Stale = append(p.r.Stale, i)
		return nil
	}

	// The reference shows whether the series occurred earlier in this batch. It also saves
	// Append from hashing the labels.
	ref := p.refOf(s)

	oooBefore, appliedAny := len(p.ooo), false
	for floats < s.FloatsEnd || histograms < s.HistogramsEnd {
		// Try to append every sample in order first.
		at := sampleIndex{series: int32(i)}
		if histograms == s.HistogramsEnd ||
			(floats < s.FloatsEnd && p.b.Floats[floats].T <= p.b.Histograms[histograms].T) {
			at.index = int32(floats)
			floats++
		} else {
			at.index, at.histogram = int32(histograms), true
			histograms++
		}

		newRef, err := p.appendSample(ref, s.Labels, at)
		if err == nil {
			ref, appliedAny = newRef, true
			continue
		}
		if errors.Is(err, tsdb.ErrInvalidSample) && s.Ref != 0 {
			// The reference is unknown. The client will resend the whole series with labels, so
			// none of its samples may be counted.
			if appliedAny {
				return errkind.Wrap(errkind.Unavailable, errSeriesCollected)
			}
			p.ooo = p.ooo[:oooBefore]
			p.undoRejections(i)
			p.r.Stale = append(p.r.Stale, i)
			return nil
		}
		if err := p.handleAppendError(at, err); err != nil {
			p.r.Refs[i] = uint64(ref) // for checkOrigins
			return err
		}
	}
	p.r.Refs[i] = uint64(ref)
	return nil
}

// appendSample appends one sample to the TSDB, without allowing out-of-order ingestion. It returns
// the TSDB's reference for the series. An error can mean either that only this sample was rejected,
// or that the whole push has failed.
func (p *pusher) appendSample(ref storage.SeriesRef, lset labels.Labels, at sampleIndex) (storage.SeriesRef, error) {
	t, st, v, h, fh := p.sampleFields(at)
	if err := p.checkFuture(t); err != nil {
		return 0, err
	}
	if t < p.inOrderFrom && ref == 0 {
		return 0, storage.ErrOutOfBounds // Append would leave an empty series, even if the sample is too old.
	}
	stale := sample{v: v, h: h, fh: fh}.isStale()
	if t >= p.inOrderFrom {
		if err := p.appender.limiter.Admit(ref, lset, t, stale); err != nil {
			return 0, err
		}
	}

	if at.histogram && p.histograms.needsCommit(ref != 0 && p.seen.find(ref).epoch == p.seen.epoch) {
		if err := p.commitPart(); err != nil {
			return 0, err
		}
	}

	var known *seenEntry
	if ref != 0 {
		if known = p.seen.find(ref); known.epoch == p.seen.epoch && (t <= known.t || known.stale) {
			// Append checks a sample only against committed data, and Commit silently drops a
			// sample that is not newer than its predecessor in the same appender. Commit may also
			// convert a stale marker into a histogram, which moves it behind the other samples. In
			// both cases, commit the earlier samples first.
			if err := p.commitPart(); err != nil {
				return 0, err
			}
			known = p.seen.find(ref)
		}
	}

	var newRef storage.SeriesRef
	var err error
	if at.histogram {
		newRef, err = p.appendHistogram(ref, lset, at.index)
	} else { // A float cannot enlarge its series.
		newRef, err = p.tx.Append(ref, lset, st, t, v, nil, nil, storage.AOptions{RejectOutOfOrder: true})
	}
	if err == nil && newRef == 0 {
		err = errors.New("TSDB append returned no series reference")
	}
	if err != nil {
		return 0, err
	}

	p.appender.limiter.Observe(newRef, t, stale)
	if newRef != ref || known == nil {
		known = p.seen.find(newRef)
	}
	*known = seenEntry{ref: newRef, t: t, epoch: p.seen.epoch, stale: stale && !at.histogram}
	p.enqueue(newRef, at)
	p.lowest, p.highest = min(p.lowest, t), max(p.highest, t)
	return newRef, nil
}

func (p *pusher) sampleAt(at sampleIndex) sample {
	t, st, v, h, fh := p.sampleFields(at)
	return sample{t: t, st: st, v: v, h: h, fh: fh}
}

// sampleFields returns the timestamp, the start timestamp and the value of a sample of the batch.
func (p *pusher) sampleFields(at sampleIndex) (
	t, st int64, v float64, h *histogram.Histogram, fh *histogram.FloatHistogram,
) {
	if at.histogram {
		s := &p.b.Histograms[at.index]
		return s.T, s.ST, 0, s.H, s.FH
	}
	s := &p.b.Floats[at.index]
	return s.T, s.ST, s.V, nil, nil
}

// handleAppendError handles the TSDB's error for one appended sample. If the sample is too old, out
// of order or a duplicate, it is saved for a second attempt as an out-of-order sample. Other
// invalid samples are rejected individually. An unexpected error is returned and fails the whole
// write request.
func (p *pusher) handleAppendError(at sampleIndex, err error) error {
	if errors.Is(err, storage.ErrOutOfOrderSample) || errors.Is(err, storage.ErrTooOldSample) ||
		errors.Is(err, storage.ErrOutOfBounds) || errors.Is(err, storage.ErrDuplicateSampleForTimestamp) {
		p.ooo = append(p.ooo, at)
		return nil
	}

	t, _, _, _, _ := p.sampleFields(at)
	reason, detail := p.rejectionReason(t, err)
	if reason == "" {
		return err
	}
	p.reject(at, reason, detail)
	return nil
}

// commit commits the open appender and counts its samples as stored.
//
// Prometheus' Commit can drop samples that Append has accepted, without reporting which. If that
// happens, this method counts none of the samples yet. It queues them all for handleOOO, the
// out-of-order path, which checks each sample individually.
func (p *pusher) commit() error {
	if p.tx == nil {
		return nil
	}

	a := p.appender
	if err := a.checkTruncation(p.lowest, p.highest); err != nil {
		return err
	}

	err := p.tx.Commit()
	p.tx = nil
	kept := int(a.counters.Appended() - p.appendedBefore) // Even a failed Commit may have stored samples.
	if a.sums != nil {
		a.sums.Commit(kept)
	}
	p.countCommit()
	if err != nil {
		return a.fail(fmt.Errorf("commit: %w", err))
	}
	if a.counters.WBLFailures() != p.wblFailuresBefore {
		return a.fail(errWBL)
	}

	p.countMergedHistograms()
	a.lowestSinceCompaction = min(a.lowestSinceCompaction, p.lowest)
	a.advance(p.lowest, p.highest)

	if kept != len(p.queued) {
		for _, at := range p.queued {
			at.appended = true
			p.ooo = append(p.ooo, at)
		}
		p.queued = p.queued[:0]
		return nil
	}

	for _, at := range p.queued {
		p.markStored(at)
	}
	p.queued = p.queued[:0]
	return nil
}

// commitPart commits the open appender and opens the next one, unless the push is canceled. A batch can
// need one commit per sample, and can then take many seconds.
func (p *pusher) commitPart() error {
	if err := p.commit(); err != nil {
		return err
	}
	if err := p.canceled(); err != nil {
		return err
	}
	p.openAppender()
	return nil
}

// maxUncancelableSamples is the size up to which a batch is so cheap that stopping it gains nothing.
const maxUncancelableSamples = 64

// canceled returns the error of the push's context, unless the batch is small.
func (p *pusher) canceled() error {
	if len(p.b.Floats)+len(p.b.Histograms) <= maxUncancelableSamples {
		return nil
	}
	return p.ctx.Err()
}

// markStored increments the number of stored floats or histograms that the ingester reports for the
// current write.
func (p *pusher) markStored(at sampleIndex) {
	p.setOutcome(at, outcomeNew)
	if at.histogram {
		p.r.Histograms++
	} else {
		p.r.Floats++
	}
}

// reject records in the push result that a sample was rejected. Rejections are grouped by series
// and reason, and each group keeps only the first "detail" message.
func (p *pusher) reject(at sampleIndex, reason ingesterapi.Reason, detail string) {
	key := rejectionKey{at.series, reason}
	i, ok := p.rejections[key]
	t, _, _, _, _ := p.sampleFields(at)
	if !ok {
		if p.rejections == nil {
			p.rejections = map[rejectionKey]int{}
		}
		i = len(p.r.Rejected)
		p.rejections[key] = i
		p.r.Rejected = append(p.r.Rejected, ingesterapi.Rejection{
			Series: int(at.series), Reason: reason, Timestamp: t, Detail: detail,
		})
	}

	entry := &p.r.Rejected[i]
	entry.Timestamp = min(entry.Timestamp, t)
	if at.histogram {
		entry.Histograms++
		entry.Samples = append(entry.Samples, ^at.index)
	} else {
		entry.Floats++
		entry.Samples = append(entry.Samples, at.index)
	}
}

// undoRejections removes the rejected samples of the given series from the push result. The series
// must be the one that is currently being appended, so its rejections are the last entries.
func (p *pusher) undoRejections(series int) {
	for n := len(p.r.Rejected); n > 0 && p.r.Rejected[n-1].Series == series; n-- {
		delete(p.rejections, rejectionKey{int32(series), p.r.Rejected[n-1].Reason})
		p.r.Rejected = p.r.Rejected[:n-1]
	}
}
