// Package otlptest generates OTLP metrics for tests and benchmarks. Random returns metrics of all
// types with unusual names and attributes, and Encode returns the body of an export request.
package otlptest

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"
	"go.opentelemetry.io/collector/pdata/pmetric/pmetricotlp"
	"google.golang.org/protobuf/encoding/protowire"
)

// Encode returns an export request as protobuf or JSON.
func Encode(t testing.TB, metrics pmetric.Metrics, asJSON bool) []byte {
	request := pmetricotlp.NewExportRequestFromMetrics(metrics)
	marshal := request.MarshalProto
	if asJSON {
		marshal = request.MarshalJSON
	}
	body, err := marshal()
	require.NoError(t, err)
	return body
}

// AddResource adds a resource with one scope, and returns the scope's metrics. attributes holds
// alternating keys and values.
func AddResource(metrics pmetric.Metrics, attributes ...string) pmetric.MetricSlice {
	resource := metrics.ResourceMetrics().AppendEmpty()
	for i := 0; i < len(attributes); i += 2 {
		resource.Resource().Attributes().PutStr(attributes[i], attributes[i+1])
	}
	return resource.ScopeMetrics().AppendEmpty().Metrics()
}

// AddGauge adds a gauge with one data point.
func AddGauge(to pmetric.MetricSlice, name string, at time.Time, value float64) pmetric.NumberDataPoint {
	m := to.AppendEmpty()
	m.SetName(name)
	p := m.SetEmptyGauge().DataPoints().AppendEmpty()
	p.SetTimestamp(pcommon.NewTimestampFromTime(at))
	p.SetDoubleValue(value)
	return p
}

// AddDelta adds a monotonic sum with one delta.
func AddDelta(to pmetric.MetricSlice, name string, start, end time.Time, value float64) pmetric.NumberDataPoint {
	m := to.AppendEmpty()
	m.SetName(name)
	m.SetEmptySum().SetIsMonotonic(true)
	m.Sum().SetAggregationTemporality(pmetric.AggregationTemporalityDelta)
	p := m.Sum().DataPoints().AppendEmpty()
	p.SetStartTimestamp(pcommon.NewTimestampFromTime(start))
	p.SetTimestamp(pcommon.NewTimestampFromTime(end))
	p.SetDoubleValue(value)
	return p
}

// Random returns valid cumulative metrics of three resources, with data points in the ten minutes
// before end. The metric names and the service instances contain id, so that calls do not share series.
func Random(rng *rand.Rand, id int, end time.Time) pmetric.Metrics {
	metrics := pmetric.NewMetrics()
	for r := range 3 {
		resource := []string{
			"service.name", "shop", "service.instance.id", fmt.Sprint(id, "-", r), "k8s.pod.name", "pod",
			"service.namespace", "team", "2nd-attribute", "é",
		}
		list := AddResource(metrics, resource[:2*(2+rng.IntN(4))]...)
		scope := metrics.ResourceMetrics().At(r).ScopeMetrics().At(0).Scope()
		scope.SetName("library")
		scope.Attributes().PutInt("pool.id", int64(r))
		for i := range 10 {
			m := list.AppendEmpty()
			name := pick(rng, "http.server.m%d.%d", "m%d_%d_total", "%d/m--%d", "größe.%d.%d")
			m.SetName(fmt.Sprintf(name, id, 10*r+i))
			m.SetUnit(pick(rng, "", "s", "By", "1", "{request}", "m/s", "%"))
			m.SetDescription(pick(rng, "", "Help text."))
			addPoints(rng, m, end)
		}
	}
	return metrics
}

func pick[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

func addPoints(rng *rand.Rand, m pmetric.Metric, end time.Time) {
	const cumulative = pmetric.AggregationTemporalityCumulative
	var add func() point
	switch rng.IntN(5) {
	case 0:
		list := m.SetEmptyGauge().DataPoints()
		add = func() point { return number(rng, list.AppendEmpty()) }
	case 1:
		m.SetEmptySum().SetAggregationTemporality(cumulative)
		m.Sum().SetIsMonotonic(rng.IntN(3) > 0)
		add = func() point { return number(rng, m.Sum().DataPoints().AppendEmpty()) }
	case 2:
		m.SetEmptyHistogram().SetAggregationTemporality(cumulative)
		add = func() point {
			p := m.Histogram().DataPoints().AppendEmpty()
			p.ExplicitBounds().FromRaw([]float64{-1, 0.005, 1, 1e6})
			p.SetCount(fill(rng, p.BucketCounts(), 5))
			p.SetSum(rng.Float64())
			return p
		}
	case 3:
		m.SetEmptyExponentialHistogram().SetAggregationTemporality(cumulative)
		add = func() point {
			p := m.ExponentialHistogram().DataPoints().AppendEmpty()
			p.SetScale(pick[int32](rng, -4, 0, 3, 8, 20))
			p.Positive().SetOffset(rng.Int32N(20) - 10)
			p.SetZeroCount(2)
			p.SetCount(2 + fill(rng, p.Positive().BucketCounts(), 20) + fill(rng, p.Negative().BucketCounts(), 3))
			p.SetSum(rng.Float64())
			return p
		}
	default:
		list := m.SetEmptySummary().DataPoints()
		add = func() point {
			p := list.AppendEmpty()
			p.SetCount(rng.Uint64N(100))
			p.QuantileValues().AppendEmpty().SetQuantile(0.99)
			return p
		}
	}

	for series := range 1 + rng.IntN(3) {
		attributes := randomAttributes(rng)
		attributes.PutInt("series", int64(series))
		for _, age := range []time.Duration{9 * time.Minute, time.Minute + 1, 0} {
			p := add()
			attributes.CopyTo(p.Attributes())
			p.SetStartTimestamp(pcommon.NewTimestampFromTime(end.Add(-time.Hour)))
			p.SetTimestamp(pcommon.NewTimestampFromTime(end.Add(-age)))
		}
	}
}

type point interface {
	Attributes() pcommon.Map
	SetStartTimestamp(t pcommon.Timestamp)
	SetTimestamp(t pcommon.Timestamp)
}

func number(rng *rand.Rand, p pmetric.NumberDataPoint) point {
	switch rng.IntN(10) {
	case 0:
		p.SetFlags(pmetric.DefaultDataPointFlags.WithNoRecordedValue(true))
	case 1, 2, 3:
		p.SetIntValue(rng.Int64())
	default:
		p.SetDoubleValue(rng.NormFloat64())
	}
	return p
}

// fill adds n random bucket counts and returns their sum.
func fill(rng *rand.Rand, counts pcommon.UInt64Slice, n int) (sum uint64) {
	for range n {
		count := rng.Uint64N(4)
		counts.Append(count)
		sum += count
	}
	return sum
}

func randomAttributes(rng *rand.Rand) pcommon.Map {
	m := pcommon.NewMap()
	for range rng.IntN(6) {
		key := pick(rng, "http.method", "http_method", "_private", "__reserved__", "9lives", "job", "a..b", "ключ.x")
		switch rng.IntN(6) {
		case 0:
			m.PutBool(key, true)
		case 1:
			m.PutDouble(key, 1e21)
		case 2:
			m.PutEmptySlice(key).AppendEmpty().SetStr("<a>")
		case 3:
			m.PutEmptyMap(key).PutEmptyBytes("k").Append(1, 2)
		default:
			m.PutStr(key, pick(rng, "GET", "", "ü\n"))
		}
	}
	return m
}

// HostileBodies returns protobuf requests that would end the process or exhaust its memory if pdata
// decoded them.
func HostileBodies() map[string][]byte {
	return map[string][]byte{
		"nested arrays":                    wrap(nestedArrays(3_000_000), 1, 1, 1, 2),
		"nested arrays in a removed field": wrap(nestedArrays(3_000_000), 1, 1000, 1, 3, 2),
		"empty data points":                wrap(bytes.Repeat([]byte{1<<3 | 2, 0}, 500_000), 1, 2, 2, 5),
	}
}

// wrap nests a message in fields with the given numbers, from the outermost to the innermost.
func wrap(message []byte, numbers ...protowire.Number) []byte {
	for _, number := range slices.Backward(numbers) {
		message = protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), message)
	}
	return message
}

// nestedArrays returns an AnyValue message. It writes backwards, because each level starts with the
// size of the levels inside it.
func nestedArrays(depth int) (b []byte) {
	for level := range 2 * depth {
		header := protowire.AppendTag(nil, []protowire.Number{1, 5}[level%2], protowire.BytesType)
		header = protowire.AppendVarint(header, uint64(len(b)))
		slices.Reverse(header)
		b = append(b, header...)
	}
	slices.Reverse(b)
	return b
}
