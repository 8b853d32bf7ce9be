package packchunk

import (
	"iter"
	"math"
	"slices"
	"sort"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/chunkstore/codec/xorchunk"
)

// These durations are in milliseconds.
const (
	hour = 60 * 60 * 1000
	// Day is the longest time range of a packed chunk.
	Day = 24 * hour
	// chunkRange is the usual time range of a packed chunk. A query over one hour of day-long chunks
	// takes up to 3 times the CPU time.
	chunkRange = 4 * hour
	// xorRange is the time range within which Prometheus cuts its chunks.
	xorRange = 2 * hour
)

const (
	// sparseDaySamples is the number of samples up to which a day is not cut. The headers of six chunks
	// would outweigh so few samples.
	sparseDaySamples = 1500
	// xorSamples is the number of samples for which Prometheus sizes its chunks.
	xorSamples = 120
)

// Cut divides the sorted samples of one series into the contents of packed chunks. The result depends
// only on the timestamps, so the series of a target get chunks with equal timestamps.
func Cut(points []promql.FPoint) iter.Seq[[]promql.FPoint] {
	return func(yield func([]promql.FPoint) bool) {
		for day := range cut(points, Day, math.MaxInt32) {
			length := int64(chunkRange)
			if len(day) <= sparseDaySamples {
				length = Day
			}
			for part := range cut(day, length, MaxSamples) {
				if !yield(part) {
					return
				}
			}
		}
	}
}

// EncodeXOR encodes sorted samples as XOR chunks of the size that Prometheus writes, and appends them to dst.
func EncodeXOR(dst []chunks.Meta, points []promql.FPoint) []chunks.Meta {
	for part := range cut(points, xorRange, xorSamples) {
		dst = append(dst, xorchunk.Encode(part))
	}
	return dst
}

// cut divides points at multiples of length, and each piece into equal parts of at most limit samples.
func cut(points []promql.FPoint, length int64, limit int) iter.Seq[[]promql.FPoint] {
	return func(yield func([]promql.FPoint) bool) {
		for rest := points; len(rest) > 0; {
			number := RangeOf(rest[0].T, length)
			n := sort.Search(len(rest), func(i int) bool { return RangeOf(rest[i].T, length) > number })
			parts := (n-1)/limit + 1
			for part := range slices.Chunk(rest[:n], (n-1)/parts+1) {
				if !yield(part) {
					return
				}
			}
			rest = rest[n:]
		}
	}
}

// RangeOf returns the number of the time range of the given length that contains t. Range 0 starts at the
// Unix epoch. Unlike the end of a range, its number cannot overflow.
func RangeOf(t, length int64) int64 {
	if t%length < 0 {
		return t/length - 1
	}
	return t / length
}
