package distributor

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// maxStringBytes is the longest label name or value that labels.Labels can hold. It applies
// regardless of the tenant's limits.
const maxStringBytes = 1<<24 - 1

// maxQuotedBytes is the maximum number of bytes of a label name or value that an error message
// quotes.
const maxQuotedBytes = 128

// maxBucketIndex bounds the bucket indexes of a stored histogram. A chunk merges the spans of its histograms, and
// is corrupt if the distance between two buckets overflows. Indexes up to 275,000 cover all float values.
const maxBucketIndex = 1 << 29

// labelLimits holds a tenant's limits on the number and length of labels. 0 means no limit.
type labelLimits struct{ names, nameLength, valueLength, bytes int }

// violation describes why a series or sample failed validation.
type violation struct {
	reason ingesterapi.Reason
	text   string
}

// newLimitViolation is like newViolation, for a series or sample that exceeds a per-tenant limit.
func newLimitViolation(reason ingesterapi.Reason, format string, args ...any) *violation {
	return newViolation(reason, format+"; "+tenant.RaiseHint, args...)
}

func newViolation(reason ingesterapi.Reason, format string, args ...any) *violation {
	return &violation{reason, fmt.Sprintf(format, args...)}
}

// checkLabels validates the labels of a series against the tenant's limits and the rules of
// Prometheus 3's remote-write receiver, which allow UTF-8 names. Like Prometheus, it sorts unsorted
// labels and drops labels with an empty value. It modifies ls in place, and the result shares
// memory with ls.
func checkLabels(ls []labels.Label, limits labelLimits) ([]labels.Label, *violation) {
	ls, p := checkPairs(ls, limits)
	if p != nil {
		return nil, p
	}
	if !slices.ContainsFunc(ls, func(l labels.Label) bool { return l.Name == model.MetricNameLabel }) {
		return nil, newViolation(ingesterapi.ReasonMissingName, "missing label %s", model.MetricNameLabel)
	}
	if limits.names > 0 && len(ls) > limits.names {
		return nil, newLimitViolation(ingesterapi.ReasonTooManyLabels,
			"series has %d labels, limit max_label_names_per_series is %d", len(ls), limits.names)
	}
	return ls, nil
}

// checkPairs sorts and validates labels like checkLabels, but does not require a metric name or
// limit the number of labels. Exemplar labels get only this check.
func checkPairs(ls []labels.Label, limits labelLimits) ([]labels.Label, *violation) {
	ls, p := sortPairs(ls, limits)
	for _, l := range ls {
		if p := checkLabel(l); p != nil {
			return nil, p
		}
	}
	return slices.DeleteFunc(ls, func(l labels.Label) bool { return l.Value == "" }), p
}

// sortPairs sorts ls in place, and checks that labels.Labels can hold it. It does not check the encoding.
func sortPairs(ls []labels.Label, limits labelLimits) ([]labels.Label, *violation) {
	if p := checkSizes(ls, limits); p != nil {
		return nil, p
	}
	byName := func(a, b labels.Label) int { return strings.Compare(a.Name, b.Name) }
	if !slices.IsSortedFunc(ls, byName) {
		slices.SortStableFunc(ls, byName)
	}
	for i, l := range ls {
		if l.Name == "" {
			return nil, checkLabel(l)
		}
		if i > 0 && l.Name == ls[i-1].Name {
			return nil, newViolation(ingesterapi.ReasonDuplicateLabel, "duplicate label %s", quote(l.Name))
		}
	}
	return ls, nil
}

// checkSizes applies the limits on the bytes of each label and of all labels. It must run before any
// check that reads the strings, because remote write 2.0 refers to a long string with a single byte.
func checkSizes(ls []labels.Label, limits labelLimits) *violation {
	nameLimit, valueLimit := effectiveLengthLimit(limits.nameLength), effectiveLengthLimit(limits.valueLength)
	bytes := 0
	for _, l := range ls {
		switch {
		case len(l.Name) > nameLimit:
			return newLimitViolation(ingesterapi.ReasonLabelNameTooLong,
				"label name %s has %d bytes, limit max_label_name_length is %d", quote(l.Name), len(l.Name), nameLimit)
		case len(l.Value) > valueLimit:
			return newLimitViolation(ingesterapi.ReasonLabelValueTooLong,
				"value %s of label %s has %d bytes, limit max_label_value_length is %d",
				quote(l.Value), quote(l.Name), len(l.Value), valueLimit)
		}
		bytes += len(l.Name) + len(l.Value)
	}
	if limits.bytes > 0 && bytes > limits.bytes {
		return newLimitViolation(ingesterapi.ReasonLabelsTooLarge,
			"labels have %d bytes, limit max_label_bytes_per_series is %d", bytes, limits.bytes)
	}
	return nil
}

func checkLabel(l labels.Label) *violation {
	switch {
	case l.Name == "":
		return newViolation(ingesterapi.ReasonInvalidLabelName, "label with value %s has no name", quote(l.Value))
	case !utf8.ValidString(l.Name):
		return newViolation(ingesterapi.ReasonInvalidLabelName, "label name %s is not valid UTF-8", quote(l.Name))
	case !utf8.ValidString(l.Value):
		return newViolation(ingesterapi.ReasonInvalidLabelValue, "value %s of label %s is not valid UTF-8",
			quote(l.Value), quote(l.Name))
	}
	return nil
}

func effectiveLengthLimit(limit int) int {
	if limit <= 0 {
		return maxStringBytes
	}
	return min(limit, maxStringBytes)
}

func quote(s string) string {
	if len(s) > maxQuotedBytes {
		return fmt.Sprintf("%q…", s[:maxQuotedBytes])
	}
	return fmt.Sprintf("%q", s)
}

// checkHistogram validates a native histogram like Prometheus' remote-write receiver, and applies
// the bucket limit. If the schema is above the highest supported schema, or h has too many buckets,
// checkHistogram reduces the resolution of h in place, as Mimir does. A maxBuckets of 0 means no limit.
func checkHistogram(h *ingesterapi.Histogram, maxBuckets int) *violation {
	var err error
	var buckets, spans int
	if h.H != nil {
		if exceedsMaxResolution(h.H.Schema) {
			err = cmp.Or(checkIndexes(math.MaxInt32, h.H.PositiveSpans, h.H.NegativeSpans),
				h.H.ReduceResolution(histogram.ExponentialSchemaMax))
		}
		err = cmp.Or(err, h.H.Validate())
		for err == nil && mustReduce(h.H.Schema, len(h.H.PositiveBuckets)+len(h.H.NegativeBuckets), maxBuckets) {
			err = cmp.Or(checkIndexes(math.MaxInt32, h.H.PositiveSpans, h.H.NegativeSpans),
				h.H.ReduceResolution(h.H.Schema-1))
		}
		err = cmp.Or(err, checkLayout(h.H.ZeroThreshold, h.H.PositiveSpans, h.H.NegativeSpans))
		resetStaleHint(h.H.Sum, &h.H.CounterResetHint)
		buckets = max(trim(&h.H.PositiveBuckets)+trim(&h.H.NegativeBuckets), trim(&h.H.CustomValues))
		spans = trim(&h.H.PositiveSpans) + trim(&h.H.NegativeSpans)
	} else {
		if exceedsMaxResolution(h.FH.Schema) {
			err = cmp.Or(checkIndexes(math.MaxInt32, h.FH.PositiveSpans, h.FH.NegativeSpans),
				h.FH.ReduceResolution(histogram.ExponentialSchemaMax))
		}
		err = cmp.Or(err, h.FH.Validate())
		for err == nil && mustReduce(h.FH.Schema, len(h.FH.PositiveBuckets)+len(h.FH.NegativeBuckets), maxBuckets) {
			err = cmp.Or(checkIndexes(math.MaxInt32, h.FH.PositiveSpans, h.FH.NegativeSpans),
				h.FH.ReduceResolution(h.FH.Schema-1))
		}
		err = cmp.Or(err, checkLayout(h.FH.ZeroThreshold, h.FH.PositiveSpans, h.FH.NegativeSpans))
		resetStaleHint(h.FH.Sum, &h.FH.CounterResetHint)
		buckets = max(trim(&h.FH.PositiveBuckets)+trim(&h.FH.NegativeBuckets), trim(&h.FH.CustomValues))
		spans = trim(&h.FH.PositiveSpans) + trim(&h.FH.NegativeSpans)
	}

	if err != nil {
		return &violation{ingesterapi.ReasonInvalidHistogram, err.Error()}
	}
	if maxBuckets > 0 && buckets > maxBuckets {
		return newLimitViolation(ingesterapi.ReasonHistogramTooLarge,
			"histogram has %d buckets, limit max_native_histogram_buckets is %d", buckets, maxBuckets)
	}
	// Empty spans are valid, so the buckets do not bound the spans. Some clients begin each side with one.
	if maxBuckets > 0 && spans-2 > maxBuckets {
		return newLimitViolation(ingesterapi.ReasonHistogramTooLarge,
			"histogram has %d spans, limit max_native_histogram_buckets is %d", spans, maxBuckets)
	}

	if h.H != nil {
		removeEmptySpans(&h.H.PositiveSpans, &h.H.NegativeSpans)
	} else {
		removeEmptySpans(&h.FH.PositiveSpans, &h.FH.NegativeSpans)
	}
	return nil
}

// removeEmptySpans removes the spans without buckets, as a scrape by Prometheus does. All buckets keep their indexes.
// If PromQL adds to a histogram that begins with an empty span, it can panic or add to the wrong bucket.
func removeEmptySpans(sides ...*[]histogram.Span) {
	for _, spans := range sides {
		if !slices.ContainsFunc(*spans, func(s histogram.Span) bool { return s.Length == 0 }) {
			continue
		}
		var kept []histogram.Span
		var offset int32
		for _, span := range *spans {
			if offset += span.Offset; span.Length > 0 {
				kept = append(kept, histogram.Span{Offset: offset, Length: span.Length})
				offset = 0
			}
		}
		*spans = kept
	}
}

// trim frees the unused capacity of *s if it is large, and returns the length. The TSDB keeps the slices
// of a histogram, and reducing or compacting a histogram in place leaves their capacity unchanged.
func trim[E any](s *[]E) int {
	if cap(*s) > 2*len(*s)+16 {
		*s = append([]E(nil), *s...)
	}
	return len(*s)
}

// checkLayout rejects histograms that Prometheus considers valid, but cannot process.
func checkLayout(zeroThreshold float64, positive, negative []histogram.Span) error {
	if math.IsNaN(zeroThreshold) { // Adding such histograms is an endless loop, which a query cannot cancel.
		return errors.New("the zero threshold is NaN")
	}
	return checkIndexes(maxBucketIndex, positive, negative)
}

// resetStaleHint removes the hint of a stale marker, so that the marker is never stored in a chunk of gauge
// histograms. A decoded marker has no hint. The TSDB could therefore not re-encode such a chunk, and each
// head compaction of the tenant would fail.
func resetStaleHint(sum float64, hint *histogram.CounterResetHint) {
	if value.IsStaleNaN(sum) {
		*hint = histogram.UnknownCounterReset
	}
}

// checkIndexes rejects spans with a bucket index outside [-limit, limit]. ReduceResolution would silently drop the
// buckets whose indexes overflow.
func checkIndexes(limit int64, positive, negative []histogram.Span) error {
	for _, spans := range [][]histogram.Span{positive, negative} {
		var end int64
		for _, span := range spans {
			start := end + int64(span.Offset)
			if end = start + int64(span.Length); start < -limit || end-1 > limit {
				return fmt.Errorf("bucket indexes %d to %d are out of range", start, end-1)
			}
		}
	}
	return nil
}

func schemaOf(h *ingesterapi.Histogram) int32 {
	if h.H != nil {
		return h.H.Schema
	}
	return h.FH.Schema
}

// mustReduce reports whether a histogram has too many buckets, and a lower resolution exists. That holds for at
// most 12 schemas, and never for custom buckets.
func mustReduce(schema int32, buckets, maxBuckets int) bool {
	return maxBuckets > 0 && buckets > maxBuckets && schema > histogram.ExponentialSchemaMin
}

func exceedsMaxResolution(schema int32) bool {
	return histogram.IsExponentialSchemaReserved(schema) && schema > histogram.ExponentialSchemaMax
}

// warningReducedResolution is the reason of the warning for a histogram that the bucket limit has changed.
const warningReducedResolution = "histogram_resolution_reduced"

// reasonBadReference is the rejection reason for a remote write 2.0 series whose label references
// are outside the symbol table or odd in number.
const reasonBadReference ingesterapi.Reason = "invalid_label_reference"

// labelReasons lists the rejection reasons that depend only on a series' labels and the tenant's
// limits. Only these rejections can be cached.
var labelReasons = []ingesterapi.Reason{
	ingesterapi.ReasonMissingName, ingesterapi.ReasonInvalidLabelName, ingesterapi.ReasonInvalidLabelValue,
	ingesterapi.ReasonDuplicateLabel, ingesterapi.ReasonTooManyLabels, ingesterapi.ReasonLabelNameTooLong,
	ingesterapi.ReasonLabelValueTooLong, ingesterapi.ReasonLabelsTooLarge,
}

// maxExample is the maximum length, in bytes, of the text that describes one rejected sample or
// series in a write response. It is generous, because Prometheus logs only the first 512 bytes of a
// response.
const maxExample = 1024

// rejections holds the rejected samples of one request, with one entry per reason.
type rejections []Rejection

// add counts samples of one series as rejected for the given reason. The "example" function
// supplies an error message, and is called only for the first rejection with each reason.
func (r *rejections) add(reason ingesterapi.Reason, samples int, example func() string) {
	if samples == 0 {
		return
	}
	if i := slices.IndexFunc(*r, func(f Rejection) bool { return f.Reason == reason }); i >= 0 {
		(*r)[i].Samples += samples
		return
	}
	*r = append(*r, Rejection{reason, samples, shorten(example(), maxExample)})
}

func (r rejections) samples() (n int) {
	for _, f := range r {
		n += f.Samples
	}
	return n
}

func shorten(s string, limit int) string {
	if len(s) <= limit {
		return s
	}
	return strings.ToValidUTF8(s[:limit], "") + "…"
}
