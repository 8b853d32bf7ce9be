package distributor

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/distributor/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
)

// parseLabels returns labels as they were sent, as views of the body; they are valid until the next call.
func (r *request) parseLabels(s remotewrite.Span) (ls []labels.Label, err error) {
	if r.format == format2 {
		ls, err = remotewrite.AppendLabels2(r.labels[:0], &r.Request, s)
	} else {
		ls, err = remotewrite.AppendLabels1(r.labels[:0], r.Buf, s)
	}
	r.labels = ls[:0]
	return ls, err
}

// buildLabels parses, validates and builds the labels of series i. An error means that the whole request is malformed or
// needs too much memory.
func (r *request) buildLabels(i int, limits labelLimits) (lset labels.Labels, p *problem, err error) {
	ls, err := r.parseLabels(r.Labels[i])
	if err == nil {
		if ls, p = checkLabels(ls, limits); p == nil {
			lset, err = r.build(ls)
		}
		return lset, p, err
	}
	var badRef *remotewrite.BadRefError
	if errors.As(err, &badRef) {
		return lset, &problem{reasonBadReference, err.Error()}, nil
	}
	return lset, nil, r.malformed(err)
}

// build makes a label set that shares nothing with the body.
//
// A request of format 2.0 names a symbol as often as it likes, so that a small body can stand for labels of any size.
// All labels of a request together may take as much as a body of format 1.0 could carry.
func (r *request) build(ls []labels.Label) (labels.Labels, error) {
	r.builder.Reset()
	n := 0
	for _, l := range ls {
		n += len(l.Name) + len(l.Value) + 4
		r.builder.Add(l.Name, l.Value)
	}
	if r.built += n; r.built > r.limit {
		return labels.Labels{}, errkind.New(errkind.TooLarge,
			"the labels of the request take more than %d bytes, the limit max_request_bytes", r.limit)
	}
	if err := r.Charge(n); err != nil {
		return labels.Labels{}, err
	}
	return r.builder.Labels(), nil
}

func (r *request) malformed(err error) error {
	message := remotewrite.Message1
	if r.format == format2 {
		message = remotewrite.Message2
	}
	return errkind.New(errkind.Invalid, "the body is not a %s: %w", message, err)
}

// describe names series i for an example in an answer.
func (r *request) describe(i int) string {
	ls, err := r.parseLabels(r.Labels[i])
	if err != nil {
		return "a series without readable labels"
	}
	var list []string
	for _, l := range ls {
		name := l.Name
		if !model.LegacyValidation.IsValidLabelName(name) || len(name) > maxShown {
			name = show(name)
		}
		list = append(list, name+"="+show(l.Value))
	}
	return shorten("{"+strings.Join(list, ", ")+"}", maxExample/2)
}

// refuseSeries counts the samples of series i, whose labels are refused.
func (r *request) refuseSeries(i int, reason ingesterapi.Reason) {
	floats, histograms, _ := r.Batch.Start(i)
	s := &r.Batch.Series[i]
	r.refused.add(reason, s.FloatsEnd-floats+s.HistogramsEnd-histograms, i, func() string {
		why := "refused by a limit that has changed since"
		ls, err := r.parseLabels(r.Labels[i])
		if err != nil {
			why = err.Error()
		} else if _, p := checkLabels(ls, r.labelLimits()); p != nil {
			why = p.text
		}
		return r.describe(i) + ": " + why
	})
}

// needsFilter reports whether something may have to be taken out of the batch: whole series, samples at impossible times,
// histograms that are inconsistent, series without anything.
func (r *request) needsFilter() bool {
	b := &r.Batch
	if len(b.Histograms)+len(r.Exemplars) > 0 {
		return true
	}
	for i := range b.Floats {
		if t := b.Floats[i].T; t > r.maxT || t < oldestTimestamp {
			return true
		}
	}
	floats := 0
	for i := range b.Series {
		if b.Series[i].FloatsEnd == floats || r.fates[i] == gone {
			return true
		}
		floats = b.Series[i].FloatsEnd
	}
	return false
}

// oldestTimestamp is the first time that the query API can name, in milliseconds since the Unix epoch. What is older
// could never be read, and near the end of the integers it wraps a TSDB's bounds around: as a tenant's first sample it
// would make every later one too old.
const oldestTimestamp = (math.MinInt64/1000 + 62135596801) * 1000

// refuseTime reports whether t is outside what is accepted now, and counts the sample of series i if so.
func (r *request) refuseTime(i int, t int64) bool {
	switch {
	case t > r.maxT:
		r.ahead = true
		r.refused.add(ingesterapi.ReasonTooFarInFuture, 1, i, func() string {
			return fmt.Sprintf("%s: %s is ahead of the newest time accepted now, %s (limit future_tolerance)",
				r.describe(i), timeText(t), timeText(r.maxT))
		})
	case t < oldestTimestamp:
		r.refused.add(ingesterapi.ReasonTooOld, 1, i, func() string {
			return fmt.Sprintf("%s: %d ms is before the oldest time that a query can name, %d ms", r.describe(i), t,
				int64(oldestTimestamp))
		})
	default:
		return false
	}
	return true
}

func timeText(t int64) string {
	if at := time.UnixMilli(t).UTC(); at.Year() >= 1 && at.Year() <= 9999 {
		return at.Format("2006-01-02T15:04:05.000Z")
	}
	return strconv.FormatInt(t, 10)
}

// filter takes out of the batch what cannot be stored, and builds the exemplars. Order is kept.
func (r *request) filter() error {
	b, maxBuckets, limits := &r.Batch, r.d.limits.MaxHistogramBuckets(r.tenant.id), r.labelLimits()
	var (
		f, h, e    int // read
		nf, nh, ns int // written
	)
	r.filtered, r.origin = true, r.origin[:0]
	for i := range b.Series {
		s := b.Series[i]
		if r.fates[i] == gone {
			f, h, e = s.FloatsEnd, s.HistogramsEnd, s.ExemplarsEnd
			continue
		}
		before := nf + nh + len(b.Exemplars)
		hasSamples := f < s.FloatsEnd || h < s.HistogramsEnd
		for ; f < s.FloatsEnd; f++ {
			if !r.refuseTime(i, b.Floats[f].T) {
				b.Floats[nf] = b.Floats[f]
				nf++
			}
		}
		for ; h < s.HistogramsEnd; h++ {
			if !r.refuseTime(i, b.Histograms[h].T) && !r.refuseHistogram(i, &b.Histograms[h], maxBuckets) {
				b.Histograms[nh] = b.Histograms[h]
				nh++
			}
		}
		for ; e < s.ExemplarsEnd; e++ {
			if err := r.addExemplar(&r.Exemplars[e], limits); err != nil {
				return err
			}
		}
		if nf+nh+len(b.Exemplars) == before {
			r.fates[i] = gone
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

// originOf returns which series of the body series j of the batch was.
func (r *request) originOf(j int) int {
	if r.filtered {
		return int(r.origin[j])
	}
	return j
}

// refuseHistogram reports whether a histogram of series i cannot be stored, and counts it if so.
func (r *request) refuseHistogram(i int, h *ingesterapi.Histogram, maxBuckets int) bool {
	p := checkHistogram(h, maxBuckets)
	if p != nil {
		r.refused.add(p.reason, 1, i, func() string { return r.describe(i) + " at " + timeText(h.T) + ": " + p.text })
	}
	return p != nil
}

// addExemplar adds an exemplar to the batch. One that cannot be used is dropped and counted; it never fails the request, since an
// exemplar is not covered by what an answer promises.
func (r *request) addExemplar(e *remotewrite.Exemplar, limits labelLimits) error {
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
	case err != nil && r.format == format1:
		return lset, false, r.malformed(err)
	case err != nil: // A reference that names no symbol.
		return lset, false, nil
	}
	ls, p := checkPairs(ls, limits)
	if p != nil {
		return lset, false, nil
	}
	lset, err = r.build(ls)
	return lset, true, err
}
