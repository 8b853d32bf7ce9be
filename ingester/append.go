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
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/tracing"
)

// truncationWait bounds how long a push waits for the end of a cut. What waits behind it fills a buffer that all tenants share.
const truncationWait = time.Second

// Push stores a batch of one tenant and fills r, which is complete when the error is nil. With an error nothing of the
// batch counts as stored, though parts of it may be: sending it again is safe at any time, for a sample that is held
// already is a success. The batch is read until Push returns; label sets and histograms are kept.
//
// Kinds of errors: Unavailable while starting, stopping, out of disk space or after a failed write of the tenant; Invalid for
// an ID that cannot name a tenant; Gone for a tenant that is to be deleted. Safe for concurrent use; pushes of one tenant
// follow one another.
func (i *Ingester) Push(ctx context.Context, tenantID string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
	ctx, span := tracing.Start(ctx, "ingester.push")
	err := i.push(ctx, tenantID, b, r)
	endPushSpan(span, tenantID, r, err)
	return err
}

func (i *Ingester) push(ctx context.Context, tenantID string, b *ingesterapi.Batch, r *ingesterapi.PushResult) (err error) {
	r.Reset()
	begin := time.Now()
	if err := i.serving(); err != nil {
		return err
	}
	i.pushing.Add(1) // before readOnly is asked: once that is set and no push is counted, there will be none
	defer i.pushing.Add(-1)
	if i.readOnly.Load() {
		return unavailable(errReadOnly, time.Second)
	}
	write := i.writes.Begin() // Only now: starting, stopping and draining are not faults.
	defer func() { write.End(tenantID, err) }()
	if err := i.free.check(); err != nil {
		return err
	}
	if err := i.tenantDeletions.refuse(tenantID); err != nil {
		return err
	}
	t, err := i.tenants.getOrCreate(tenantID)
	if err != nil {
		return err
	}
	err = i.pushTo(ctx, t, b, r)
	if errors.Is(err, errFutureSamples) {
		t.waitReopened(ctx)
		err = i.pushTo(ctx, t, b, r)
	}
	if err != nil {
		return err
	}
	rate := &t.rate
	if b.InOrderOnly {
		rate = &t.ruleRate
	}
	rate.Add(r.Floats+r.Histograms, i.now())
	i.metrics.count(b, r, i.cfg.StartTimestamps)
	i.metrics.pushSeconds.Observe(time.Since(begin).Seconds())
	return nil
}

func (i *Ingester) pushTo(ctx context.Context, t *tenantDB, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
	l, err := t.acquire(ctx)
	if err != nil {
		return err
	}
	defer l.release()
	if n := t.metadata.put(b.Metadata, i.limits.MaxMetadata(t.id), i.now()); n > 0 {
		i.metrics.metadataFull.Add(float64(n))
	}
	err = l.append(ctx, b, r)
	if errors.Is(err, errTruncating) {
		// Parts of the batch may be committed. To append it again is as safe as for a sender: what is held already is a success.
		wait, cancel := context.WithTimeout(ctx, truncationWait)
		defer cancel()
		select {
		case l.compactLock <- struct{}{}: // the truncation is over
			err = l.append(ctx, b, r)
			<-l.compactLock
		case <-wait.Done():
			err = unavailable(err, time.Second)
		}
	}
	if err != nil {
		return err
	}
	// In order to be acknowledged a sample must be durable, and one that was held before may still be on its way.
	if err := i.wal.Committed(ctx, t.dir); err != nil {
		return err
	}
	if l.needsCompaction() && l.compactionWanted.CompareAndSwap(false, true) {
		wake(i.compactionWake)
	}
	return nil
}

func (m *metrics) count(b *ingesterapi.Batch, r *ingesterapi.PushResult, storesST bool) {
	m.samples.WithLabelValues("float").Add(float64(r.Floats))
	m.samples.WithLabelValues("histogram").Add(float64(r.Histograms))
	m.exemplars.Add(float64(r.Exemplars))
	for i := range r.Refused {
		m.refused.WithLabelValues(string(r.Refused[i].Reason)).Add(float64(r.Refused[i].Floats + r.Refused[i].Histograms))
	}
	if storesST {
		return
	}
	n := 0
	for i := range b.Floats {
		if b.Floats[i].ST != 0 {
			n++
		}
	}
	for i := range b.Histograms {
		if b.Histograms[i].ST != 0 {
			n++
		}
	}
	m.startTimes.Add(float64(n))
}

// append runs the batch under the tenant's append lock, from the first AppenderV2 to the last Commit.
func (l *tsdbInstance) append(ctx context.Context, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
	l.lockAppend(ctx)
	defer l.appendMu.Unlock()
	_, span := tracing.Start(ctx, "ingester.append")
	defer span.End()
	if l.broken != nil {
		return unavailable(errReopening, time.Second)
	}
	if err := l.applyLimits(len(b.Exemplars) > 0); err != nil {
		return errkind.Wrap(errkind.Unavailable, err)
	}
	if !l.logsRecorded {
		if err := l.recordLogs(); err != nil {
			return l.fail(fmt.Errorf("update inventory: %w", err))
		}
	}
	p := &l.push
	p.begin(b, r)
	defer p.end()
	err := p.run()
	if err == nil {
		l.lastAppend.Store(l.tenant.ing.now().UnixMilli())
		return nil
	}
	r.Reset()
	if errors.Is(err, errFutureSamples) {
		l.tenant.emptyHead(l)
	}
	return err
}

// fail ends the instance for a failed write: what follows in the log cannot be trusted. The caller holds appendMu.
func (l *tsdbInstance) fail(err error) error {
	l.broken = err
	l.tenant.fail(l, err)
	return unavailable(err, time.Second)
}

// sampleIndex names a sample of a batch: the series' index, and the sample's in Floats or, when histogram is set, Histograms.
type sampleIndex struct {
	series, index int32
	histogram     bool
	appended      bool // Append took it before
}

// pusher is the state of one push. It belongs to the instance and keeps its memory: a push of floats by reference allocates
// nothing per sample (BenchmarkPush).
type pusher struct {
	instance *tsdbInstance
	b        *ingesterapi.Batch
	r        *ingesterapi.PushResult

	app    storage.AppenderV2 // open between the first sample and a commit, else nil
	seen   seenTable          // what the open appender holds, by series
	queued []sampleIndex      // the samples that the open appender holds
	ooo    []sampleIndex      // samples that are not newest in their series: settled after the last commit
	// lowest and highest are the timestamps that the open appender took in order.
	lowest, highest int64

	refusals map[refusalKey]int // index into r.Refused
	// keptBefore and wblBefore are Prometheus's counts before the open appender: samples kept, out-of-order log writes failed.
	keptBefore, wblBefore int64
	futureLimit           int64 // no sample may be newer
}

type refusalKey struct {
	series int32
	reason ingesterapi.Reason
}

func (p *pusher) begin(b *ingesterapi.Batch, r *ingesterapi.PushResult) {
	p.b, p.r = b, r
	p.futureLimit = p.instance.tenant.ing.now().Add(maxClockSkew).UnixMilli()
	p.seen.reserve(len(b.Series))
	r.TSDBEpoch = p.instance.tsdbEpoch
	r.Refs = slices.Grow(r.Refs[:0], len(b.Series))[:len(b.Series)]
	clear(r.Refs)
}

// maxKeptSamples is for how many samples a tenant keeps room between batches.
const maxKeptSamples = 256 << 10

// end drops references into the batch and whatever an oversized batch made large.
func (p *pusher) end() {
	if p.app != nil {
		if err := p.app.Rollback(); err != nil && p.instance.broken == nil {
			_ = p.instance.fail(err) // Rollback logs the series that the appender created: the log is torn
		}
		p.app = nil
	}
	p.b, p.r = nil, nil
	if p.queued, p.ooo = p.queued[:0], p.ooo[:0]; cap(p.queued)+cap(p.ooo) > maxKeptSamples {
		p.queued, p.ooo = nil, nil
	}
	clear(p.refusals)
}

func (p *pusher) run() error {
	floats, histograms := 0, 0
	for i := range p.b.Series {
		s := &p.b.Series[i]
		if err := p.series(i, floats, histograms); err != nil {
			return err
		}
		floats, histograms = s.FloatsEnd, s.HistogramsEnd
	}
	if err := p.commit(); err != nil {
		return err
	}
	if len(p.ooo) > 0 {
		if err := p.settleOOO(); err != nil {
			return err
		}
	}
	return p.storeExemplars()
}

func (p *pusher) open() {
	p.app = p.instance.db.AppenderV2(context.Background())
	p.seen.clear()
	p.lowest, p.highest = math.MaxInt64, math.MinInt64
	p.keptBefore, p.wblBefore = p.instance.counters.Appended(), p.instance.counters.WBLFailures()
}

// series appends the samples of one occurrence of a series in the order of their timestamps. floats and histograms are
// where they begin in the batch.
func (p *pusher) series(i, floats, histograms int) error {
	s := &p.b.Series[i]
	if s.Ref != 0 && p.b.TSDBEpoch != p.instance.tsdbEpoch {
		p.r.Stale = append(p.r.Stale, i)
		return nil
	}
	if p.app == nil {
		p.open()
	}
	ref := storage.SeriesRef(s.Ref)
	if ref == 0 {
		// The reference tells whether the series occurred before in this batch. Append by reference then hashes no labels.
		if g, ok := p.app.(storage.GetRef); ok {
			ref, _ = g.GetRef(s.Labels, s.Labels.Hash())
		}
	}
	lateBefore, appliedAny := len(p.ooo), false
	for floats < s.FloatsEnd || histograms < s.HistogramsEnd {
		// First every sample is tried as the newest of its series.
		at := sampleIndex{series: int32(i)}
		if histograms == s.HistogramsEnd ||
			(floats < s.FloatsEnd && p.b.Floats[floats].T <= p.b.Histograms[histograms].T) {
			at.index = int32(floats)
			floats++
		} else {
			at.index, at.histogram = int32(histograms), true
			histograms++
		}
		newRef, err := p.sample(ref, s.Labels, at)
		if err == nil {
			ref, appliedAny = newRef, true
			continue
		}
		if errors.Is(err, tsdb.ErrInvalidSample) && s.Ref != 0 {
			// The reference is unknown. Nothing of the series may count, so that all of it can be sent again.
			if appliedAny {
				return errkind.Wrap(errkind.Unavailable, errSeriesCollected)
			}
			p.ooo = p.ooo[:lateBefore]
			p.forgetRefusals(i)
			p.r.Stale = append(p.r.Stale, i)
			return nil
		}
		if err := p.classify(at, err); err != nil {
			return err
		}
	}
	p.r.Refs[i] = uint64(ref)
	return nil
}

// sample appends one sample and returns the series' reference, or Prometheus's error, or an error that ends the push.
func (p *pusher) sample(ref storage.SeriesRef, lset labels.Labels, at sampleIndex) (storage.SeriesRef, error) {
	t, st, v, h, fh := p.at(at)
	if err := p.checkFuture(t); err != nil {
		return 0, err
	}
	var known *seenEntry
	if ref != 0 {
		if known = p.seen.find(ref); known.epoch == p.seen.epoch && (t <= known.t || known.stale) {
			// Prometheus judges each sample against what is committed, and Commit drops in silence what then does not fit: the
			// second of two samples that do not ascend. A stale marker may become a histogram in Commit and then lands
			// behind the others. So what came before is committed first.
			if err := p.commit(); err != nil {
				return 0, err
			}
			p.open()
			known = p.seen.find(ref)
		}
	}
	newRef, err := p.app.Append(ref, lset, st, t, v, h, fh, storage.AOptions{RejectOutOfOrder: true})
	if err == nil && newRef == 0 {
		err = errors.New("append returned no reference")
	}
	if err != nil {
		return 0, err
	}
	if newRef != ref || known == nil {
		known = p.seen.find(newRef)
	}
	*known = seenEntry{ref: newRef, t: t, epoch: p.seen.epoch, stale: !at.histogram && value.IsStaleNaN(v)}
	p.queued = append(p.queued, at)
	p.lowest, p.highest = min(p.lowest, t), max(p.highest, t)
	return newRef, nil
}

func (p *pusher) sampleAt(at sampleIndex) sample {
	t, _, v, h, fh := p.at(at)
	return sample{t: t, v: v, h: h, fh: fh}
}

func (p *pusher) at(at sampleIndex) (t, st int64, v float64, h *histogram.Histogram, fh *histogram.FloatHistogram) {
	if at.histogram {
		s := &p.b.Histograms[at.index]
		return s.T, s.ST, 0, s.H, s.FH
	}
	s := &p.b.Floats[at.index]
	return s.T, s.ST, s.V, nil, nil
}

// classify decides what an error of Append means for the sample: late, refused, or the end of the push.
func (p *pusher) classify(at sampleIndex, err error) error {
	if errors.Is(err, storage.ErrOutOfOrderSample) || errors.Is(err, storage.ErrTooOldSample) ||
		errors.Is(err, storage.ErrOutOfBounds) || errors.Is(err, storage.ErrDuplicateSampleForTimestamp) {
		p.ooo = append(p.ooo, at)
		return nil
	}
	t, _, _, _, _ := p.at(at)
	reason, detail := p.refusalReason(t, err)
	if reason == "" {
		return err
	}
	p.refuse(at, reason, detail)
	return nil
}

// commit ends the open appender and counts what it held as stored. When Prometheus kept fewer than it took, all of them are
// looked up: equal samples that were held already are fine, others were dropped.
func (p *pusher) commit() error {
	if p.app == nil {
		return nil
	}
	l := p.instance
	if err := l.checkTruncation(p.lowest, p.highest); err != nil {
		return err
	}
	err := p.app.Commit()
	p.app = nil
	p.count() // whatever became of it
	if err != nil {
		return l.fail(fmt.Errorf("commit: %w", err))
	}
	if l.counters.WBLFailures() != p.wblBefore {
		return l.fail(errWBL)
	}
	l.lowestSinceCut = min(l.lowestSinceCut, p.lowest)
	l.maxTime.Store(max(l.maxTime.Load(), p.highest))
	kept := l.counters.Appended() - p.keptBefore
	if int(kept) != len(p.queued) {
		for _, at := range p.queued {
			at.appended = true
			p.ooo = append(p.ooo, at)
		}
		p.queued = p.queued[:0]
		return nil
	}
	for _, at := range p.queued {
		p.stored(at)
	}
	p.queued = p.queued[:0]
	return nil
}

func (p *pusher) stored(at sampleIndex) {
	if at.histogram {
		p.r.Histograms++
	} else {
		p.r.Floats++
	}
}

func (p *pusher) refuse(at sampleIndex, reason ingesterapi.Reason, detail string) {
	key := refusalKey{at.series, reason}
	i, ok := p.refusals[key]
	t, _, _, _, _ := p.at(at)
	if !ok {
		if p.refusals == nil {
			p.refusals = map[refusalKey]int{}
		}
		i = len(p.r.Refused)
		p.refusals[key] = i
		p.r.Refused = append(p.r.Refused, ingesterapi.Refusal{
			Series: int(at.series), Reason: reason, Timestamp: t, Detail: detail,
		})
	}
	ref := &p.r.Refused[i]
	ref.Timestamp = min(ref.Timestamp, t)
	if at.histogram {
		ref.Histograms++
		ref.Samples = append(ref.Samples, ^at.index)
	} else {
		ref.Floats++
		ref.Samples = append(ref.Samples, at.index)
	}
}

// forgetRefusals takes back the refusals of the series that is being appended: they are the newest.
func (p *pusher) forgetRefusals(series int) {
	for n := len(p.r.Refused); n > 0 && p.r.Refused[n-1].Series == series; n-- {
		delete(p.refusals, refusalKey{int32(series), p.r.Refused[n-1].Reason})
		p.r.Refused = p.r.Refused[:n-1]
	}
}

// seenTable remembers the last timestamp of each series that the open appender holds. It is an open-addressing table that
// is emptied by counting the epoch up, so that it costs neither an allocation nor a sweep per push.
type seenTable struct {
	entries []seenEntry // a power of two, at most half full
	epoch   uint32
}

type seenEntry struct {
	ref   storage.SeriesRef
	t     int64
	epoch uint32
	stale bool // the last sample is a float stale marker
}

func (s *seenTable) reserve(n int) {
	size := 64
	for size < 2*n {
		size *= 2
	}
	if len(s.entries) < size || len(s.entries) > 64*size {
		s.entries, s.epoch = make([]seenEntry, size), 0
	}
	s.clear()
}

func (s *seenTable) clear() {
	if s.epoch++; s.epoch == 0 {
		clear(s.entries)
		s.epoch = 1
	}
}

// find returns the entry of ref, or a free one, of another epoch, to fill for it. It holds until another one is filled.
func (s *seenTable) find(ref storage.SeriesRef) *seenEntry {
	mask := uint64(len(s.entries) - 1)
	for i := uint64(ref) * 0x9E3779B97F4A7C15 >> 20 & mask; ; i = (i + 1) & mask {
		if e := &s.entries[i]; e.epoch != s.epoch || e.ref == ref {
			return e
		}
	}
}
