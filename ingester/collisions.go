package ingester

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/ingester/origins"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

const detailCollision = "another point with an equal value has taken this millisecond; aggregate such points, or " +
	"give each sender its own labels"

var errOnlyOutOfOrder = errors.New("series has no in-order sample")

// outcome is the result of appending a sample.
type outcome uint8

const (
	outcomeNotStored outcome = iota
	outcomeNew
	outcomeRepeated
)

// openOrigins creates the history of a TSDB.
func (a *appender) openOrigins() {
	t := a.tenant
	a.origins = origins.New(a.writers, t.dir, a.db.Head().MaxTime(), t.ing.opts.Accounts, t.id)
	a.reportStreamFiles()
}

// reportStreamFiles publishes the error of the history. No sample depends on its files, so pushes continue.
func (a *appender) reportStreamFiles() {
	err := a.origins.Err()
	if failedBefore := a.streamFilesFailing.Swap(err != nil); err != nil && !failedBefore {
		a.tenant.ing.log.Error("accessing the stream files failed", "tenant", a.tenant.id, "err", err)
	}
}

// prepareOrigins runs before the first append. It adds the converted series of the head to the history.
func (p *pusher) prepareOrigins() error {
	history := p.appender.origins
	if !p.b.HasOrigins && history.IsEmpty() {
		return nil
	}
	p.outcomes = make([]outcome, len(p.b.Floats)+len(p.b.Histograms))

	for i := range p.b.Series {
		s := &p.b.Series[i]
		if s.Ref != 0 && p.b.TSDBEpoch != p.appender.inst.tsdbEpoch || !p.isConverted(i) {
			continue
		}
		ref := p.refOf(s)
		if ref == 0 || history.Has(uint64(ref)) {
			continue
		}
		if err := p.canceled(); err != nil {
			return err
		}
		switch newest, err := newestTimestamp(p.appender.db.Head(), ref); {
		case err == nil:
			history.Adopt(uint64(ref), newest, newest)
		case errors.Is(err, errOnlyOutOfOrder):
			history.Adopt(uint64(ref), math.MinInt64, p.appender.db.Head().MaxOOOTime())
		case !errors.Is(err, storage.ErrNotFound):
			return fmt.Errorf("read the newest sample of a series: %w", err)
		}
	}
	return nil
}

// isConverted reports whether the batch's i-th series belongs in the history. A sender uses labels before it
// uses a reference, so a series with a reference was already looked up.
func (p *pusher) isConverted(i int) bool {
	s := &p.b.Series[i]
	return p.b.HasOrigins && p.hasOrigin(i) || s.Ref == 0 && p.appender.origins.WasConverted(s.Labels)
}

// hasOrigin reports whether a sample of the batch's i-th series has an origin.
func (p *pusher) hasOrigin(i int) bool {
	f, h, _ := p.b.Start(i)
	floats, histograms := p.b.Floats[f:p.b.Series[i].FloatsEnd], p.b.Histograms[h:p.b.Series[i].HistogramsEnd]
	return slices.ContainsFunc(floats, func(s ingesterapi.Float) bool { return s.Origin != 0 }) ||
		slices.ContainsFunc(histograms, func(s ingesterapi.Histogram) bool { return s.Origin != 0 })
}

// newestTimestamp returns the time of the last in-order sample of a series. The errors include
// errOnlyOutOfOrder and storage.ErrNotFound.
func newestTimestamp(head *tsdb.Head, ref storage.SeriesRef) (int64, error) {
	index, err := head.Index()
	if err != nil {
		return 0, err
	}
	var metas []chunks.Meta
	if err := errors.Join(index.Series(ref, &labels.ScratchBuilder{}, &metas), index.Close()); err != nil {
		return 0, err
	}
	if len(metas) == 0 {
		return 0, errOnlyOutOfOrder
	}
	last := metas[len(metas)-1]
	if last.MaxTime != math.MaxInt64 {
		return last.MaxTime, nil
	}

	// The index does not reveal the end of the open chunk.
	reader, err := head.Chunks()
	if err != nil {
		return 0, err
	}
	_, _, newest, err := reader.(tsdb.ChunkReaderWithCopy).ChunkOrIterableWithCopy(last)
	return newest, errors.Join(err, reader.Close())
}

// setOutcome records the outcome of a sample for checkOrigins.
func (p *pusher) setOutcome(at sampleIndex, o outcome) {
	if p.outcomes != nil {
		*p.outcomeOf(at) = o
	}
}

func (p *pusher) outcomeOf(at sampleIndex) *outcome {
	if at.histogram {
		return &p.outcomes[len(p.b.Floats)+int(at.index)]
	}
	return &p.outcomes[at.index]
}

// markRepeated counts a sample that equals a stored sample as stored.
func (p *pusher) markRepeated(s oooSample) {
	p.markStored(s.sampleIndex)
	// Commit drops repetitions of the newest sample of a series without reporting which, so an appended sample
	// may be new. The history recognizes these repetitions itself.
	if !s.appended {
		p.setOutcome(s.sampleIndex, outcomeRepeated)
	}
}

// checkOrigins runs after the last commit. It rejects the samples that only look like a retry, and adds the
// warnings to the result. It must also run after a failure, so that a retry finds the committed samples.
func (p *pusher) checkOrigins() {
	if p.outcomes == nil {
		return
	}
	// A batch can combine several requests, so the first sample of a new series may have no origin.
	history := p.appender.origins
	for i, ref := range p.r.Refs {
		if ref != 0 && p.isConverted(i) && !history.Has(ref) {
			history.Adopt(ref, math.MinInt64, math.MinInt64)
		}
	}

	for i := range p.b.Series {
		f, h, _ := p.b.Start(i)
		for ; f < p.b.Series[i].FloatsEnd; f++ {
			s := &p.b.Floats[f]
			p.checkOrigin(sampleIndex{series: int32(i), index: int32(f)}, s.T, s.Origin, &p.r.Floats)
		}
		for ; h < p.b.Series[i].HistogramsEnd; h++ {
			s, at := &p.b.Histograms[h], sampleIndex{series: int32(i), index: int32(h), histogram: true}
			p.checkOrigin(at, s.T, s.Origin, &p.r.Histograms)
		}
	}
	history.EndBatch()
	p.appender.reportStreamFiles()
}

// checkOrigin checks one sample. stored is the count of the result that includes the sample.
func (p *pusher) checkOrigin(at sampleIndex, t int64, origin ingesterapi.Origin, stored *int) {
	o := *p.outcomeOf(at)
	if o == outcomeNotStored {
		return
	}

	var finding origins.Finding
	if ref := p.r.Refs[at.series]; ref != 0 {
		finding = p.appender.origins.Record(ref, t, origin, o == outcomeRepeated)
	} else if origin != 0 || p.appender.origins.WasConverted(p.b.Series[at.series].Labels) {
		finding.Warning = ingesterapi.WarningUnverifiedRetry // The equal sample is in a block.
	}
	if finding.Lost {
		*stored--
		p.reject(at, ingesterapi.ReasonDuplicate, detailCollision)
	}
	if finding.Warning == "" {
		return
	}
	// A batch can combine several requests, so each series needs its own warnings.
	w := ingesterapi.Warning{Series: int(at.series), Reason: finding.Warning}
	if n := len(p.r.Warnings); n == 0 || p.r.Warnings[n-1] != w {
		p.r.Warnings = append(p.r.Warnings, w)
	}
}
