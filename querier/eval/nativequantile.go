package eval

import (
	"math"

	"github.com/prometheus/prometheus/model/histogram"
)

// maxKnownBuckets bounds the memory of a bucketBounds.
const maxKnownBuckets = 4096

// bucketBounds remembers the bounds of positive exponential buckets, because few buckets hold the quantiles of a query.
type bucketBounds map[bucketID]logBounds

type bucketID struct{ schema, index int32 }

type logBounds struct{ lower, logLower, logUpper float64 }

func (known bucketBounds) of(id bucketID) logBounds {
	bounds, ok := known[id]
	if !ok {
		one := histogram.FloatHistogram{
			Schema:        id.schema,
			PositiveSpans: []histogram.Span{{Offset: id.index, Length: 1}}, PositiveBuckets: []float64{1},
		}
		it := one.PositiveBucketIterator()
		it.Next()
		b := it.At()
		if bounds = (logBounds{b.Lower, math.Log2(b.Lower), math.Log2(b.Upper)}); len(known) < maxKnownBuckets {
			known[id] = bounds
		}
	}
	return bounds
}

// quantile returns the same bits as promql.HistogramQuantile, for the usual case that the quantile lies in a positive
// exponential bucket and no bucket is negative. Otherwise ok is false. q must be from 0 to 1.
func (known bucketBounds) quantile(q float64, h *histogram.FloatHistogram) (_ float64, ok bool) {
	counts := h.PositiveBuckets
	if h.UsesCustomBuckets() || len(h.NegativeBuckets) > 0 || math.IsNaN(h.Sum) || !(h.Count > 0) {
		return 0, false
	}

	// Prometheus counts from the nearer end, which affects the rounding.
	at, direction, rank, count := len(counts)-1, -1, (1-q)*h.Count, 0.0
	if q < 0.5 {
		at, direction, rank = 0, 1, q*h.Count
		if h.ZeroCount > 0 {
			if count = h.ZeroCount; count >= rank {
				return 0, false
			}
		}
	}
	for ; at >= 0 && at < len(counts); at += direction {
		if count += counts[at]; counts[at] != 0 && count >= rank {
			break
		}
	}
	if at < 0 || at == len(counts) || !(count <= h.Count) {
		return 0, false
	}

	bounds := known.of(bucketID{h.Schema, indexOf(h.PositiveSpans, at)})
	if !(bounds.lower > 0) || bounds.lower < h.ZeroThreshold {
		return 0, false
	}
	below := count - rank // observations of the bucket below the quantile
	if q < 0.5 {
		below = rank - (count - counts[at])
	}
	return math.Exp2(bounds.logLower + (bounds.logUpper-bounds.logLower)*(below/counts[at])), true
}

// indexOf returns the index of the bucket at a position in the list of counts.
func indexOf(spans []histogram.Span, position int) (index int32) {
	for _, span := range spans {
		if index += span.Offset; position < int(span.Length) {
			break
		}
		position -= int(span.Length)
		index += int32(span.Length) //nolint:gosec // The buckets are in memory.
	}
	return index + int32(position) //nolint:gosec // as above
}
