package distributor

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// sampleFilter removes everything from the batch that the earlier stages have dropped, and validates the
// remaining samples and exemplars.
type sampleFilter struct {
	*payload

	labeler  *labeler
	resolver *resolver
	dedup    *deduplicator
	tally    *tally

	filtered bool    // true if run was called, so series indexes must be mapped through origin
	origin   []int32 // index in the body of each series of the batch
}

// isNeeded reports whether a write request may contain data that must be removed before it is
// sent to ingesters. Such data is a rejected series, an empty series or a sample with an
// out-of-range timestamp. The result is always true for a request with histograms or exemplars,
// because they have not been validated yet.
func (sf *sampleFilter) isNeeded() bool {
	b := &sf.Batch
	if len(b.Histograms)+len(sf.Exemplars) > 0 || sf.dedup.mixed {
		return true
	}
	minT, maxT := sf.minT, sf.maxT
	for i := range b.Floats {
		if t := b.Floats[i].T; t > maxT || t < minT {
			return true
		}
	}

	floats, dispositions := 0, sf.resolver.dispositions
	for i := range b.Series {
		if b.Series[i].FloatsEnd == floats || dispositions[i] == dropped {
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
func (sf *sampleFilter) rejectTimestamp(i int, t int64) bool {
	switch {
	case sf.timeUnit != "" && (t < sf.minT || t/100 > sf.maxT): // Units differ by a factor of 1000 or more.
		reason := ingesterapi.ReasonTooOld
		if t > sf.maxT {
			reason = ingesterapi.ReasonTooFarInFuture
		}
		sf.tally.reject(reason, 1, i, func() string {
			return fmt.Sprintf("%s: the timestamp is in the year %d; send timestamps in %s",
				sf.labeler.describe(i), time.UnixMilli(t).UTC().Year(), sf.timeUnit)
		})
	case t > sf.maxT:
		sf.tally.hasFutureSamples = true
		sf.tally.reject(ingesterapi.ReasonTooFarInFuture, 1, i, func() string {
			return fmt.Sprintf("%s: timestamp %s is too far in the future, the latest accepted timestamp is %s "+
				"(limit creation_grace_period is %s); %s", sf.labeler.describe(i), formatTimestamp(t),
				formatTimestamp(sf.maxT), duration.Text(sf.limits.CreationGracePeriod), tenant.RaiseHint)
		})
	case t < sf.minT:
		sf.tally.reject(ingesterapi.ReasonTooOld, 1, i, func() string {
			return fmt.Sprintf("%s: timestamp %d ms is before the earliest supported timestamp, %d ms",
				sf.labeler.describe(i), t, int64(oldestTimestamp))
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

// run removes rejected series, invalid samples and empty series from the batch, and adds the
// valid exemplars. It works in place and preserves the order.
func (sf *sampleFilter) run() error {
	b := &sf.Batch
	maxBuckets := sf.limits.MaxNativeHistogramBuckets
	limits := sf.labelLimits()
	var (
		f, h, e    int // read positions: floats, histograms, exemplars
		nf, nh, ns int // write positions: floats, histograms, series
	)
	sf.filtered, sf.origin = true, sf.origin[:0]
	for i := range b.Series {
		s := b.Series[i]
		if sf.resolver.dispositions[i] == dropped {
			f, h, e = s.FloatsEnd, s.HistogramsEnd, s.ExemplarsEnd
			continue
		}

		before := nf + nh + len(b.Exemplars)
		hasSamples := f < s.FloatsEnd || h < s.HistogramsEnd
		for ; f < s.FloatsEnd; f++ {
			if sf.dedup.mixed && sf.dedup.dropStandbySample(i, b.Floats[f].T, Counts{Floats: 1}) {
				continue
			}
			if !sf.rejectTimestamp(i, b.Floats[f].T) {
				b.Floats[nf] = b.Floats[f]
				nf++
			}
		}
		for ; h < s.HistogramsEnd; h++ {
			if sf.dedup.mixed && sf.dedup.dropStandbySample(i, b.Histograms[h].T, Counts{Histograms: 1}) {
				continue
			}
			if !sf.rejectTimestamp(i, b.Histograms[h].T) && !sf.rejectHistogram(i, &b.Histograms[h], maxBuckets) {
				b.Histograms[nh] = b.Histograms[h]
				nh++
			}
		}
		for ; e < s.ExemplarsEnd; e++ {
			if sf.dedup.mixed && sf.dedup.dropStandbySample(i, sf.Exemplars[e].T, Counts{Exemplars: 1}) {
				continue
			}
			if err := sf.addExemplar(&sf.Exemplars[e], limits); err != nil {
				return err
			}
		}

		if nf+nh+len(b.Exemplars) == before {
			sf.resolver.dispositions[i] = dropped
			continue
		}
		sf.tally.bareExemplars = sf.tally.bareExemplars || !hasSamples
		s.FloatsEnd, s.HistogramsEnd, s.ExemplarsEnd = nf, nh, len(b.Exemplars)
		b.Series[ns] = s
		ns++
		sf.origin = append(sf.origin, int32(i))
	}

	clear(b.Series[ns:])
	clear(b.Histograms[nh:])
	b.Series, b.Floats, b.Histograms = b.Series[:ns], b.Floats[:nf], b.Histograms[:nh]
	return nil
}

// originOf returns the position in the remote write request of the j-th series that is forwarded to
// the ingester. The positions differ if some series were filtered out.
func (sf *sampleFilter) originOf(j int) int {
	if sf.filtered {
		return int(sf.origin[j])
	}
	return j
}

// rejectHistogram reports whether the histogram h is invalid or has too many buckets. If so, it
// records one rejected sample of series i. It records a warning if h fits only at a lower resolution.
func (sf *sampleFilter) rejectHistogram(i int, h *ingesterapi.Histogram, maxBuckets int) bool {
	sent := schemaOf(h)
	p := checkHistogram(h, maxBuckets)
	if p != nil {
		sf.tally.reject(p.reason, 1, i, func() string {
			return sf.labeler.describe(i) + " at " + formatTimestamp(h.T) + ": " + p.text
		})
	} else if stored := schemaOf(h); stored < min(sent, histogram.ExponentialSchemaMax) {
		sf.Warn(warningReducedResolution, func() string {
			return fmt.Sprintf("%s is stored with schema %d instead of %d, limit max_native_histogram_buckets is %d; "+
				"PromQL reads a return to a higher schema as a counter reset",
				sf.labeler.describe(i), stored, sent, maxBuckets)
		})
	}
	return p != nil
}

// addExemplar adds an exemplar to the batch. An exemplar with invalid labels or a timestamp out of
// range is dropped and counted. It does not fail the request, because exemplars are stored on a
// best-effort basis.
func (sf *sampleFilter) addExemplar(e *remotewrite.Exemplar, limits labelLimits) error {
	if err := sf.canceled(); err != nil {
		return err
	}
	lset, usable, err := sf.exemplarLabels(e.Labels, limits)
	if err != nil {
		return err
	}
	if usable && e.T <= sf.maxT && e.T >= oldestTimestamp {
		sf.Batch.Exemplars = append(sf.Batch.Exemplars, ingesterapi.Exemplar{T: e.T, V: e.V, Labels: lset})
	} else {
		sf.d.metrics.dropped.WithLabelValues("exemplar").Inc()
	}
	return nil
}

func (sf *sampleFilter) exemplarLabels(
	s remotewrite.Span, limits labelLimits,
) (lset labels.Labels, usable bool, err error) {
	ls, err := sf.labeler.parseLabels(s)
	switch {
	case err != nil && sf.format == format1 && !errors.Is(err, remotewrite.ErrTooManyLabels):
		return lset, false, sf.decodeError(err)
	case err != nil: // A reference is outside the symbol table, or there are too many labels.
		if sf.tally.badReference == "" && !errors.Is(err, remotewrite.ErrTooManyLabels) {
			sf.tally.badReference = "an exemplar was skipped: " + err.Error()
		}
		return lset, false, nil
	}
	ls, p := checkPairs(ls, limits)
	if p != nil {
		return lset, false, nil
	}
	lset, err = sf.labeler.build(ls)
	return lset, true, err
}
