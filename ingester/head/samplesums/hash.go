package samplesums

import (
	"encoding/binary"
	"math"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/prometheus/model/histogram"
)

// Sample is a float or a histogram, as the TSDB stores it. ST must be 0 if the TSDB stores no start timestamps.
type Sample struct {
	T, ST int64
	V     float64
	H     *histogram.Histogram
	FH    *histogram.FloatHistogram
}

// These constants distinguish the types of histograms in the input of the hash.
const (
	integerHistogram = iota
	floatHistogram
)

// hasher hashes samples. All members of a cluster must compute the same hashes.
type hasher struct{ buffer []byte }

// hash returns the hash of a sample of the series with the given hash.
func (h *hasher) hash(series uint64, s Sample) uint64 {
	b := appendWords(h.buffer[:0], series, uint64(s.T), uint64(s.ST))
	switch {
	case s.H != nil:
		x := s.H
		b = appendWords(b, integerHistogram, uint64(x.CounterResetHint), uint64(x.Schema), x.Count, x.ZeroCount)
		b = appendFloats(appendFloats(b, x.Sum, x.ZeroThreshold), x.CustomValues...)
		b = appendBuckets(b, x.PositiveSpans, x.PositiveBuckets, addDelta)
		b = appendBuckets(b, x.NegativeSpans, x.NegativeBuckets, addDelta)
	case s.FH != nil:
		x := s.FH
		b = appendWords(b, floatHistogram, uint64(x.CounterResetHint), uint64(x.Schema))
		b = appendFloats(appendFloats(b, x.Count, x.ZeroCount, x.Sum, x.ZeroThreshold), x.CustomValues...)
		b = appendBuckets(b, x.PositiveSpans, x.PositiveBuckets, floatBits)
		b = appendBuckets(b, x.NegativeSpans, x.NegativeBuckets, floatBits)
	default:
		b = appendFloats(b, s.V)
	}
	h.buffer = b
	return xxhash.Sum64(b)
}

// appendBuckets appends the index and the count of each bucket, and an end mark. It omits empty buckets, because a
// commit adds them to a histogram in place, depending on the replica's chunk. countOf returns the count of a
// bucket, given that of the previous bucket.
func appendBuckets[B int64 | float64](
	b []byte, spans []histogram.Span, buckets []B, countOf func(previous uint64, bucket B) uint64,
) []byte {
	var index, count uint64
	for _, span := range spans {
		index += uint64(span.Offset)
		n := min(int(span.Length), len(buckets)) // Prometheus does not validate a stale marker.
		for _, bucket := range buckets[:n] {
			if count = countOf(count, bucket); count != 0 {
				b = appendWords(b, index, count)
			}
			index++
		}
		buckets = buckets[n:]
	}
	return appendWords(b, 0, 0)
}

func addDelta(previous uint64, delta int64) uint64 { return previous + uint64(delta) }
func floatBits(_ uint64, count float64) uint64     { return math.Float64bits(count) }

func appendWords(b []byte, words ...uint64) []byte {
	for _, w := range words {
		b = binary.LittleEndian.AppendUint64(b, w)
	}
	return b
}

func appendFloats(b []byte, values ...float64) []byte {
	for _, v := range values {
		b = binary.LittleEndian.AppendUint64(b, math.Float64bits(v))
	}
	return b
}
