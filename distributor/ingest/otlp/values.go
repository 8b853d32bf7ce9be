package otlp

import (
	"encoding/binary"
	"math"
	"unsafe"

	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/value"
	"go.opentelemetry.io/collector/pdata/pmetric"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
)

const (
	// fixedBytes is the size of an element in a packed list of bounds or bucket counts.
	fixedBytes = 8

	// These are the field numbers of a quantile of a summary.
	quantileField      = 1
	quantileValueField = 2
)

// sampleValue is the part of a sample that the cache cannot know.
type sampleValue struct {
	v         float64
	h         *histogram.Histogram
	exemplars []exemplar.Exemplar
}

// valueReader computes the sample values of cached points. They must equal those of Prometheus' converter, and have
// the same order. It leaves each point that the filter would reject or change to the filter.
type valueReader struct {
	values        []sampleValue
	customBuckets bool // true if explicit bounds become a native histogram

	// These buffers hold parts of the current point.
	quantiles      []byte
	quantileValues []float64
	counts         []uint64
	exemplars      exemplarReader
}

// key returns the key of a point of the given metric, or false if the point cannot be cached. Besides the
// attributes, it covers the fields that decide which series the point has.
func (r *valueReader) key(metric conversioncache.Key, p *encodedPoint) (_ conversioncache.Key, ok bool) {
	key := metric.WithSet(p.attributes)
	switch {
	case !p.regular:
		return key, false
	case p.layout.metricType == pmetric.MetricTypeHistogram:
		bounds, counts := p.bytes(boundsField), p.bytes(bucketCountsField)
		key = key.With(bounds[:min(len(bounds), len(counts))]).WithNumber(uint64(p.present & setOf(sumField)))
		return key, len(bounds)%fixedBytes == 0 && len(counts)%fixedBytes == 0
	case p.layout.metricType == pmetric.MetricTypeSummary:
		ok = r.readQuantiles(p)
		return key.With(r.quantiles), ok
	}
	return key, true
}

func (r *valueReader) readQuantiles(p *encodedPoint) bool {
	r.quantiles, r.quantileValues = r.quantiles[:0], r.quantileValues[:0]
	for list := (fieldReader{message: p.message}); list.next(); {
		if list.number != quantilesField {
			continue
		}
		var bits [quantileValueField + 1]uint64
		fields := fieldReader{message: list.value()}
		for fields.next() {
			if fields.number > quantileValueField || fields.wireType != protowire.Fixed64Type {
				return false
			}
			bits[fields.number] = fields.bits
		}
		if fields.failed {
			return false
		}
		r.quantiles = binary.LittleEndian.AppendUint64(r.quantiles, bits[quantileField])
		r.quantileValues = append(r.quantileValues, math.Float64frombits(bits[quantileValueField]))
	}
	return true
}

// read appends the values of a point that has a key, and returns their memory. If it returns false,
// it has appended nothing, and the point must pass through the converter.
func (r *valueReader) read(p *encodedPoint, isDelta bool) (size int, ok bool) {
	exemplars, ok := r.exemplars.read(p)
	if !ok {
		return 0, false
	}

	first := len(r.values)
	switch t := p.layout.metricType; {
	case t == pmetric.MetricTypeGauge: // The converter drops the exemplars of gauges.
		ok = r.addNumber(p, nil)
	case t == pmetric.MetricTypeSum:
		ok = r.addNumber(p, exemplars)
	case t == pmetric.MetricTypeSummary:
		r.addSummary(p)
	case t == pmetric.MetricTypeHistogram && !r.customBuckets:
		r.addClassicHistogram(p, exemplars)
	default:
		h := r.nativeHistogram(p, isDelta)
		if h == nil {
			return 0, false
		}
		r.values = append(r.values, sampleValue{h: h, exemplars: exemplars})
		size = histogramBytes(h)
	}

	for _, e := range exemplars {
		size += int(unsafe.Sizeof(e)) + int(e.Labels.ByteSize())
	}
	return size + (len(r.values)-first)*int(unsafe.Sizeof(sampleValue{})), ok
}

// add appends a float of p.
func (r *valueReader) add(p *encodedPoint, v float64, exemplars []exemplar.Exemplar) {
	if p.isStale() {
		v = math.Float64frombits(value.StaleNaN)
	}
	r.values = append(r.values, sampleValue{v: v, exemplars: exemplars})
}

func (r *valueReader) addNumber(p *encodedPoint, exemplars []exemplar.Exemplar) bool {
	isDouble, isInt := p.present.has(doubleField), p.present.has(intField)
	if isDouble == isInt && !p.isStale() {
		return false
	}
	v := p.float(doubleField)
	if isInt {
		v = float64(int64(p.fields[intField]))
	}
	r.add(p, v, exemplars)
	return true
}

func (r *valueReader) addSummary(p *encodedPoint) {
	r.readQuantiles(p) // The point has a key, so this succeeds.
	r.add(p, p.float(sumField), nil)
	r.add(p, float64(p.fields[countField]), nil)
	for _, v := range r.quantileValues {
		r.add(p, v, nil)
	}
}

func (r *valueReader) addClassicHistogram(p *encodedPoint, exemplars []exemplar.Exemplar) {
	if p.present.has(sumField) {
		r.add(p, p.float(sumField), nil)
	}
	r.add(p, float64(p.fields[countField]), nil)

	bounds, counts := p.bytes(boundsField), p.bytes(bucketCountsField)
	var cumulative uint64
	for i := 0; i < min(len(bounds), len(counts)); i += fixedBytes {
		bound := math.Float64frombits(binary.LittleEndian.Uint64(bounds[i:]))
		cumulative += binary.LittleEndian.Uint64(counts[i:])

		// The exemplars are assumed to be sorted by value.
		n := 0
		for ; n < len(exemplars); n++ {
			if exemplars[n].Value > bound {
				break
			}
		}
		r.add(p, float64(cumulative), exemplars[:n])
		exemplars = exemplars[n:]
	}
	r.add(p, float64(p.fields[countField]), exemplars)
}
