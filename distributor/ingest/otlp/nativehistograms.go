package otlp

import (
	"encoding/binary"
	"math"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/value"
	"go.opentelemetry.io/collector/pdata/pmetric"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

const (
	// zeroThreshold is the width that Prometheus' converter gives to each zero bucket.
	zeroThreshold = 1e-128
	// maxBridgedGap is the largest number of empty buckets that do not start a new span.
	maxBridgedGap = 2

	// These are the field numbers of the positive or negative buckets of an exponential histogram.
	offsetField = 1
	countsField = 2
)

func histogramBytes(h *histogram.Histogram) int {
	sample := ingesterapi.Histogram{H: h}
	return sample.Bytes()
}

// nativeHistogram returns the histogram of a point, or nil if the point must pass through the converter.
func (r *valueReader) nativeHistogram(p *encodedPoint, isDelta bool) *histogram.Histogram {
	h := &histogram.Histogram{Count: p.fields[countField], Sum: p.float(sumField)}
	if p.isStale() {
		h.Count, h.Sum = value.StaleNaN, math.Float64frombits(value.StaleNaN)
	}
	if isDelta {
		h.CounterResetHint = histogram.GaugeType
	}

	if p.layout.metricType == pmetric.MetricTypeHistogram {
		r.setCustomBuckets(h, p)
	} else if !r.setExponentialBuckets(h, p) {
		return nil
	}
	return h
}

func (r *valueReader) setCustomBuckets(h *histogram.Histogram, p *encodedPoint) {
	h.Schema = histogram.CustomBucketsSchema
	if bounds := p.bytes(boundsField); len(bounds) > 0 {
		h.CustomValues = make([]float64, len(bounds)/fixedBytes)
		for i := range h.CustomValues {
			h.CustomValues[i] = math.Float64frombits(binary.LittleEndian.Uint64(bounds[i*fixedBytes:]))
		}
	}

	r.counts = r.counts[:0]
	var offset int32 // the number of leading empty buckets
	for counts := p.bytes(bucketCountsField); len(counts) > 0; counts = counts[fixedBytes:] {
		if count := binary.LittleEndian.Uint64(counts); count > 0 || len(r.counts) > 0 {
			r.counts = append(r.counts, count)
		} else {
			offset++
		}
	}
	if h.PositiveSpans, h.PositiveBuckets = sparseBuckets(r.counts, offset, 0); len(r.counts) > 0 {
		h.PositiveSpans[0].Offset-- // Custom buckets have the same indexes in both protocols.
	}
}

func (r *valueReader) setExponentialBuckets(h *histogram.Histogram, p *encodedPoint) bool {
	scale := decodeSint32(p.fields[scaleField])
	if scale < histogram.ExponentialSchemaMin {
		return false
	}
	h.Schema = min(scale, histogram.ExponentialSchemaMax)
	h.ZeroThreshold, h.ZeroCount = zeroThreshold, p.fields[zeroCountField]

	offset, ok := r.readBuckets(p.bytes(positiveField))
	if !ok {
		return false
	}
	h.PositiveSpans, h.PositiveBuckets = sparseBuckets(r.counts, offset, scale-h.Schema)
	if offset, ok = r.readBuckets(p.bytes(negativeField)); !ok {
		return false
	}
	h.NegativeSpans, h.NegativeBuckets = sparseBuckets(r.counts, offset, scale-h.Schema)
	return true
}

// readBuckets sets r.counts to the buckets of a message, and returns the index of the first bucket.
func (r *valueReader) readBuckets(message []byte) (offset int32, ok bool) {
	r.counts = r.counts[:0]
	fields := fieldReader{message: message}
	for fields.next() {
		switch {
		case fields.is(offsetField, protowire.VarintType):
			offset = decodeSint32(fields.bits)
		case fields.is(countsField, protowire.VarintType):
			r.counts = append(r.counts, fields.bits)
		case fields.is(countsField, protowire.BytesType):
			for packed := fields.value(); len(packed) > 0; {
				count, n := protowire.ConsumeVarint(packed)
				if n < 0 {
					return 0, false
				}
				r.counts, packed = append(r.counts, count), packed[n:]
			}
		default:
			return 0, false
		}
	}
	return offset, !fields.failed
}

// sparseBuckets converts consecutive buckets, of which the first has the index offset in OTLP. It merges each
// 2^scaleDown buckets into one.
//
// It has the results of convertBucketsLayout in Prometheus' converter, which is not exported. That includes the
// position of empty buckets, because a retry must repeat the same histogram.
func sparseBuckets(counts []uint64, offset, scaleDown int32) ([]histogram.Span, []int64) {
	if len(counts) == 0 {
		return nil, nil
	}

	indexOf := func(i int) int32 { return (int32(i)+offset)>>scaleDown + 1 }
	index := indexOf(0)
	spans, deltas := []histogram.Span{{Offset: index}}, make([]int64, 0, len(counts)>>scaleDown+1)
	var count, previous int64
	add := func(gap int32) {
		if gap > maxBridgedGap {
			spans, gap = append(spans, histogram.Span{Offset: gap}), 0
		}
		for range gap {
			deltas, previous = append(deltas, -previous), 0
		}
		deltas, previous = append(deltas, count-previous), count
		spans[len(spans)-1].Length += uint32(max(gap, 0)) + 1
	}

	for i, n := range counts {
		next := indexOf(i)
		if next != index && count != 0 {
			add(next - index - 1)
			count, index = 0, next
		}
		count += int64(n)
	}
	add(indexOf(len(counts)-1) - index)
	return spans, deltas
}
