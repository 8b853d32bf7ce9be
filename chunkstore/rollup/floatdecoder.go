package rollup

import (
	"cmp"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"

	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
)

// Decode appends the samples of a chunk that the windows need to points, including staleness markers.
// It appends the other values to holes. Windows.Fit must accept the chunk's day.
// The error is ErrNeedsSamples, ErrHistograms or ErrCorrupt.
func Decode(points []promql.FPoint, holes []Hole, data []byte, w *Windows) ([]promql.FPoint, []Hole, error) {
	return DecodeWith(nil, points, holes, data, w)
}

// DecodeWith is like Decode, but reuses the buffers of lists for a packed chunk. lists may be nil.
func DecodeWith(
	lists *packchunk.Decoder, points []promql.FPoint, holes []Hole, data []byte, w *Windows,
) ([]promql.FPoint, []Hole, error) {
	r, h := openChunk(data)
	switch h.kind {
	case kindFloats, kindPackedFloats:
	case kindHistograms:
		return points, holes, ErrHistograms
	case kindTooLarge:
		return points, holes, ErrNeedsSamples
	default:
		return points, holes, ErrCorrupt
	}

	d := floatDecoder{reader: r, windows: w, points: points, holes: holes, maxPoints: len(points) + 2*maxSamples}
	if d.packed = h.kind == kindPackedFloats; d.packed {
		d.schedule.data, d.tails.decoder = h.schedule, lists
		d.tails.count = d.bounded(d.uvarint(), packchunk.MaxSamples)
		d.tails.encoded = d.bytes(d.uvarint())
	}
	err := d.decode()
	return d.points, d.holes, err
}

// floatDecoder reads the format that floatEncoder describes.
type floatDecoder struct {
	reader

	packed   bool
	schedule reader
	tails    tailDifferences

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
	// delays and gaps are from the current entry of the schedule. gaps is empty if the tail is regular.
	delays [2]int64
	gaps   []byte

	// rising is true if the last two points enclose the last hole, the values between them never decrease,
	// and no window starts or ends in their intervals.
	rising bool
}

// tailDifferences is the list of value differences in a packed chunk. It is decoded on first use, because many
// queries need no tail.
type tailDifferences struct {
	decoder  *packchunk.Decoder
	encoded  []byte
	count    int
	decoded  []int64
	from, to int // the differences of the current record
}

// current returns the differences of the current record, or false if the list is corrupt.
func (t *tailDifferences) current() (_ []int64, ok bool) {
	if t.from == t.to {
		return nil, true
	}
	if t.decoded == nil {
		if t.decoder == nil {
			t.decoder = &packchunk.Decoder{}
		}
		var err error
		if t.decoded, err = t.decoder.Integers(t.encoded, t.count); err != nil {
			return nil, false
		}
	}
	return t.decoded[t.from:t.to], true
}

func (d *floatDecoder) decode() error {
	d.scale = scale(d.bounded(d.uvarint(), int(scaleBits)))
	if d.packed {
		d.interval, d.scrape, d.t = d.schedule.times()
	} else {
		d.interval, d.scrape, d.t = d.times()
	}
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
	return cmp.Or(d.finish(), d.schedule.finish())
}

// times reads the times in the header of a chunk or of a schedule.
func (r *reader) times() (interval, scrape, first int64) {
	interval = int64(r.bounded(r.uvarint(), int(Day/minute))) * minute
	return interval, int64(r.uvarint()), r.varint()
}

// decodeScheduleEntry reads the timestamps of the next interval of a packed chunk.
func (d *floatDecoder) decodeScheduleEntry() {
	s := &d.schedule
	flags := s.uvarint()
	if flags&flagSameCounts == 0 {
		d.count, d.tailSamples = s.bounded(s.uvarint(), maxSamples), s.bounded(s.uvarint(), maxSamples)
	}
	d.delays, d.gaps = [2]int64{}, nil
	if flags&flagOnTime == 0 {
		d.delays = [2]int64{signed(s.uvarint()), signed(s.uvarint())}
	}
	if flags&flagRegular == 0 {
		d.gaps = s.bytes(s.uvarint())
	}
	d.corrupt = d.corrupt || s.corrupt
}

func (d *floatDecoder) decodeRecord() error {
	flags, first, previous := d.uvarint(), len(d.points), d.v
	if d.packed {
		d.decodeScheduleEntry()
	} else if flags&flagSameCounts == 0 {
		d.count, d.tailSamples = d.bounded(d.uvarint(), maxSamples), d.bounded(d.uvarint(), maxSamples)
	}
	if flags&flagPlain == 0 {
		d.decodeKeys()
	} else {
		t, v := d.t+d.scrape+d.delays[0], d.v+signed(d.uvarint())
		d.t, d.v = t+int64(d.count-1)*d.scrape+d.delays[1], v+signed(d.uvarint())
		d.points = append(d.points,
			promql.FPoint{T: t, F: d.scale.toFloat(v)}, promql.FPoint{T: d.t, F: d.scale.toFloat(d.v)})
	}
	sum := int64(d.count) * d.v
	if d.scale == scaleIntegers && flags&flagConstant == 0 {
		sum += signed(d.uvarint())
	}
	var tail []byte
	switch d.tails.from = d.tails.to; {
	case flags&flagsNoTail == flagsNoTail:
	case d.packed:
		d.tails.to += d.bounded(d.uvarint(), d.tails.count-d.tails.to)
	default:
		tail = d.bytes(d.uvarint())
	}
	if n := len(d.points); d.corrupt || n == first || n+d.tailSamples > d.maxPoints || d.points[first].T <= d.end {
		return ErrCorrupt
	}

	// Intervals without samples have no record, but a window can start or end in them.
	wasRising := d.rising && min(d.start, d.nextEnd) >= d.points[first].T
	d.nextInterval()
	needsTail := d.start < d.t || d.windows.Need == NeedLastTwo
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
	differences, ok := d.tails.current()
	if r.corrupt = !ok; len(d.gaps) > 0 {
		r.data, flags = d.gaps, flags&^flagRegular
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
			switch {
			case !d.packed:
				v -= r.varint()
			case len(differences) > 0:
				v, differences = v-differences[0], differences[1:]
			default:
				r.corrupt = true
			}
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
