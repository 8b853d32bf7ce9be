package rollup

import (
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
)

// Decode appends the samples of a chunk that the windows need to points, including staleness markers.
// It appends the other values to holes. Windows.Fit must accept the chunk's day.
// The error is ErrNeedsSamples, ErrHistograms or ErrCorrupt.
func Decode(points []promql.FPoint, holes []Hole, data []byte, w *Windows) ([]promql.FPoint, []Hole, error) {
	r, kind := openChunk(data)
	switch kind {
	case kindFloats:
	case kindHistograms:
		return points, holes, ErrHistograms
	case kindTooLarge:
		return points, holes, ErrNeedsSamples
	default:
		return points, holes, ErrCorrupt
	}

	d := floatDecoder{reader: r, windows: w, points: points, holes: holes, maxPoints: len(points) + 2*maxSamples}
	err := d.decode()
	return d.points, d.holes, err
}

// floatDecoder reads the format that floatEncoder describes.
type floatDecoder struct {
	reader

	windows   *Windows
	points    []promql.FPoint
	holes     []Hole
	maxPoints int // limits the memory that a corrupt chunk can allocate

	scale            scale
	interval, scrape int64
	t, v             int64 // the last key sample
	end              int64 // of the current interval
	start            int64 // of the first window that starts in or after the current tail
	nextEnd          int64 // the first end of a window at or after the end of the current interval

	count, tailSamples int // of the current record
	// rising is true if the last two points enclose the last hole, the values between them never decrease,
	// and no window starts or ends in their intervals.
	rising bool
}

func (d *floatDecoder) decode() error {
	d.scale = scale(d.bounded(d.uvarint(), int(scaleBits)))
	d.interval = int64(d.bounded(d.uvarint(), int(Day/minute))) * minute
	d.scrape, d.t = int64(d.uvarint()), d.varint()
	if d.interval == 0 || !d.more() {
		return ErrCorrupt
	}
	d.end, d.t = intervalEnd(d.t, d.interval)-d.interval, d.t-d.scrape
	d.start, d.nextEnd = math.MinInt64, math.MinInt64

	previous := len(d.data) // A chunk that starts with flagRepeat reads past its end.
	for d.more() {
		at := d.at
		if d.data[at] != flagRepeat {
			previous = at
		}
		d.at = previous
		if err := d.decodeRecord(); err != nil {
			return err
		}
		if at != previous {
			d.at = at + 1
		}
	}
	return d.finish()
}

func (d *floatDecoder) decodeRecord() error {
	flags, first, previous := d.uvarint(), len(d.points), d.v
	if flags&flagSameCounts == 0 {
		d.count, d.tailSamples = d.bounded(d.uvarint(), maxSamples), d.bounded(d.uvarint(), maxSamples)
	}
	if flags&flagPlain == 0 {
		d.decodeKeys()
	} else {
		t, v := d.t+d.scrape, d.v+signed(d.uvarint())
		d.t, d.v = d.t+int64(d.count)*d.scrape, v+signed(d.uvarint())
		d.points = append(d.points,
			promql.FPoint{T: t, F: d.scale.toFloat(v)}, promql.FPoint{T: d.t, F: d.scale.toFloat(d.v)})
	}
	sum := int64(d.count) * d.v
	if d.scale == scaleIntegers && flags&flagConstant == 0 {
		sum += signed(d.uvarint())
	}
	var tail []byte
	if flags&flagsNoTail != flagsNoTail {
		tail = d.bytes(d.uvarint())
	}
	if n := len(d.points); d.corrupt || n == first || n+d.tailSamples > d.maxPoints || d.points[first].T <= d.end {
		return ErrCorrupt
	}

	d.nextInterval()
	needsTail, wasRising := d.start < d.t || d.windows.Need == NeedLastTwo, d.rising
	// A decrease among more than two values would need a third key sample.
	rises := flags&(flagPlain|flagOmitsDecreases) == flagPlain && d.count > 2 && !needsTail
	d.rising = rises && min(d.start, d.nextEnd) > d.end
	if rises && wasRising && d.extendHole(sum+previous-d.v) {
		return nil
	}
	if needsTail {
		d.decodeTail(reader{data: tail}, d.tailSamples, flags, first)
	}
	return d.addHole(Hole{Count: d.count, Sum: sum}, flags, d.points[first:])
}

func (d *floatDecoder) decodeKeys() {
	for keys := d.bounded(d.uvarint(), maxSamples); keys > 0 && !d.corrupt; keys-- {
		gap, f := d.uvarint(), math.Float64frombits(value.StaleNaN)
		if d.t += int64(gap>>gapBits) * d.scrape; gap&gapHasRemainder != 0 {
			d.t += d.varint()
		}
		if gap&gapStale == 0 {
			d.v += signed(d.uvarint())
			f = d.scale.toFloat(d.v)
		}
		d.points = append(d.points, promql.FPoint{T: d.t, F: f})
	}
}

// extendHole joins two rising intervals unless the value decreases between them. The caller then has fewer
// points and holes to visit. sum is the sum of the values that join the hole.
func (d *floatDecoder) extendHole(sum int64) (joined bool) {
	n := len(d.points)
	// If the highest value is zero, its first occurrence must be kept for its sign.
	if joined = d.points[n-2].F >= d.points[n-3].F && d.points[n-1].F != 0; joined {
		h := &d.holes[len(d.holes)-1]
		h.Count, h.Sum = h.Count+d.count, h.Sum+sum
		d.points = append(d.points[:n-3], d.points[n-1])
	}
	return joined
}

// nextInterval advances d.end, d.start and d.nextEnd to the interval of the last key sample. It avoids divisions
// in the usual case.
func (d *floatDecoder) nextInterval() {
	if d.end += d.interval; d.end < d.t {
		d.end = intervalEnd(d.t, d.interval)
	}
	if d.nextEnd < d.end {
		d.nextEnd = d.windows.nextEnd(d.end)
	}
	if w := d.windows; d.start < d.end-Tail {
		end := w.nextEnd(d.end - Tail + w.Length)
		if d.start = end - w.Length; end > w.Last || !w.needsStart() {
			d.start = math.MaxInt64
		}
	}
}

// decodeTail reads up to n samples from a tail, and merges them with the key samples in d.points[first:].
func (d *floatDecoder) decodeTail(r reader, n int, flags uint64, first int) {
	last := len(d.points) - 1
	p, v, missingValues := d.points[last], d.v, 0
	if d.windows.Need == NeedLastTwo {
		missingValues = 2
	}
	for ; n > 0 && !r.corrupt; n-- {
		if !value.IsStaleNaN(p.F) {
			missingValues--
		}
		gap := uint64(1 << gapBits)
		if flags&flagRegular == 0 {
			gap = r.uvarint()
		}
		if p.T -= int64(gap>>gapBits) * d.scrape; gap&gapHasRemainder != 0 {
			p.T -= r.varint()
		}
		if p.T <= d.start && missingValues <= 0 {
			break
		}

		if gap&gapStale != 0 {
			p.F = math.Float64frombits(value.StaleNaN)
		} else if flags&flagConstant == 0 {
			v -= r.varint()
			p.F = d.scale.toFloat(v)
		}
		d.points = append(d.points, p)
	}
	d.corrupt = r.corrupt

	// The tail replaces the key samples that it contains.
	tail := d.points[last:]
	slices.Reverse(tail)
	for last > first && d.points[last-1].T >= tail[0].T {
		last--
	}
	d.points = append(d.points[:last], tail...)
}

// addHole subtracts the decoded samples of an interval from its totals in h, and appends the remainder.
func (d *floatDecoder) addHole(h Hole, flags uint64, decoded []promql.FPoint) error {
	for _, p := range slices.Backward(decoded) {
		if !value.IsStaleNaN(p.F) {
			h = Hole{Time: p.T, Count: h.Count - 1, Sum: h.Sum - int64(p.F)}
		}
	}
	switch need := d.windows.needOfHoles(); {
	case h.Count < 0:
		return ErrCorrupt
	case h.Count == 0:
		return nil
	case need == NeedResets && flags&flagOmitsDecreases != 0, need == NeedSum && d.scale != scaleIntegers:
		return ErrNeedsSamples
	}
	d.holes = append(d.holes, h)
	return nil
}
