package distributor

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/distributor/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/tenant"
)

// parseLabels decodes the labels of one series or exemplar. The argument s locates them in the
// request body. The labels are neither sorted nor validated. Their strings point into the request
// body, and the returned slice is valid until the next call.
func (r *request) parseLabels(s remotewrite.Span) (ls []labels.Label, err error) {
	if r.format == format2 {
		ls, err = remotewrite.AppendLabels2(r.labels[:0], &r.Request, s)
	} else {
		ls, err = remotewrite.AppendLabels1(r.labels[:0], &r.Request, s)
	}
	r.labels = ls[:0]
	return ls, err
}

// labelValue returns the value of a label in a list that need not be sorted, or "".
func labelValue(ls []labels.Label, name string) string {
	if i := slices.IndexFunc(ls, func(l labels.Label) bool { return l.Name == name }); i >= 0 {
		return ls[i].Value
	}
	return ""
}

// preparedSeries is the result of applying a tenant's limits to the labels of a series.
type preparedSeries struct {
	// labels is valid until the next call of parseLabels. It is nil if the series is dropped or invalid.
	labels  []labels.Label
	source  hapair.Source
	dropped bool
	invalid *violation
}

// prepareSeries parses the labels of series i, and passes them to prepareLabels.
func (r *request) prepareSeries(i int, limits labelLimits) (preparedSeries, error) {
	ls, err := r.parseLabels(r.Labels[i])
	if err == nil {
		return r.prepareLabels(ls, limits)
	}
	if errors.Is(err, remotewrite.ErrTooManyLabels) {
		return preparedSeries{invalid: &violation{ingesterapi.ReasonTooManyLabels, err.Error()}}, nil
	}
	if _, ok := errors.AsType[*remotewrite.BadRefError](err); ok {
		return preparedSeries{invalid: &violation{reasonBadReference, err.Error()}}, nil
	}
	return preparedSeries{}, r.decodeError(err)
}

// prepareLabels turns the received labels of a series into its stored labels. It overwrites ls.
//
// The HA labels are read first, so that relabeling cannot disable deduplication. Validation runs late, so that a
// dropped series or label causes no rejection. A dropped series takes no part in the election of a leader.
func (r *request) prepareLabels(ls []labels.Label, limits labelLimits) (preparedSeries, error) {
	source := r.ha.sourceOf(ls)
	s, err := r.relabel(ls, limits)
	if err != nil || s.dropped || s.invalid != nil {
		return s, err
	}
	if r.rules.drop != nil && r.rules.drop.DropsSeries(s.labels) {
		return preparedSeries{dropped: true}, nil
	}

	ls, p := checkLabels(s.labels, limits)
	if p != nil && len(r.rules.relabeling) > 0 {
		p.text = "after metric_relabel_configs: " + p.text
	}
	if p == nil && source.Replica != "" {
		p = r.ha.checkSource(source)
		ls = slices.DeleteFunc(ls, func(l labels.Label) bool { return l.Name == r.ha.replicaLabel })
	}
	if p != nil {
		return preparedSeries{invalid: p}, nil
	}
	return preparedSeries{labels: ls, source: source}, nil
}

// buildLabels returns the stored labels of series i of the request. They are empty if the series is dropped.
// If the labels are invalid, p describes the problem, and only this series is rejected. A non-nil
// err means that the whole request is malformed or too large.
func (r *request) buildLabels(i int, limits labelLimits) (lset labels.Labels, p *violation, err error) {
	s, err := r.prepareSeries(i, limits)
	if err != nil || s.dropped || s.invalid != nil {
		return lset, s.invalid, err
	}
	if s.source.Replica != "" {
		if err := r.noteParsedSource(i, s.source); err != nil {
			return lset, nil, err
		}
	}
	lset, err = r.build(s.labels)
	return lset, nil, err
}

// build copies ls into a label set that shares no memory with the request body.
//
// It returns an error if the request's labels together exceed the maximum request size. The check
// is needed because remote write 2.0 can reference a string any number of times, so a small body
// can expand to very large labels.
func (r *request) build(ls []labels.Label) (labels.Labels, error) {
	r.builder.Reset()
	n := 0
	for _, l := range ls {
		n += len(l.Name) + len(l.Value) + 4
		r.builder.Add(l.Name, l.Value)
	}

	if r.builtBytes += n; r.builtBytes > r.maxBytes {
		return labels.Labels{}, r.tooLarge(fmt.Sprintf("labels have at least %d bytes", r.builtBytes))
	}
	if err := r.Charge(n); err != nil {
		return labels.Labels{}, err
	}
	return r.builder.Labels(), nil
}

// decodeError gives an encoding error the kind errkind.Invalid. A cancellation or an exceeded memory limit
// keeps its kind, so that the client can retry.
func (r *request) decodeError(err error) error {
	if _, malformed := errors.AsType[*remotewrite.Error](err); !malformed {
		return err
	}
	message := remotewrite.Message1
	if r.format == format2 {
		message = remotewrite.Message2
	}
	return errkind.New(errkind.Invalid, "decode request body as %s: %w", message, err)
}

// describe formats the labels of series i for an error message. Long names and values are
// truncated.
func (r *request) describe(i int) string {
	ls, err := r.parseLabels(r.Labels[i])
	if err != nil {
		return "series with undecodable labels"
	}

	var list []string
	for _, l := range ls[:min(len(ls), maxExample/2)] { // Further labels would be cut off.
		name := l.Name
		if !model.LegacyValidation.IsValidLabelName(name) || len(name) > maxQuotedBytes {
			name = quote(name)
		}
		list = append(list, name+"="+quote(l.Value))
	}
	return shorten("{"+strings.Join(list, ", ")+"}", maxExample/2)
}

// reject records that samples of series i are rejected. See rejections.add.
func (r *request) reject(reason ingesterapi.Reason, samples, i int, example func() string) {
	r.rejected.add(reason, samples, example)
	if r.listRejected && samples > 0 {
		r.rejectedSeries = append(r.rejectedSeries, int32(i))
	}
}

// rejectSeries records all samples of series i as rejected because of the series' labels.
func (r *request) rejectSeries(i int, reason ingesterapi.Reason) {
	floats, histograms, _ := r.Batch.Start(i)
	s := &r.Batch.Series[i]
	r.reject(reason, s.FloatsEnd-floats+s.HistogramsEnd-histograms, i, func() string {
		detail := "the labels were rejected by a tenant limit that has since changed"
		if s, err := r.prepareSeries(i, r.labelLimits()); err != nil {
			detail = err.Error()
		} else if s.invalid != nil {
			detail = s.invalid.text
		}
		return r.describe(i) + ": " + detail
	})
}

// needsFilter reports whether a write request may contain data that must be removed before it is
// sent to ingesters. Such data is a rejected series, an empty series or a sample with an
// out-of-range timestamp. The result is always true for a request with histograms or exemplars,
// because they have not been validated yet.
func (r *request) needsFilter() bool {
	b := &r.Batch
	if len(b.Histograms)+len(r.Exemplars) > 0 || r.ha.mixed {
		return true
	}
	for i := range b.Floats {
		if t := b.Floats[i].T; t > r.maxT || t < r.minT {
			return true
		}
	}

	floats := 0
	for i := range b.Series {
		if b.Series[i].FloatsEnd == floats || r.dispositions[i] == dropped {
			return true
		}
		floats = b.Series[i].FloatsEnd
	}
	return false
}

// oldestTimestamp is the earliest time that the query API accepts, in milliseconds since the Unix
// epoch. Older samples are rejected, because they could never be queried. In addition, a timestamp
// near math.MinInt64 overflows the TSDB's time bounds. If it were a tenant's first sample, all
// later samples would be rejected as too old.
const oldestTimestamp = (math.MinInt64/1000 + 62135596801) * 1000

// oldestUploadTimestamp is the start of 1971. A current timestamp in too large a unit, such as seconds
// instead of milliseconds, is read as a time in 1970. The out-of-order window does not catch that mistake
// for a new tenant, because the window is relative to the tenant's newest sample.
const oldestUploadTimestamp = 365 * 24 * 60 * 60 * 1000

// rejectTimestamp reports whether t is outside the accepted time range. If so, it records one
// rejected sample of series i.
func (r *request) rejectTimestamp(i int, t int64) bool {
	switch {
	case r.timeUnit != "" && (t < r.minT || t/100 > r.maxT): // Units differ by a factor of 1000 or more.
		reason := ingesterapi.ReasonTooOld
		if t > r.maxT {
			reason = ingesterapi.ReasonTooFarInFuture
		}
		r.reject(reason, 1, i, func() string {
			return fmt.Sprintf("%s: the timestamp is in the year %d; send timestamps in %s",
				r.describe(i), time.UnixMilli(t).UTC().Year(), r.timeUnit)
		})
	case t > r.maxT:
		r.hasFutureSamples = true
		r.reject(ingesterapi.ReasonTooFarInFuture, 1, i, func() string {
			return fmt.Sprintf("%s: timestamp %s is too far in the future, the latest accepted timestamp is %s "+
				"(limit creation_grace_period is %s); %s", r.describe(i), formatTimestamp(t), formatTimestamp(r.maxT),
				duration.Text(r.limits.CreationGracePeriod), tenant.RaiseHint)
		})
	case t < r.minT:
		r.reject(ingesterapi.ReasonTooOld, 1, i, func() string {
			return fmt.Sprintf("%s: timestamp %d ms is before the earliest supported timestamp, %d ms",
				r.describe(i), t, int64(oldestTimestamp))
		})
	default:
		return false
	}
	return true
}

func formatTimestamp(t int64) string {
	if at := time.UnixMilli(t).UTC(); at.Year() >= 1 && at.Year() <= 9999 {
		return at.Format("2006-01-02T15:04:05.000Z")
	}
	return strconv.FormatInt(t, 10)
}

// filter removes rejected series, invalid samples and empty series from the batch, and adds the
// valid exemplars. It works in place and preserves the order.
func (r *request) filter() error {
	b := &r.Batch
	maxBuckets := r.limits.MaxNativeHistogramBuckets
	limits := r.labelLimits()
	var (
		f, h, e    int // read positions: floats, histograms, exemplars
		nf, nh, ns int // write positions: floats, histograms, series
	)
	r.filtered, r.origin = true, r.origin[:0]
	for i := range b.Series {
		s := b.Series[i]
		if r.dispositions[i] == dropped {
			f, h, e = s.FloatsEnd, s.HistogramsEnd, s.ExemplarsEnd
			continue
		}

		before := nf + nh + len(b.Exemplars)
		hasSamples := f < s.FloatsEnd || h < s.HistogramsEnd
		for ; f < s.FloatsEnd; f++ {
			if r.ha.mixed && r.dropStandbySample(i, b.Floats[f].T, Counts{Floats: 1}) {
				continue
			}
			if !r.rejectTimestamp(i, b.Floats[f].T) {
				b.Floats[nf] = b.Floats[f]
				nf++
			}
		}
		for ; h < s.HistogramsEnd; h++ {
			if r.ha.mixed && r.dropStandbySample(i, b.Histograms[h].T, Counts{Histograms: 1}) {
				continue
			}
			if !r.rejectTimestamp(i, b.Histograms[h].T) && !r.rejectHistogram(i, &b.Histograms[h], maxBuckets) {
				b.Histograms[nh] = b.Histograms[h]
				nh++
			}
		}
		for ; e < s.ExemplarsEnd; e++ {
			if r.ha.mixed && r.dropStandbySample(i, r.Exemplars[e].T, Counts{Exemplars: 1}) {
				continue
			}
			if err := r.addExemplar(&r.Exemplars[e], limits); err != nil {
				return err
			}
		}

		if nf+nh+len(b.Exemplars) == before {
			r.dispositions[i] = dropped
			continue
		}
		r.bareExemplars = r.bareExemplars || !hasSamples
		s.FloatsEnd, s.HistogramsEnd, s.ExemplarsEnd = nf, nh, len(b.Exemplars)
		b.Series[ns] = s
		ns++
		r.origin = append(r.origin, int32(i))
	}

	clear(b.Series[ns:])
	clear(b.Histograms[nh:])
	b.Series, b.Floats, b.Histograms = b.Series[:ns], b.Floats[:nf], b.Histograms[:nh]
	return nil
}

// originOf returns the position in the remote write request of the j-th series that is forwarded to
// the ingester. The positions differ if some series were filtered out.
func (r *request) originOf(j int) int {
	if r.filtered {
		return int(r.origin[j])
	}
	return j
}

// rejectHistogram reports whether the histogram h is invalid or has too many buckets. If so, it
// records one rejected sample of series i. It records a warning if h fits only at a lower resolution.
func (r *request) rejectHistogram(i int, h *ingesterapi.Histogram, maxBuckets int) bool {
	sent := schemaOf(h)
	p := checkHistogram(h, maxBuckets)
	if p != nil {
		r.reject(p.reason, 1, i, func() string {
			return r.describe(i) + " at " + formatTimestamp(h.T) + ": " + p.text
		})
	} else if stored := schemaOf(h); stored < min(sent, histogram.ExponentialSchemaMax) {
		r.Warn(warningReducedResolution, func() string {
			return fmt.Sprintf("%s is stored with schema %d instead of %d, limit max_native_histogram_buckets is %d; "+
				"PromQL reads a return to a higher schema as a counter reset", r.describe(i), stored, sent, maxBuckets)
		})
	}
	return p != nil
}

// addExemplar adds an exemplar to the batch. An exemplar with invalid labels or a timestamp out of
// range is dropped and counted. It does not fail the request, because exemplars are stored on a
// best-effort basis.
func (r *request) addExemplar(e *remotewrite.Exemplar, limits labelLimits) error {
	if err := r.canceled(); err != nil {
		return err
	}
	lset, usable, err := r.exemplarLabels(e.Labels, limits)
	if err != nil {
		return err
	}
	if usable && e.T <= r.maxT && e.T >= oldestTimestamp {
		r.Batch.Exemplars = append(r.Batch.Exemplars, ingesterapi.Exemplar{T: e.T, V: e.V, Labels: lset})
	} else {
		r.d.metrics.dropped.WithLabelValues("exemplar").Inc()
	}
	return nil
}

func (r *request) exemplarLabels(s remotewrite.Span, limits labelLimits) (lset labels.Labels, usable bool, err error) {
	ls, err := r.parseLabels(s)
	switch {
	case err != nil && r.format == format1 && !errors.Is(err, remotewrite.ErrTooManyLabels):
		return lset, false, r.decodeError(err)
	case err != nil: // A reference is outside the symbol table, or there are too many labels.
		if r.badReference == "" && !errors.Is(err, remotewrite.ErrTooManyLabels) {
			r.badReference = "an exemplar was skipped: " + err.Error()
		}
		return lset, false, nil
	}
	ls, p := checkPairs(ls, limits)
	if p != nil {
		return lset, false, nil
	}
	lset, err = r.build(ls)
	return lset, true, err
}
