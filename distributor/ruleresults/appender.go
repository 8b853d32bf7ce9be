package ruleresults

import (
	"context"
	"errors"

	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/metadata"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
)

// errUnsupported is returned for data that rules never produce, such as exemplars and metadata.
var errUnsupported = errors.New("rule results can only be float or histogram samples")

// appender implements storage.Appender. It buffers the results of one rule evaluation until Commit.
type appender struct {
	appendable

	ctx     context.Context //nolint:containedctx // Commit takes no context.
	results []remotewrite.Sample
}

func (a *appender) add(r remotewrite.Sample) (storage.SeriesRef, error) {
	a.results = append(a.results, r)
	return 0, nil
}

// Append implements storage.Appender. It only buffers the sample, so errors are reported by Commit.
func (a *appender) Append(_ storage.SeriesRef, l labels.Labels, t int64, v float64) (storage.SeriesRef, error) {
	return a.add(remotewrite.Sample{Labels: l, T: t, V: v})
}

// AppendHistogram implements storage.Appender. It buffers a copy of the histogram.
func (a *appender) AppendHistogram(
	_ storage.SeriesRef, l labels.Labels, t int64, h *histogram.Histogram, fh *histogram.FloatHistogram,
) (storage.SeriesRef, error) {
	r := remotewrite.Sample{Labels: l, T: t}
	if h != nil {
		r.H = h.Copy()
	} else {
		r.FH = fh.Copy()
	}
	return a.add(r)
}

// Commit implements storage.Appender. It writes all buffered samples in one request. See
// Writer.Appendable for the errors.
func (a *appender) Commit() error {
	if len(a.results) == 0 {
		return nil
	}
	return a.writer.Write(a.ctx, a.tenant, a.results)
}

// Rollback implements storage.Appender.
func (a *appender) Rollback() error {
	a.results = nil
	return nil
}

// SetOptions implements storage.Appender. It ignores the options, because out-of-order rule results
// are always rejected.
func (a *appender) SetOptions(*storage.AppendOptions) {}

// AppendExemplar implements storage.Appender. It always returns an error, because rules produce no
// exemplars.
func (a *appender) AppendExemplar(storage.SeriesRef, labels.Labels, exemplar.Exemplar) (storage.SeriesRef, error) {
	return 0, errUnsupported
}

// AppendHistogramSTZeroSample implements storage.Appender. Rules do not call it, and it always
// returns an error.
func (a *appender) AppendHistogramSTZeroSample(
	storage.SeriesRef, labels.Labels, int64, int64, *histogram.Histogram, *histogram.FloatHistogram,
) (storage.SeriesRef, error) {
	return 0, errUnsupported
}

// AppendSTZeroSample implements storage.Appender. Rules do not call it, and it always returns an
// error.
func (a *appender) AppendSTZeroSample(storage.SeriesRef, labels.Labels, int64, int64) (storage.SeriesRef, error) {
	return 0, errUnsupported
}

// UpdateMetadata implements storage.Appender. Rules do not call it, and it always returns an error.
func (a *appender) UpdateMetadata(storage.SeriesRef, labels.Labels, metadata.Metadata) (storage.SeriesRef, error) {
	return 0, errUnsupported
}
