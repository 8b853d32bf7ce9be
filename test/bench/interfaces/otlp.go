package main

import (
	"strings"
	"time"

	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"
	"go.opentelemetry.io/collector/pdata/pmetric/pmetricotlp"

	"github.com/duramendb/duramen/test/otlptest"
)

// otlpTransport is a way to send OTLP.
type otlpTransport int

const (
	asProtobuf otlpTransport = iota
	asJSON
	asGRPC // The peers get protobuf over HTTP.
)

const cumulative = pmetric.AggregationTemporalityCumulative

var explicitBounds = []float64{.005, .01, .025, .05, .075, .1, .25, .5, .75, 1, 2.5, 5, 7.5, 10}

// otlp returns an encoder with one resource per pod. fill adds the data points of one metric.
func otlp(transport otlpTransport, fill func(pmetric.Metric, batch)) encoder {
	return func(b batch) (request, error) {
		export := pmetricotlp.NewExportRequestFromMetrics(otlpMetrics(b, fill))
		marshal, contentType := export.MarshalProto, protobufType
		if transport == asJSON {
			marshal, contentType = export.MarshalJSON, "application/json"
		}
		body, err := marshal()
		if err != nil {
			return request{}, err
		}

		r, err := gzipRequest("/api/v1/otlp/v1/metrics", contentType, body)
		r.victoriaPath = "/opentelemetry/v1/metrics"
		if transport == asGRPC {
			r.export = &export
		}
		return r, err
	}
}

func otlpMetrics(b batch, fill func(pmetric.Metric, batch)) pmetric.Metrics {
	metrics := pmetric.NewMetrics()
	for n, pod := range b.split(itemsPerPod) {
		list := otlptest.AddResource(metrics, "service.name", serviceOf(pod.first), "service.namespace", "shop",
			"service.instance.id", b.pod(pod.first), "k8s.node.name", nodeOf(pod.first), "telemetry.sdk.language", "go")
		scope := metrics.ResourceMetrics().At(n).ScopeMetrics().At(0).Scope()
		scope.SetName("example.com/instrumentation")
		scope.SetVersion("1.2.3")

		for _, points := range pod.split(itemsPerMetric) {
			m := list.AppendEmpty()
			m.SetName(strings.ReplaceAll(metricOf(points.first), "_", "."))
			m.SetDescription("Operations of the service.")
			m.SetUnit("s")
			fill(m, points)
		}
	}
	return metrics
}

// dataPoint is the part that all types of data points share.
type dataPoint interface {
	Attributes() pcommon.Map
	SetStartTimestamp(t pcommon.Timestamp)
	SetTimestamp(t pcommon.Timestamp)
}

// describePoint sets the attributes and the timestamps of item i.
func describePoint(p dataPoint, b batch, i int) {
	p.Attributes().PutStr("http.request.method", "GET")
	p.Attributes().PutStr("http.response.status_code", "200")
	p.Attributes().PutStr("http.route", routeOf(i))
	p.Attributes().PutStr("url.scheme", "https")
	p.SetStartTimestamp(pcommon.NewTimestampFromTime(time.UnixMilli(b.startMs - 1)))
	p.SetTimestamp(pcommon.NewTimestampFromTime(time.UnixMilli(b.ms())))
}

// withNumbers makes every second metric a gauge, and the others monotonic sums.
func withNumbers(m pmetric.Metric, b batch) {
	var points pmetric.NumberDataPointSlice
	if b.first/itemsPerMetric%2 == 0 {
		points = m.SetEmptyGauge().DataPoints()
	} else {
		m.SetEmptySum().SetAggregationTemporality(cumulative)
		m.Sum().SetIsMonotonic(true)
		points = m.Sum().DataPoints()
	}
	for i := b.first; i < b.end; i++ {
		p := points.AppendEmpty()
		describePoint(p, b, i)
		p.SetDoubleValue(b.value(i))
	}
}

func withExplicitBuckets(m pmetric.Metric, b batch) {
	m.SetEmptyHistogram().SetAggregationTemporality(cumulative)
	for i := b.first; i < b.end; i++ {
		p := m.Histogram().DataPoints().AppendEmpty()
		describePoint(p, b, i)
		counts, total := b.buckets(i, len(explicitBounds)+1)
		p.SetCount(total)
		p.SetSum(float64(total) / 8)
		p.BucketCounts().FromRaw(counts)
		p.ExplicitBounds().FromRaw(explicitBounds)
	}
}

func withExponentialBuckets(m pmetric.Metric, b batch) {
	m.SetEmptyExponentialHistogram().SetAggregationTemporality(cumulative)
	for i := b.first; i < b.end; i++ {
		p := m.ExponentialHistogram().DataPoints().AppendEmpty()
		describePoint(p, b, i)
		counts, total := b.buckets(i, histogramBuckets)
		p.SetCount(total)
		p.SetSum(float64(total) / 8)
		p.SetScale(histogramSchema)
		p.Positive().SetOffset(histogramOffset)
		p.Positive().BucketCounts().FromRaw(counts)
	}
}
