package otlp

import (
	"fmt"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/otlptranslator"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/storage/remote/otlptranslator/prometheusremotewrite"
	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

const (
	// maxAttributes limits the attributes of a resource or data point, because the converter's time is
	// quadratic in their number. The default limit of the OpenTelemetry SDKs is 128.
	maxAttributes = 256
	// maxTextBytes limits these attributes together, and a metric's name and unit. It keeps each label
	// far below the 16 MiB at which the labels package panics, even after JSON escaping.
	maxTextBytes = 256 << 10
)

// problem explains why a data point is rejected. The zero problem means that the point is accepted.
type problem struct {
	reason ingesterapi.Reason
	text   string
}

func invalid(format string, args ...any) problem {
	return problem{ingesterapi.ReasonInvalidDataPoint, fmt.Sprintf(format, args...)}
}

// dataPoint is implemented by all types of data points.
type dataPoint interface {
	Attributes() pcommon.Map
	Timestamp() pcommon.Timestamp
	StartTimestamp() pcommon.Timestamp
	SetStartTimestamp(pcommon.Timestamp)
}

// filter removes the data points that Prometheus' converter cannot convert, and reports them as
// rejected. The converter would stop at such a point and skip the rest of its metric.
type filter struct {
	request  *remotewrite.Request
	settings *settings
	// latest is the latest accepted timestamp.
	latest pcommon.Timestamp
	// sources is empty, or has one element for each point of the current resource. The filter removes the
	// element together with the point.
	sources []int32
}

// resource filters the data points of one resource, and reports whether any point remains.
func (f *filter) resource(rm pmetric.ResourceMetrics) bool {
	common := f.checkAttributes(rm.Resource().Attributes(), "resource")
	var span timeSpan
	f.removePoints(rm, func(m pmetric.Metric) func(dataPoint) problem {
		shared, isDelta := f.checkMetric(m)
		if common.reason != "" {
			shared = common
		}
		return func(p dataPoint) problem {
			if shared.reason != "" {
				return shared
			}
			found := f.checkPoint(p, isDelta)
			if found.reason == "" {
				span.include(p.Timestamp())
			}
			return found
		}
	})
	if !span.isTooLong() {
		return !span.isEmpty()
	}

	tooOld := problem{ingesterapi.ReasonTooOld, "the point is more than a day older than the resource's newest point"}
	f.removePoints(rm, func(pmetric.Metric) func(dataPoint) problem {
		return func(p dataPoint) problem {
			if span.newest-p.Timestamp() > maxTimeSpan {
				return tooOld
			}
			return problem{}
		}
	})
	return true
}

// removePoints removes the data points that have a problem, and then the metrics and scopes without points.
// checker returns the check for the points of a metric.
func (f *filter) removePoints(rm pmetric.ResourceMetrics, checker func(pmetric.Metric) func(dataPoint) problem) {
	unvisited := f.sources
	f.sources = f.sources[:0]
	rm.ScopeMetrics().RemoveIf(func(scope pmetric.ScopeMetrics) bool {
		shared := f.checkScope(scope)
		scope.Metrics().RemoveIf(func(m pmetric.Metric) bool {
			check := checker(m)
			reject := func(p dataPoint) bool {
				found := shared
				if found.reason == "" {
					found = check(p)
				}
				if found.reason != "" {
					f.request.Reject(found.reason, 1, fmt.Sprintf("metric %.128q at %s: %s",
						m.Name(), p.Timestamp().AsTime().Format(time.RFC3339), found.text))
				}
				if len(unvisited) > 0 {
					if found.reason == "" {
						f.sources = append(f.sources, unvisited[0])
					}
					unvisited = unvisited[1:]
				}
				return found.reason != ""
			}

			switch m.Type() { // A metric without a type has no points.
			case pmetric.MetricTypeGauge:
				return removeFrom(m.Gauge().DataPoints(), reject)
			case pmetric.MetricTypeSum:
				return removeFrom(m.Sum().DataPoints(), reject)
			case pmetric.MetricTypeHistogram:
				return removeFrom(m.Histogram().DataPoints(), reject)
			case pmetric.MetricTypeExponentialHistogram:
				return removeFrom(m.ExponentialHistogram().DataPoints(), reject)
			case pmetric.MetricTypeSummary:
				return removeFrom(m.Summary().DataPoints(), reject)
			}
			return true
		})
		return scope.Metrics().Len() == 0
	})
}

// pointList is implemented by the lists of all types of data points.
type pointList[P dataPoint] interface {
	Len() int
	RemoveIf(remove func(P) bool)
}

// removeFrom removes the points for which reject returns true, and reports whether the list is now empty.
func removeFrom[P dataPoint](list pointList[P], reject func(dataPoint) bool) bool {
	list.RemoveIf(func(p P) bool { return reject(p) })
	return list.Len() == 0
}

// checkScope checks that the scope can become labels, if the tenant promotes it.
func (f *filter) checkScope(sm pmetric.ScopeMetrics) problem {
	if !f.settings.PromoteScopeMetadata {
		return problem{}
	}
	if len(sm.Scope().Name())+len(sm.Scope().Version())+len(sm.SchemaUrl()) > maxTextBytes {
		return invalid("the name, version and schema URL of the scope have more than %d bytes", maxTextBytes)
	}
	return f.checkAttributes(sm.Scope().Attributes(), "scope")
}

// temporalityOf returns the temporality of m. Gauges and summaries count as cumulative.
func temporalityOf(m pmetric.Metric) pmetric.AggregationTemporality {
	switch m.Type() {
	case pmetric.MetricTypeSum:
		return m.Sum().AggregationTemporality()
	case pmetric.MetricTypeHistogram:
		return m.Histogram().AggregationTemporality()
	case pmetric.MetricTypeExponentialHistogram:
		return m.ExponentialHistogram().AggregationTemporality()
	default:
		return pmetric.AggregationTemporalityCumulative
	}
}

// checkMetric returns the problem that all points of m have, and whether the points are deltas.
func (f *filter) checkMetric(m pmetric.Metric) (_ problem, isDelta bool) {
	temporality := temporalityOf(m)
	isDelta = temporality == pmetric.AggregationTemporalityDelta

	switch {
	case !isDelta && temporality != pmetric.AggregationTemporalityCumulative:
		return invalid("the aggregation temporality is not set"), false
	case len(m.Name())+len(m.Unit()) > maxTextBytes:
		return invalid("the name and unit have more than %d bytes", maxTextBytes), isDelta
	case m.Name() == "":
		return invalid("the metric has no name"), isDelta
	case !startsWithLetter(m.Name()):
		namer := otlptranslator.MetricNamer{
			WithMetricSuffixes: f.settings.AddMetricSuffixes, UTF8Allowed: f.settings.AllowUTF8,
		}
		if _, err := namer.Build(prometheusremotewrite.TranslatorMetricFromOtelMetric(m)); err != nil {
			return invalid("the name has no valid characters"), isDelta
		}
	}
	return problem{}, isDelta
}

func (f *filter) checkPoint(p dataPoint, isDelta bool) problem {
	start, end := p.StartTimestamp(), p.Timestamp()
	switch {
	case end < millisecond:
		return invalid("the point has no timestamp")
	case end > f.latest:
		return problem{ingesterapi.ReasonTooFarInFuture, fmt.Sprintf("the latest timestamp that creation_grace_period "+
			"allows is %s; %s", f.latest.AsTime().Format(time.RFC3339), tenant.RaiseHint)}
	case isDelta:
		p.SetStartTimestamp(deltaStart(start, end))
	}

	switch p := p.(type) {
	case pmetric.NumberDataPoint:
		if p.ValueType() == pmetric.NumberDataPointValueTypeEmpty && !p.Flags().NoRecordedValue() {
			return invalid("the point has no value")
		}
		removeInvalidExemplars(p.Exemplars())
	case pmetric.HistogramDataPoint:
		removeInvalidExemplars(p.Exemplars())
	case pmetric.ExponentialHistogramDataPoint:
		if p.Scale() < histogram.ExponentialSchemaMin {
			return invalid("the scale is %d; must be at least %d", p.Scale(), histogram.ExponentialSchemaMin)
		}
		removeInvalidExemplars(p.Exemplars())
	}
	return f.checkAttributes(p.Attributes(), "point")
}

// removeInvalidExemplars removes the exemplars that cannot be converted. Exemplars are stored on a
// best-effort basis, so their data point is still accepted.
func removeInvalidExemplars(list pmetric.ExemplarSlice) {
	list.RemoveIf(func(e pmetric.Exemplar) bool {
		return e.ValueType() == pmetric.ExemplarValueTypeEmpty || mapBytes(e.FilteredAttributes()) > maxTextBytes
	})
}

// checkAttributes checks that the attributes of the owner, a resource or a point, can become labels.
func (f *filter) checkAttributes(attributes pcommon.Map, owner string) problem {
	if attributes.Len() > maxAttributes || mapBytes(attributes) > maxTextBytes {
		return invalid("the %s has more than %d attributes, or they have more than %d bytes",
			owner, maxAttributes, maxTextBytes)
	}
	for key := range attributes.All() {
		if startsWithLetter(key) || key == model.MetricNameLabel {
			continue
		}
		// The converter writes to the global logger if an attribute turns into the metric name.
		if name, err := f.settings.labelName(key); err != nil || name == model.MetricNameLabel {
			return invalid("attribute %.128q of the %s cannot be translated to a label name", key, owner)
		}
	}
	return problem{}
}

// startsWithLetter reports whether name starts with an ASCII letter. Such a name can always be translated.
func startsWithLetter(name string) bool {
	return name != "" && ('a' <= name[0] && name[0] <= 'z' || 'A' <= name[0] && name[0] <= 'Z')
}

// mapBytes returns the approximate size of the keys and values as text, without escaping.
func mapBytes(m pcommon.Map) (n int) {
	for key, value := range m.All() {
		n += len(key) + valueBytes(value)
	}
	return n
}

func valueBytes(v pcommon.Value) int {
	n := 8            // a number, or the punctuation around another value
	switch v.Type() { // The other types have a fixed size.
	case pcommon.ValueTypeStr:
		n += len(v.Str())
	case pcommon.ValueTypeBytes:
		n += v.Bytes().Len()
	case pcommon.ValueTypeMap:
		n += mapBytes(v.Map())
	case pcommon.ValueTypeSlice:
		for _, element := range v.Slice().All() {
			n += valueBytes(element)
		}
	}
	return n
}
