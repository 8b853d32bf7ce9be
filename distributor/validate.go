package distributor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/internal/ingesterapi"
)

// maxStringBytes is the longest label name or value that labels.Labels can hold, limits or not.
const maxStringBytes = 1<<24 - 1

// maxShown bounds what of a refused name or value stands in an answer, in bytes.
const maxShown = 128

// labelLimits are a tenant's limits on labels, asked for once per request that needs them. 0 means none.
type labelLimits struct{ names, nameLength, valueLength int }

// problem says why something is refused.
type problem struct {
	reason ingesterapi.Reason
	text   string
}

func newProblem(reason ingesterapi.Reason, format string, args ...any) *problem {
	return &problem{reason, fmt.Sprintf(format, args...)}
}

// checkLabels judges the labels of a series as Prometheus 3 does on remote write, with UTF-8 names, and by the limits.
// It sorts them when they are not, as Prometheus does, and drops those with an empty value, as its TSDB does. ls is
// changed in place; the result shares its memory.
func checkLabels(ls []labels.Label, limits labelLimits) ([]labels.Label, *problem) {
	ls, p := checkPairs(ls, limits)
	if p != nil {
		return nil, p
	}
	if !slices.ContainsFunc(ls, func(l labels.Label) bool { return l.Name == model.MetricNameLabel }) {
		return nil, newProblem(ingesterapi.ReasonMissingName, "no label %s", model.MetricNameLabel)
	}
	if limits.names > 0 && len(ls) > limits.names {
		return nil, newProblem(ingesterapi.ReasonTooManyLabels, "%d labels, the limit max_label_names is %d", len(ls), limits.names)
	}
	return ls, nil
}

// checkPairs is checkLabels for what needs no metric name: the labels of an exemplar.
func checkPairs(ls []labels.Label, limits labelLimits) ([]labels.Label, *problem) {
	byName := func(a, b labels.Label) int { return strings.Compare(a.Name, b.Name) }
	if !slices.IsSortedFunc(ls, byName) {
		slices.SortStableFunc(ls, byName)
	}
	for i, l := range ls {
		if i > 0 && l.Name == ls[i-1].Name {
			return nil, newProblem(ingesterapi.ReasonDuplicateLabel, "the label %s occurs more than once", show(l.Name))
		}
		if p := checkLabel(l, limits); p != nil {
			return nil, p
		}
	}
	return slices.DeleteFunc(ls, func(l labels.Label) bool { return l.Value == "" }), nil
}

func checkLabel(l labels.Label, limits labelLimits) *problem {
	nameLimit, valueLimit := effective(limits.nameLength), effective(limits.valueLength)
	switch {
	case l.Name == "":
		return newProblem(ingesterapi.ReasonInvalidLabelName, "a label with the value %s has no name", show(l.Value))
	case !utf8.ValidString(l.Name):
		return newProblem(ingesterapi.ReasonInvalidLabelName, "the label name %s is not valid UTF-8", show(l.Name))
	case len(l.Name) > nameLimit:
		return newProblem(ingesterapi.ReasonLabelNameTooLong, "the label name %s has %d bytes, the limit max_label_name_length is %d",
			show(l.Name), len(l.Name), nameLimit)
	case len(l.Value) > valueLimit:
		return newProblem(ingesterapi.ReasonLabelValueTooLong,
			"the value %s of label %s has %d bytes, the limit max_label_value_length is %d",
			show(l.Value), show(l.Name), len(l.Value), valueLimit)
	case !utf8.ValidString(l.Value):
		return newProblem(ingesterapi.ReasonInvalidLabelValue, "the value %s of label %s is not valid UTF-8",
			show(l.Value), show(l.Name))
	}
	return nil
}

func effective(limit int) int {
	if limit <= 0 {
		return maxStringBytes
	}
	return min(limit, maxStringBytes)
}

func show(s string) string {
	if len(s) > maxShown {
		return fmt.Sprintf("%q…", s[:maxShown])
	}
	return fmt.Sprintf("%q", s)
}

// checkHistogram judges a histogram as Prometheus' remote write receiver does: a resolution above the highest stored
// schema is reduced, everything inconsistent is refused. maxBuckets 0 means no limit.
func checkHistogram(h *ingesterapi.Histogram, maxBuckets int) *problem {
	var err error
	buckets := 0
	if h.H != nil {
		if tooFine(h.H.Schema) {
			err = h.H.ReduceResolution(histogram.ExponentialSchemaMax)
		}
		err = cmp.Or(err, h.H.Validate())
		buckets = len(h.H.PositiveBuckets) + len(h.H.NegativeBuckets)
	} else {
		if tooFine(h.FH.Schema) {
			err = h.FH.ReduceResolution(histogram.ExponentialSchemaMax)
		}
		err = cmp.Or(err, h.FH.Validate())
		buckets = len(h.FH.PositiveBuckets) + len(h.FH.NegativeBuckets)
	}
	if err != nil {
		return &problem{ingesterapi.ReasonInvalidHistogram, err.Error()}
	}
	if maxBuckets > 0 && buckets > maxBuckets {
		return newProblem(ingesterapi.ReasonHistogramTooLarge, "%d buckets, the limit max_histogram_buckets is %d", buckets, maxBuckets)
	}
	return nil
}

func tooFine(schema int32) bool {
	return histogram.IsExponentialSchemaReserved(schema) && schema > histogram.ExponentialSchemaMax
}

// reasonBadReference is a series of format 2.0 whose label references name no symbols.
const reasonBadReference ingesterapi.Reason = "invalid_label_reference"

// labelReasons are the reasons that a series' labels alone decide, so that the cache may keep the verdict.
var labelReasons = []ingesterapi.Reason{
	ingesterapi.ReasonMissingName, ingesterapi.ReasonInvalidLabelName, ingesterapi.ReasonInvalidLabelValue,
	ingesterapi.ReasonDuplicateLabel, ingesterapi.ReasonTooManyLabels, ingesterapi.ReasonLabelNameTooLong,
	ingesterapi.ReasonLabelValueTooLong,
}

// maxExample bounds the text of one example in an answer, in bytes: Prometheus logs 512 bytes of it.
const maxExample = 1024

// refusals are those of a request, by reason.
type refusals []Refusal

// add counts samples of a series that are refused for a reason; example is asked for the first time that the reason occurs.
func (r *refusals) add(reason ingesterapi.Reason, samples, series int, example func() string) {
	if samples == 0 {
		return
	}
	if i := slices.IndexFunc(*r, func(f Refusal) bool { return f.Reason == reason }); i >= 0 {
		(*r)[i].Samples += samples
		return
	}
	*r = append(*r, Refusal{reason, samples, shorten(example(), maxExample), series})
}

func (r refusals) samples() (n int) {
	for _, f := range r {
		n += f.Samples
	}
	return n
}

func shorten(s string, most int) string {
	if len(s) <= most {
		return s
	}
	return strings.ToValidUTF8(s[:most], "") + "…"
}
