package rollup

import (
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
)

// Decode appends the samples of a chunk that the windows need to points, including staleness markers.
// It appends a Hole for each interval that has further values. Windows.Fit must accept the chunk's day.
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
}

func (d *floatDecoder) decode() error {
	d.scale = scale(d.bounded(d.uvarint(), int(scaleBits)))
	d.interval = int64(d.bounded(d.uvarint(), int(Day/minute))) * minute
	d.scrape, d.t = int64(d.uvarint()), d.varint()
	if d.interval == 0 || !d.more() {
		return ErrCorrupt
	}
	d.end, d.start = intervalEnd(d.t, d.interval)-d.interval, math.MinInt64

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
	flags, count, first := d.uvarint(), d.bounded(d.uvarint(), maxSamples), len(d.points)
	for keys := d.bounded(d.uvarint(), d.maxPoints-first); keys > 0 && !d.corrupt; keys-- {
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
	sum := int64(count) * d.v
	if d.scale == scaleIntegers && flags&flagConstant == 0 {
		sum += signed(d.uvarint())
	}
	tailSamples := d.bounded(d.uvarint(), d.maxPoints-len(d.points))
	tail := d.bytes(d.uvarint())
	if d.corrupt || len(d.points) == first || d.points[first].T <= d.end {
		return ErrCorrupt
	}

	if d.nextInterval(); d.start < d.t || d.windows.Need == NeedLastTwo {
		d.decodeTail(reader{data: tail}, tailSamples, flags, first)
	}
	return d.addHole(Hole{Count: count, Sum: sum}, flags, d.points[first:])
}

// nextInterval advances d.end and d.start to the interval of the last key sample. It avoids divisions
// in the usual case.
func (d *floatDecoder) nextInterval() {
	if d.end += d.interval; d.end < d.t {
		d.end = intervalEnd(d.t, d.interval)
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
	for i := len(decoded) - 1; i >= 0; i-- {
		if p := decoded[i]; !value.IsStaleNaN(p.F) {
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
