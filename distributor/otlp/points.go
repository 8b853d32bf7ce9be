package otlp

import (
	"hash/maphash"
	"math"

	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/duramendb/duramen/distributor/collision"
)

// pointBytes is the memory of a point.
const pointBytes = 48

// point describes a data point that has passed the filter. Prometheus' converter does not report the
// source of a sample, so the samples are assigned to the points by their order.
type point struct {
	attributes pcommon.Map
	// origin is a hash of the identity of the resource, the scope and the metric.
	origin uint64
	// stream caches the hash of origin and the attributes. It is 0 before the first call of identify.
	stream uint64
	// instant is the value of collision.Point.Instant.
	instant uint64
	// samples is the number of samples that the converter creates.
	samples  int32
	isDelta  bool
	rejected bool
}

// listPoints appends the points of a resource to c.points, in the order of their conversion.
func (c *conversion) listPoints(rm pmetric.ResourceMetrics, resourceHash uint64) {
	seed := c.seed
	for _, sm := range rm.ScopeMetrics().All() {
		scope := sm.Scope()
		scopeHash := maphash.Comparable(seed, [...]uint64{
			resourceHash, hashMap(seed, scope.Attributes()),
			maphash.Comparable(seed, [...]string{scope.Name(), scope.Version(), sm.SchemaUrl()}),
		})
		for _, m := range sm.Metrics().All() {
			c.listMetric(m, scopeHash)
		}
	}
}

func (c *conversion) listMetric(m pmetric.Metric, scopeHash uint64) {
	type identity struct {
		scope                uint64
		name, unit           string
		kind                 pmetric.MetricType
		isDelta, isMonotonic bool
	}
	isDelta := temporalityOf(m) == pmetric.AggregationTemporalityDelta
	isMonotonic := m.Type() == pmetric.MetricTypeSum && m.Sum().IsMonotonic()
	origin := maphash.Comparable(c.seed, identity{
		scope: scopeHash, name: m.Name(), unit: m.Unit(), kind: m.Type(), isDelta: isDelta, isMonotonic: isMonotonic,
	})
	isGauge := m.Type() == pmetric.MetricTypeGauge
	add := func(attributes pcommon.Map, start, end pcommon.Timestamp, n int) {
		p := point{attributes: attributes, origin: origin, samples: int32(n), isDelta: isDelta}
		switch { // A cumulative point with an equal value is redundant, and ingesters reject any other value.
		case isDelta:
			p.instant = uint64(start%millisecond<<32 | end%millisecond)
		case isGauge:
			p.instant = uint64(end % millisecond)
		}
		c.points = append(c.points, p)
	}

	switch m.Type() { // The filter has removed the metrics without a type.
	case pmetric.MetricTypeGauge:
		for _, p := range m.Gauge().DataPoints().All() {
			add(p.Attributes(), p.StartTimestamp(), p.Timestamp(), 1)
		}
	case pmetric.MetricTypeSum:
		for _, p := range m.Sum().DataPoints().All() {
			add(p.Attributes(), p.StartTimestamp(), p.Timestamp(), 1)
		}
	case pmetric.MetricTypeHistogram:
		for _, p := range m.Histogram().DataPoints().All() {
			add(p.Attributes(), p.StartTimestamp(), p.Timestamp(), c.histogramSamples(p))
		}
	case pmetric.MetricTypeExponentialHistogram:
		for _, p := range m.ExponentialHistogram().DataPoints().All() {
			add(p.Attributes(), p.StartTimestamp(), p.Timestamp(), 1)
		}
	case pmetric.MetricTypeSummary:
		for _, p := range m.Summary().DataPoints().All() {
			add(p.Attributes(), p.StartTimestamp(), p.Timestamp(), 2+p.QuantileValues().Len())
		}
	}
}

func (c *conversion) histogramSamples(p pmetric.HistogramDataPoint) int {
	if c.settings.ConvertHistogramsToNHCB {
		return 1
	}
	n := 2 + min(p.ExplicitBounds().Len(), p.BucketCounts().Len()) // with the count and the bucket +Inf
	if p.HasSum() {
		n++
	}
	return n
}

// identify returns the identity of the point with the given number, whose samples have the timestamp t.
func (c *conversion) identify(number int32, t int64) collision.Point {
	p := &c.points[number]
	if p.stream == 0 {
		p.stream = p.origin + hashMap(c.seed, p.attributes)
	}
	identity := collision.Point{T: t, Stream: p.stream, Instant: p.instant}
	if p.isDelta { // Two equal deltas in one request count twice.
		identity.Occurrence = uint64(number)
	}
	return identity
}

// hashMap returns a hash that does not depend on the order of the attributes.
func hashMap(seed maphash.Seed, m pcommon.Map) (sum uint64) {
	for key, value := range m.All() {
		sum += hashValue(seed, maphash.String(seed, key), value)
	}
	return sum
}

// hashValue combines the hash prefix with the type and the content of v.
func hashValue(seed maphash.Seed, prefix uint64, v pcommon.Value) uint64 {
	var h uint64
	switch v.Type() {
	case pcommon.ValueTypeInt:
		h = uint64(v.Int())
	case pcommon.ValueTypeDouble:
		h = math.Float64bits(v.Double())
	case pcommon.ValueTypeMap:
		h = hashMap(seed, v.Map())
	case pcommon.ValueTypeSlice:
		for _, element := range v.Slice().All() {
			h = hashValue(seed, h, element)
		}
	default:
		h = maphash.String(seed, v.AsString())
	}
	return maphash.Comparable(seed, [...]uint64{prefix, uint64(v.Type()), h})
}
