package xorchunk

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
)

// histogramHeaderBytes covers the number of samples and the flags of a histogram chunk.
const histogramHeaderBytes = 3

// These are the positions in histogramIterator.numbers.
const (
	timeAt = iota
	countAt
	zeroCountAt
	bucketsAt
)

// histogramIterator reads a chunkenc.HistogramChunk.
//
// The chunk starts with the bucket layout that its samples share. The first sample has a timestamp, a count, a
// zero count, a 64-bit sum and the bucket deltas. Later samples have an XOR-encoded sum, and the change of the slope
// of all other numbers. A staleness marker has no buckets.
type histogramIterator struct {
	bitReader
	chunk       chunkenc.Chunk
	read, total int
	err         error

	gauge                        bool
	schema                       int32
	zeroThreshold                float64
	positiveSpans, negativeSpans []histogram.Span
	customValues                 []float64 // shared with the returned histograms
	positives                    int       // buckets

	numbers, slopes   []int64
	sum               uint64
	sumSize, trailing uint // position of the changed bits of the sum
}

// reset reads the layout of a chunk. It returns false if only Prometheus can read the chunk, or describe its fault.
func (it *histogramIterator) reset(c chunkenc.Chunk, data []byte) bool {
	if len(data) < histogramHeaderBytes {
		return false
	}
	padded := append(append(it.padded[:0], data[histogramHeaderBytes:]...), make([]byte, padding)...)
	*it = histogramIterator{
		bitReader: bitReader{padded: padded}, chunk: c, total: int(binary.BigEndian.Uint16(data)), sumSize: 64,
		gauge:   chunkenc.CounterResetHeader(data[2]&chunkenc.CounterResetHeaderMask) == chunkenc.GaugeType,
		numbers: it.numbers, slopes: it.slopes, positiveSpans: it.positiveSpans, negativeSpans: it.negativeSpans,
	}

	switch code := it.bits(8); code {
	case 0:
	case 255:
		it.zeroThreshold = math.Float64frombits(it.bits(64))
	default:
		it.zeroThreshold = math.Ldexp(0.5, int(code)-243)
	}
	it.schema = int32(it.int()) //nolint:gosec // Prometheus truncates it too.
	var negatives int
	it.positiveSpans, it.positives = it.readSpans(it.positiveSpans[:0])
	it.negativeSpans, negatives = it.readSpans(it.negativeSpans[:0])
	if histogram.IsCustomBucketsSchema(it.schema) {
		it.readCustomValues()
	}

	n := bucketsAt + it.positives + negatives
	if it.failed() || !histogram.IsValidSchema(it.schema) || n > 8*len(data) { // Each number takes a bit.
		return false
	}
	it.numbers, it.slopes = append(it.numbers[:0], make([]int64, n)...), append(it.slopes[:0], make([]int64, n)...)
	return true
}

//nolint:gosec // Prometheus truncates the numbers too.
func (it *histogramIterator) readSpans(spans []histogram.Span) (_ []histogram.Span, buckets int) {
	for n := it.uint(); n > 0 && !it.failed(); n-- {
		span := histogram.Span{Length: uint32(it.uint())}
		span.Offset = int32(it.int())
		spans, buckets = append(spans, span), min(buckets+int(span.Length), math.MaxInt32/4)
	}
	return spans, buckets
}

func (it *histogramIterator) readCustomValues() {
	for n := it.uint(); n > 0 && !it.failed(); n-- {
		if thousandths := it.uint(); thousandths > 0 {
			it.customValues = append(it.customValues, float64(thousandths-1)/1000)
		} else {
			it.customValues = append(it.customValues, math.Float64frombits(it.bits(64)))
		}
	}
}

func (it *histogramIterator) Next() chunkenc.ValueType {
	switch {
	case it.err != nil || it.read == it.total:
		return chunkenc.ValNone
	case it.read == 0:
		it.numbers[timeAt] = it.int()
		it.numbers[countAt], it.numbers[zeroCountAt] = int64(it.uint()), int64(it.uint()) //nolint:gosec // They wrap.
		it.sum = it.bits(64)
		it.addInts(it.numbers[bucketsAt:], it.slopes[bucketsAt:])
		clear(it.slopes)
	default:
		it.addInts(it.numbers[:bucketsAt], it.slopes)
		if it.readSum(); !it.isStale() {
			it.addInts(it.numbers[bucketsAt:], it.slopes[bucketsAt:])
		}
	}

	if it.failed() {
		it.err = faultOf(it.chunk)
		return chunkenc.ValNone
	}
	it.read++
	return chunkenc.ValHistogram
}

// readSum decodes a float as decodeSamples does.
func (it *histogramIterator) readSum() {
	w := it.peek()
	if it.pos++; w>>63 == 0 {
		return
	}
	if it.pos++; w<<1>>63 != 0 {
		leading := uint(w << 2 >> 59)
		it.sumSize = (uint(w>>51)-1)&63 + 1
		it.trailing = (64 - leading - it.sumSize) & math.MaxUint8
		it.pos += 11
	}
	it.sum ^= it.bits(it.sumSize) << it.trailing
}

// faultOf returns the error of the own iterator of a corrupt chunk, which may name its location.
func faultOf(c chunkenc.Chunk) error {
	it := c.Iterator(nil)
	for typ := it.Next(); typ != chunkenc.ValNone; {
		typ = it.Next()
	}
	return cmp.Or(it.Err(), ErrCorrupt)
}

func (it *histogramIterator) Seek(t milliseconds) chunkenc.ValueType {
	for it.err != nil || it.read == 0 || it.AtT() < t {
		if it.Next() == chunkenc.ValNone {
			return chunkenc.ValNone
		}
	}
	return chunkenc.ValHistogram
}

func (it *histogramIterator) isStale() bool { return it.sum == value.StaleNaN }

// hint returns the counter reset hint of the current sample. That of the first sample would depend on the previous
// chunk.
func (it *histogramIterator) hint() histogram.CounterResetHint {
	switch {
	case it.gauge:
		return histogram.GaugeType
	case it.read > 1:
		return histogram.NotCounterReset
	default:
		return histogram.UnknownCounterReset
	}
}

//nolint:gosec // The counts are unsigned.
func (it *histogramIterator) counts() (count, zeroCount uint64) {
	return uint64(it.numbers[countAt]), uint64(it.numbers[zeroCountAt])
}

func (it *histogramIterator) AtHistogram(h *histogram.Histogram) (int64, *histogram.Histogram) {
	if it.isStale() {
		return it.AtT(), &histogram.Histogram{Sum: math.Float64frombits(it.sum)}
	}
	if h == nil {
		h = &histogram.Histogram{}
	}
	h.CounterResetHint, h.Schema, h.ZeroThreshold = it.hint(), it.schema, it.zeroThreshold
	h.Count, h.ZeroCount = it.counts()
	h.Sum, h.CustomValues = math.Float64frombits(it.sum), it.customValues
	h.PositiveSpans = append(h.PositiveSpans[:0], it.positiveSpans...)
	h.NegativeSpans = append(h.NegativeSpans[:0], it.negativeSpans...)
	h.PositiveBuckets = append(h.PositiveBuckets[:0], it.numbers[bucketsAt:][:it.positives]...)
	h.NegativeBuckets = append(h.NegativeBuckets[:0], it.numbers[bucketsAt+it.positives:]...)
	return it.AtT(), h
}

func (it *histogramIterator) AtFloatHistogram(h *histogram.FloatHistogram) (int64, *histogram.FloatHistogram) {
	if it.isStale() {
		return it.AtT(), &histogram.FloatHistogram{Sum: math.Float64frombits(it.sum)}
	}
	if h == nil {
		h = &histogram.FloatHistogram{}
	}
	count, zeroCount := it.counts()
	h.CounterResetHint, h.Schema, h.ZeroThreshold = it.hint(), it.schema, it.zeroThreshold
	h.Count, h.ZeroCount = float64(count), float64(zeroCount)
	h.Sum, h.CustomValues = math.Float64frombits(it.sum), it.customValues
	if !slices.Equal(h.PositiveSpans, it.positiveSpans) || !slices.Equal(h.NegativeSpans, it.negativeSpans) {
		h.PositiveSpans = append(h.PositiveSpans[:0], it.positiveSpans...)
		h.NegativeSpans = append(h.NegativeSpans[:0], it.negativeSpans...)
	}
	h.PositiveBuckets = accumulate(h.PositiveBuckets, it.numbers[bucketsAt:][:it.positives])
	h.NegativeBuckets = accumulate(h.NegativeBuckets, it.numbers[bucketsAt+it.positives:])
	return it.AtT(), h
}

// accumulate converts the differences between buckets to their counts. It overwrites buf.
func accumulate(buf []float64, deltas []int64) []float64 {
	counts, count := slices.Grow(buf[:0], len(deltas))[:len(deltas)], 0.0
	for i, delta := range deltas {
		count += float64(delta)
		counts[i] = count
	}
	return counts
}

func (it *histogramIterator) AtT() int64        { return it.numbers[timeAt] }
func (*histogramIterator) AtST() int64          { return 0 }
func (it *histogramIterator) Err() error        { return it.err }
func (*histogramIterator) At() (int64, float64) { panic("cannot read a float from a histogram chunk") }
