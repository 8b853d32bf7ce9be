package otlp

import (
	"math"

	"github.com/cespare/xxhash/v2"
	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/duramendb/duramen/distributor/ingest/collision"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// pointBytes is the memory of a point and of its entry in filter.sources.
const pointBytes = 64

// point describes a data point that has passed the filter, or is cached. Prometheus' converter does not report the
// source of a sample, so the samples are assigned to the points by their order.
type point struct {
	attributes pcommon.Map // not set for a cached point
	// stream is a hash of the identity of the resource, the scope and the metric. The hash of the attributes is
	// added before the first sample, when they no longer change.
	stream     uint64
	start, end pcommon.Timestamp
	// samples is the number of samples that the converter creates, and appended counts them.
	samples, appended int32
	// source is the index in scan.points, or 0 if the request was not scanned.
	source           int32
	isDelta, isGauge bool
	cacheable        bool
	rejected         bool
}

// listPoints fills the empty c.points with the points of a resource, in the order of their conversion.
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
		p := point{
			attributes: attributes, stream: owner, start: start, end: end, samples: int32(n),
			isDelta: isDelta, isGauge: isGauge,
		}
		if sources := c.filter.sources; len(sources) > 0 {
			p.source = sources[len(c.points)]
			p.cacheable = c.scan.points[p.source].hasKey && c.isCacheable(attributes)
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

// identify returns the identity of p, which has the given number in its request.
func (p *point) identify(number int32) collision.Point {
	identity := collision.Point{T: millis(p.end), Stream: p.stream}
	switch { // A cumulative point with an equal value is redundant, and ingesters reject any other value.
	case p.isDelta:
		identity.Instant = ingesterapi.MixHashes(uint64(p.end-p.start), uint64(p.end%millisecond))
		identity.Occurrence = uint64(number) // Two equal deltas in one request count twice.
	case p.isGauge:
		identity.Instant = uint64(p.end % millisecond)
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
