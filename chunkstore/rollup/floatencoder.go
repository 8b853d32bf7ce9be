package rollup

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"

	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
)

// These flags start the record of an interval.
const (
	flagRegular        = 1 << iota // the tail stores no times: each gap is one scrape interval, and no sample is stale
	flagConstant                   // all samples are equal, so neither the sum nor the tail stores values
	flagOmitsDecreases             // the key samples do not include every decrease
	flagPlain                      // the keys are the first and the last value, and both are on schedule
	flagSameCounts                 // the numbers of values and of tail samples equal those of the previous record
	flagRepeat                     // the record equals the previous record, and has no further bytes

	flagsNoTail = flagRegular | flagConstant // together, they leave nothing to store for the tail
)

// flagOnTime replaces flagPlain in an entry of a schedule. The first and the last sample are on schedule.
const flagOnTime = flagPlain

// The low bits of an encoded gap between two samples. The other bits count scrape intervals.
const (
	gapHasRemainder = 1 << iota // a varint in milliseconds follows
	gapStale                    // the sample is a staleness marker, and has no value
	gapBits         = iota
)

// maxGaugeDecreases is the number of decreases per interval that are kept for a metric without a
// counter's name. Real gauges decrease so often that keeping all decreases would save nothing.
const maxGaugeDecreases = 4

// floatEncoder encodes a day of floats. All numbers are varints:
//
//	header: scale, interval in minutes, scrape interval, first timestamp
//	record: flags, number of values, number of tail samples, number of key samples,
//	        key samples, sum, size of the tail, tail
//
// Each interval with samples has a record, which omits the fields that follow from its flags.
//
// A key sample is the gap and the difference to the previous
// key sample. The sum is relative to the last value, and is present only for scaleIntegers. The tail runs
// backwards from the last key sample, so that the decoder can stop at the start of a window.
//
// A packed chunk moves all fields that depend only on timestamps and staleness to a separate schedule:
//
//	schedule header: interval in minutes, scrape interval, first timestamp
//	schedule entry:  flags, number of values, number of tail samples, delay of the first sample, delay of
//	                 the last sample, size of the tail's gaps, gaps
//
// The value differences of all its tails form one list in the encoding of package packchunk, which is a
// third to two thirds of the size of varints:
//
//	header: number of differences, size of the list, list, scale
//	record: flags, number of key samples, key samples, sum, number of the tail's differences
//
// Its records set flagPlain also if the samples are not on schedule.
type floatEncoder struct {
	interval int64
	counter  bool
	packed   bool // true during encodePacked

	scale  scale
	scrape int64    // the usual gap between samples
	t, v   int64    // the last key sample
	counts [2]int64 // of values and of tail samples in the previous record

	out, record, previous, tail []byte
	keys, decreases             []int

	// These fields are used only for a packed chunk.
	schedule, body []byte
	differences    []int64
	lists          packchunk.Encoder
}

// encodePacked is like encode for a packed chunk, and sets e.schedule. It returns false if the tails have too
// many values.
func (e *floatEncoder) encodePacked(points []promql.FPoint) (body []byte, stored int, ok bool) {
	e.packed, e.differences = true, e.differences[:0]
	records, stored := e.encode(points)
	if e.packed = false; len(e.differences) > packchunk.MaxSamples {
		return nil, 0, false
	}
	e.tail = e.lists.AppendIntegers(e.tail[:0], e.differences)
	e.body = append(appendUvarints(e.body[:0], int64(len(e.differences)), int64(len(e.tail))), e.tail...)
	e.body = append(e.body, records...)
	return e.body, stored, true
}

// encode returns the encoded points, which are valid until the next call, and the number of stored samples.
func (e *floatEncoder) encode(points []promql.FPoint) (body []byte, stored int) {
	e.scale, e.scrape, e.t, e.v = scaleOf(points), scrapeInterval(points), points[0].T, 0
	e.out, e.previous = appendUvarints(e.out[:0], int64(e.scale)), e.previous[:0]
	if e.packed {
		e.schedule = binary.AppendVarint(appendUvarints(e.schedule[:0], e.interval/minute, e.scrape), e.t)
	} else {
		e.out = binary.AppendVarint(appendUvarints(e.out, e.interval/minute, e.scrape), e.t)
	}
	e.t, e.counts = e.t-e.scrape, [2]int64{}
	for len(points) > 0 {
		n, end := 1, intervalEnd(points[0].T, e.interval)
		for n < len(points) && points[n].T <= end {
			n++
		}
		stored += e.encodeRecord(points[:n], end)
		if points = points[n:]; bytes.Equal(e.record, e.previous) {
			e.out = append(e.out, flagRepeat)
		} else {
			e.out = append(e.out, e.record...)
		}
		e.record, e.previous = e.previous, e.record
	}
	return e.out, stored
}

// scrapeInterval estimates the usual gap between the samples. Any positive result is correct.
func scrapeInterval(points []promql.FPoint) int64 {
	gaps := make([]int64, 0, 15)
	for i := 1; i < len(points) && len(gaps) < cap(gaps); i++ {
		gaps = append(gaps, points[i].T-points[i-1].T)
	}
	if len(gaps) == 0 {
		return 1
	}
	slices.Sort(gaps)
	return gaps[len(gaps)/2]
}

// encodeRecord sets e.record for the interval that ends at end. It returns the number of stored samples.
func (e *floatEncoder) encodeRecord(points []promql.FPoint, end int64) (stored int) {
	flags, count, sum := e.findKeys(points)
	from, regular := e.findTail(points, end)
	timeFlags := int64(0)
	if regular {
		timeFlags |= flagRegular
	}
	counts := [2]int64{count, int64(len(points) - 1 - from)}
	if counts == e.counts {
		timeFlags |= flagSameCounts
	}
	e.counts = counts

	first, last := points[0], points[len(points)-1]
	delays := [2]int64{first.T - e.t - e.scrape, last.T - first.T - (count-1)*e.scrape}
	if (e.packed || delays == [2]int64{}) && len(e.keys) == 2 && count == int64(len(points)) {
		flags |= flagPlain
	}
	if e.packed {
		e.appendToSchedule(timeFlags, delays, points[from:])
		flags |= flagRegular | flagSameCounts // The record has neither gaps nor counts.
	} else {
		flags |= timeFlags
	}

	e.record = e.appendFlags(e.record[:0], flags)
	e.appendKeys(points, flags&flagPlain != 0)
	if e.scale == scaleIntegers && flags&flagConstant == 0 {
		e.record = binary.AppendVarint(e.record, sum-count*e.v)
	}
	switch {
	case flags&flagsNoTail == flagsNoTail:
	case e.packed:
		e.record = appendUvarints(e.record, e.collectDifferences(points[from:]))
	default:
		e.record = e.appendTail(e.record, points[from:], flags)
	}

	beforeTail, _ := slices.BinarySearch(e.keys, from)
	return beforeTail + len(points) - from
}

// appendFlags appends the flags, and the counts unless they are unchanged.
func (e *floatEncoder) appendFlags(b []byte, flags int64) []byte {
	if flags&flagSameCounts != 0 {
		return appendUvarints(b, flags)
	}
	return appendUvarints(b, flags, e.counts[0], e.counts[1])
}

func (e *floatEncoder) appendToSchedule(flags int64, delays [2]int64, tail []promql.FPoint) {
	if delays == [2]int64{} {
		e.schedule = e.appendFlags(e.schedule, flags|flagOnTime)
	} else {
		e.schedule = binary.AppendVarint(binary.AppendVarint(e.appendFlags(e.schedule, flags), delays[0]), delays[1])
	}
	if flags&flagRegular == 0 {
		e.schedule = e.appendTail(e.schedule, tail, flagConstant)
	}
}

func (e *floatEncoder) appendKeys(points []promql.FPoint, plain bool) {
	if !plain {
		e.record = appendUvarints(e.record, int64(len(e.keys)))
	}
	for _, i := range e.keys {
		p := points[i]
		if !plain {
			e.record = e.appendGap(e.record, p.T-e.t, p.F)
		}
		if e.t = p.T; !value.IsStaleNaN(p.F) {
			v := e.scale.toInt(p.F)
			e.record, e.v = binary.AppendVarint(e.record, v-e.v), v
		}
	}
}

// appendTail appends the tail to b, except for its last sample, which is a key sample.
func (e *floatEncoder) appendTail(b []byte, points []promql.FPoint, flags int64) []byte {
	e.tail = e.tail[:0]
	for i, later := len(points)-2, e.v; i >= 0; i-- {
		p := points[i]
		if flags&flagRegular == 0 {
			e.tail = e.appendGap(e.tail, points[i+1].T-p.T, p.F)
		}
		if flags&flagConstant == 0 && !value.IsStaleNaN(p.F) {
			v := e.scale.toInt(p.F)
			e.tail, later = binary.AppendVarint(e.tail, later-v), v
		}
	}
	return append(appendUvarints(b, int64(len(e.tail))), e.tail...)
}

// collectDifferences adds the values that appendTail would store to e.differences, and returns their number.
func (e *floatEncoder) collectDifferences(tail []promql.FPoint) int64 {
	before, later := len(e.differences), e.v
	for _, p := range slices.Backward(tail[:len(tail)-1]) {
		if !value.IsStaleNaN(p.F) {
			v := e.scale.toInt(p.F)
			e.differences, later = append(e.differences, later-v), v
		}
	}
	return int64(len(e.differences) - before)
}

// findKeys sets e.keys to the indexes of an interval's key samples. The sum is valid only for integers.
func (e *floatEncoder) findKeys(points []promql.FPoint) (flags, count, sum int64) {
	e.keys, e.decreases, flags = e.keys[:0], e.decreases[:0], flagConstant
	last, low, high := -1, 0, 0
	for i, p := range points {
		switch {
		case value.IsStaleNaN(p.F):
			e.keys, flags = append(e.keys, i), 0
			continue
		case last < 0:
			e.keys, low, high = append(e.keys, i), i, i
		case math.Float64bits(p.F) != math.Float64bits(points[last].F):
			flags = 0
			// A change to or from NaN counts as a decrease. Otherwise, omitting the NaN could create a reset.
			if rises := p.F >= points[last].F; !rises {
				e.decreases = append(e.decreases, last, i)
			}
			// As in Prometheus, the first of equal extremes wins, which matters for 0 and -0.
			if p.F < points[low].F || math.IsNaN(points[low].F) {
				low = i
			}
			if p.F > points[high].F || math.IsNaN(points[high].F) {
				high = i
			}
		}
		last, count, sum = i, count+1, sum+int64(p.F)
	}
	if last < 0 {
		return flags, 0, 0
	}

	e.keys = append(e.keys, last, low)
	if f := points[high].F; f == 0 || f != points[last].F { // The last value of a counter is also its highest.
		e.keys = append(e.keys, high)
	}
	if e.counter || len(e.decreases) <= 2*maxGaugeDecreases {
		e.keys = append(e.keys, e.decreases...)
	} else {
		flags |= flagOmitsDecreases
	}
	slices.Sort(e.keys)
	e.keys = slices.Compact(e.keys)
	return flags, count, sum
}

// findTail returns the index at which the tail of an interval starts, and whether flagRegular applies.
func (e *floatEncoder) findTail(points []promql.FPoint, end int64) (from int, regular bool) {
	from, regular = len(points)-1, true
	for values := 0; from > 0; from-- {
		if !value.IsStaleNaN(points[from].F) {
			values++
		}
		earlier := points[from-1]
		if earlier.T <= end-Tail && values >= 2 {
			break
		}
		regular = regular && points[from].T-earlier.T == e.scrape && !value.IsStaleNaN(earlier.F)
	}
	return from, regular
}

// appendGap appends the distance in time to a sample with the value f.
func (e *floatEncoder) appendGap(b []byte, gap int64, f float64) []byte {
	scrapes := (gap + e.scrape/2) / e.scrape
	code := scrapes << gapBits
	if value.IsStaleNaN(f) {
		code |= gapStale
	}
	if remainder := gap - scrapes*e.scrape; remainder != 0 {
		return binary.AppendVarint(appendUvarints(b, code|gapHasRemainder), remainder)
	}
	return appendUvarints(b, code)
}
