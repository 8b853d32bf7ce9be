package ruleresults

import (
	"context"
	"errors"

	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/metadata"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/distributor/remotewrite"
	"github.com/duramendb/duramen/internal/ingesterapi"
)

// errUnsupported is returned for data that rules never produce, such as exemplars and metadata.
var errUnsupported = errors.New("rule results can only be float or histogram samples")

// appender implements storage.Appender. It buffers the results of one rule evaluation until Commit.
type appender struct {
	appendable

	ctx     context.Context //nolint:containedctx // Commit takes no context.
	results []result
}

// result is one sample that a rule produced. It is a histogram sample if histogram.H or
// histogram.FH is set, and a float sample otherwise.
type result struct {
	labels    labels.Labels
	float     ingesterapi.Float
	histogram ingesterapi.Histogram
}

func (a *appender) add(r result) (storage.SeriesRef, error) {
	a.results = append(a.results, r)
	return 0, nil
}

// Append implements storage.Appender. It only buffers the sample, so errors are reported by Commit.
func (a *appender) Append(_ storage.SeriesRef, l labels.Labels, t int64, v float64) (storage.SeriesRef, error) {
	return a.add(result{labels: l, float: ingesterapi.Float{T: t, V: v}})
}

// AppendHistogram implements storage.Appender. It buffers a copy of the histogram.
func (a *appender) AppendHistogram(
	_ storage.SeriesRef, l labels.Labels, t int64, h *histogram.Histogram, fh *histogram.FloatHistogram,
) (storage.SeriesRef, error) {
	r := result{labels: l, histogram: ingesterapi.Histogram{T: t}}
	if h != nil {
		r.histogram.H = h.Copy()
	} else {
		r.histogram.FH = fh.Copy()
	}
	return a.add(r)
}

// Commit implements storage.Appender. It writes all buffered samples in one request. See
// Writer.Appendable for the errors.
func (a *appender) Commit() error {
	if len(a.results) == 0 {
		return nil
	}
	return a.write(a.ctx, a.results)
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

// addTo adds the result to a write request as a series with one sample. buffer is scratch space
// that is reused across calls.
func (r *result) addTo(to *remotewrite.Request, buffer *[]byte) error {
	b := (*buffer)[:0]
	r.labels.Range(func(l labels.Label) { b = remotewrite.AppendLabel(b, l.Name, l.Value) })
	*buffer = b

	lset, err := remotewrite.CopyToBuf(to, b)
	switch {
	case err != nil:
		return err
	case r.histogram.H != nil || r.histogram.FH != nil:
		err = to.AddHistogram(r.histogram)
	default:
		err = to.AddFloat(r.float)
	}
	if err != nil {
		return err
	}
	return to.EndSeries(lset)
}
