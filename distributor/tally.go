package distributor

import (
	"fmt"
	"slices"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// tally records the outcome of the samples of a payload. All later stages add to it.
type tally struct {
	*payload

	labeler *labeler // describes rejected series

	sent         Counts
	stored       Counts
	deduplicated Counts // dropped because they come from a standby HA replica
	listed       Counts // dropped by the limit drop_series or metric_relabel_configs
	rejected     rejections

	listRejected     bool // see Upload.ListRejected
	rejectedSeries   []int32
	hasFutureSamples bool // true if a sample timestamp was after maxT

	// bareExemplars is set if a series of the batch has exemplars and no samples.
	bareExemplars        bool
	unconfirmedExemplars int
	badReference         string // see WriteResult.BadReference
}

// reset clears t and keeps its buffers.
func (t *tally) reset() {
	clear(t.rejected)
	*t = tally{rejected: t.rejected[:0]}
}

// countSent counts the contents of the decoded payload, and the samples that its converter has rejected.
func (t *tally) countSent() {
	t.sent = Counts{len(t.Batch.Floats), len(t.Batch.Histograms), len(t.Exemplars)}
	for _, s := range t.Skipped {
		t.sent.Floats += s.Samples
		t.rejected.add(s.Reason, s.Samples, func() string { return s.Example })
		t.hasFutureSamples = t.hasFutureSamples || s.Reason == ingesterapi.ReasonTooFarInFuture
	}
	t.tenant.received.Add(float64(t.sent.Samples()))
}

// reject records that samples of series i are rejected. See rejections.add.
func (t *tally) reject(reason ingesterapi.Reason, samples, i int, example func() string) {
	t.rejected.add(reason, samples, example)
	if t.listRejected && samples > 0 {
		t.rejectedSeries = append(t.rejectedSeries, int32(i))
	}
}

// rejectSeries records all samples of series i as rejected because of the series' labels.
func (t *tally) rejectSeries(i int, reason ingesterapi.Reason) {
	floats, histograms, _ := t.Batch.Start(i)
	s := &t.Batch.Series[i]
	t.reject(reason, s.FloatsEnd-floats+s.HistogramsEnd-histograms, i, func() string {
		detail := "the labels were rejected by a tenant limit that has since changed"
		if s, err := t.labeler.prepareSeries(i, t.labelLimits()); err != nil {
			detail = err.Error()
		} else if s.invalid != nil {
			detail = s.invalid.text
		}
		return t.labeler.describe(i) + ": " + detail
	})
}

// countListed records that the tenant's limits drop the data of series i.
func (t *tally) countListed(i int) {
	floats, histograms, exemplars := t.Batch.Start(i)
	s := &t.Batch.Series[i]
	t.listed = t.listed.plus(Counts{s.FloatsEnd - floats, s.HistogramsEnd - histograms, s.ExemplarsEnd - exemplars})
}

// warnAbout adds an ingester's warning about series i to the request.
func (t *tally) warnAbout(i int, reason string) {
	switch reason {
	case ingesterapi.WarningMergedStreams:
		t.WarnMerged(func() string { return t.labeler.describe(i) })
	case ingesterapi.WarningUnverifiedRetry:
		t.Warn(reason, func() string {
			return t.labeler.describe(i) + " already has an equal sample in the same millisecond; unless this " +
				"request is a retry, one of the points is lost"
		})
	}
}

// takeDeferred removes the deferred samples from t.rejected. If there are any, it returns a retryable error.
func (t *tally) takeDeferred() error {
	for i, f := range t.rejected {
		if f.Reason == ingesterapi.ReasonDeferred {
			t.rejected = slices.Delete(t.rejected, i, i+1)
			return ingesterapi.DeferredError(fmt.Sprintf("%d samples, for example %s", f.Samples, f.Example))
		}
	}
	return nil
}

// result returns the outcome of a request that has ended with err.
func (t *tally) result(err error) WriteResult {
	v := WriteResult{
		Sent: t.sent, Stored: t.stored, Deduplicated: t.deduplicated, Dropped: t.listed,
		Rejected: slices.Clone(t.rejected), RejectedSeries: t.rejectedSeries, Warnings: t.Warnings,
		BadReference: t.badReference,
	}
	if err == nil && t.bareExemplars && t.limits.MaxExemplarsPerUser > 0 {
		v.DroppedExemplars = t.stored.Exemplars+t.unconfirmedExemplars < len(t.Batch.Exemplars)
	}
	return v
}
