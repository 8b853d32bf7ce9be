package otlp

import (
	"math"

	"github.com/cespare/xxhash/v2"
	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/duramendb/duramen/distributor/ingest/collision"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// pointBytes is the memory of a point.
const pointBytes = 48

// point describes a data point that has passed the filter. Prometheus' converter does not report the
// source of a sample, so the samples are assigned to the points by their order.
type point struct {
	attributes pcommon.Map
	// owner is a hash of the identity of the resource, the scope and the metric.
	owner uint64
	// stream caches the hash of owner and the attributes. It is 0 before the first call of identify.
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
	for _, sm := range rm.ScopeMetrics().All() {
		scope := sm.Scope()
		scopeHash := ingesterapi.MixHashes(resourceHash, hashMap(scope.Attributes()), xxhash.Sum64String(scope.Name()),
			xxhash.Sum64String(scope.Version()), xxhash.Sum64String(sm.SchemaUrl()))
		for _, m := range sm.Metrics().All() {
			c.listMetric(m, scopeHash)
		}
	}
}

func (c *conversion) listMetric(m pmetric.Metric, scopeHash uint64) {
	temporality := temporalityOf(m)
	owner := ingesterapi.MixHashes(scopeHash, xxhash.Sum64String(m.Name()), xxhash.Sum64String(m.Unit()),
		uint64(m.Type()), uint64(temporality))
	if m.Type() == pmetric.MetricTypeSum && m.Sum().IsMonotonic() {
		owner++
	}
	isDelta := temporality == pmetric.AggregationTemporalityDelta
	isGauge := m.Type() == pmetric.MetricTypeGauge
	add := func(attributes pcommon.Map, start, end pcommon.Timestamp, n int) {
		p := point{attributes: attributes, owner: owner, samples: int32(n), isDelta: isDelta}
		switch { // A cumulative point with an equal value is redundant, and ingesters reject any other value.
		case isDelta:
			p.instant = ingesterapi.MixHashes(uint64(end-start), uint64(end%millisecond))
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
		p.stream = p.owner + c.hashAttributes(p.attributes)
	}
	identity := collision.Point{T: t, Stream: p.stream, Instant: p.instant}
	if p.isDelta { // Two equal deltas in one request count twice.
		identity.Occurrence = uint64(number)
	}
	return identity
}

// hashAttributes is like hashMap, but omits the replica label. The failover of an HA pair is not a new stream.
func (c *conversion) hashAttributes(m pcommon.Map) uint64 {
	sum := hashMap(m)
	if key, replica := c.settings.findLabel(m, c.settings.replicaLabel); replica != "" {
		value, _ := m.Get(key)
		sum -= hashValue(xxhash.Sum64String(key), value)
	}
	return sum
}

// hashMap returns a hash that does not depend on the order of the attributes.
func hashMap(m pcommon.Map) (sum uint64) {
	for key, value := range m.All() {
		sum += hashValue(xxhash.Sum64String(key), value)
	}
	return sum
}

// hashValue combines the hash prefix with the type and the content of v.
func hashValue(prefix uint64, v pcommon.Value) uint64 {
	var h uint64
	switch v.Type() {
	case pcommon.ValueTypeInt:
		h = uint64(v.Int())
	case pcommon.ValueTypeDouble:
		h = math.Float64bits(v.Double())
	case pcommon.ValueTypeMap:
		h = hashMap(v.Map())
	case pcommon.ValueTypeSlice:
		for _, element := range v.Slice().All() {
			h = hashValue(h, element)
		}
	default:
		h = xxhash.Sum64String(v.AsString())
	}
	return ingesterapi.MixHashes(prefix, uint64(v.Type()), h)
}
