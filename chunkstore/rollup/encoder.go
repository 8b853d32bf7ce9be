package rollup

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
)

// Encoder creates rollup chunks. It reuses its buffers and is not safe for concurrent use.
type Encoder struct {
	floats floatEncoder
	points []promql.FPoint
	pack   bool
}

// NewEncoder returns an Encoder for an interval of 30 minutes or 1 hour.
func NewEncoder(interval time.Duration) *Encoder {
	return &Encoder{floats: floatEncoder{interval: interval.Milliseconds()}}
}

// NewPackedEncoder is like NewEncoder, but its float chunks keep most timestamps in a part that the series of
// a target have in common. They are smaller only if package timelist shares that part.
func NewPackedEncoder(interval time.Duration) *Encoder {
	e := NewEncoder(interval)
	e.pack = true
	return e
}

// Encode reads all samples of a series and returns one chunk for each UTC day that has samples. The
// caller owns the chunks. count is the number of samples, including staleness markers. The format has no
// start timestamps, so a day with any gets a chunk that makes queries read the raw samples. Encode fails if the
// iterator fails or if timestamps do not increase.
func (e *Encoder) Encode(metricName string, samples chunkenc.Iterator) (days []chunks.Meta, count int, err error) {
	e.floats.counter = IsCounterName(metricName)
	for typ := samples.Next(); typ != chunkenc.ValNone; {
		d := day{Meta: chunks.Meta{MinTime: samples.AtT()}}
		if typ, err = e.readDay(&d, samples, typ); err != nil {
			return nil, 0, err
		}
		data, err := e.encodeDay(&d, e.points)
		if err != nil {
			return nil, 0, err
		}
		d.Chunk = NewChunk(data)
		days, count = append(days, d.Meta), count+d.count
	}
	return days, count, samples.Err()
}

// EncodeFloats is like Encode for a series whose samples are floats and are already decoded.
func (e *Encoder) EncodeFloats(metricName string, points []promql.FPoint) (days []chunks.Meta, err error) {
	e.floats.counter = IsCounterName(metricName)
	for len(points) > 0 {
		n := 1
		for end := DayOf(points[0].T) + Day; n < len(points) && points[n].T < end; n++ {
			if points[n].T <= points[n-1].T {
				return nil, orderError(points[n-1].T, points[n].T)
			}
		}
		d := day{Meta: chunks.Meta{MinTime: points[0].T, MaxTime: points[n-1].T}, count: n}
		data, err := e.encodeDay(&d, points[:n])
		if err != nil {
			return nil, err
		}
		d.Chunk = NewChunk(data)
		days, points = append(days, d.Meta), points[n:]
	}
	return days, nil
}

func orderError(previous, t int64) error {
	return fmt.Errorf("sample at %d follows a sample at %d", t, previous)
}

// day is a chunk that is being encoded.
type day struct {
	chunks.Meta

	count      int
	hasStarts  bool              // true if a sample has a start timestamp
	histograms *histogramEncoder // nil while the day has only floats
}

// readDay consumes the samples of d, starting with the iterator's current sample of type typ. It
// returns the type of the first sample after the day.
func (e *Encoder) readDay(d *day, it chunkenc.Iterator, typ chunkenc.ValueType) (chunkenc.ValueType, error) {
	e.points = e.points[:0]
	for end := DayOf(d.MinTime) + Day; typ != chunkenc.ValNone; typ = it.Next() {
		var p promql.FPoint
		if typ == chunkenc.ValFloat {
			p.T, p.F = it.At()
		} else {
			p.T = it.AtT()
		}
		if d.count > 0 && p.T >= end {
			break
		}
		if d.count > 0 && p.T <= d.MaxTime {
			return typ, orderError(d.MaxTime, p.T)
		}
		d.MaxTime = p.T
		d.hasStarts = d.hasStarts || it.AtST() != 0

		switch d.count++; {
		case d.count > maxSamples:
		case d.histograms != nil:
			d.histograms.add(it, typ)
		case typ == chunkenc.ValFloat:
			e.points = append(e.points, p)
		default:
			d.histograms = newHistogramEncoder(e.floats.interval, e.points)
			d.histograms.add(it, typ)
		}
	}
	return typ, nil
}

func (e *Encoder) encodeDay(d *day, points []promql.FPoint) (data []byte, err error) {
	var (
		kind           byte
		body, schedule []byte
		stored         int
	)
	if d.histograms == nil {
		kind, schedule, body, stored = e.encodeFloats(points)
	} else {
		kind = kindHistograms
		body, stored, err = d.histograms.finish()
	}
	if d.hasStarts || d.count > maxSamples || len(schedule)+len(body) > maxBytes {
		kind, stored, body = kindTooLarge, 0, binary.AppendUvarint(nil, uint64(d.count))
	}
	if data = []byte{kind}; kind == kindPackedFloats {
		data = append(binary.AppendUvarint(data, uint64(len(schedule))), schedule...)
	}
	return append(binary.AppendUvarint(data, uint64(stored)), body...), err
}

func (e *Encoder) encodeFloats(points []promql.FPoint) (kind byte, schedule, body []byte, stored int) {
	if e.pack {
		if body, stored, ok := e.floats.encodePacked(points); ok {
			return kindPackedFloats, e.floats.schedule, body, stored
		}
	}
	body, stored = e.floats.encode(points)
	return kindFloats, nil, body, stored
}

// Verify decodes a whole chunk and returns the number of samples that it summarizes, including
// staleness markers. The error wraps ErrCorrupt.
func Verify(data []byte) (count int, err error) {
	// A window starts at every millisecond, so every tail is decoded.
	w := &Windows{First: -1 << 61, Last: 1 << 61, Step: 1, Length: Tail}
	var holes []Hole
	switch r, h := openChunk(data); h.kind {
	case kindTooLarge:
		count = int(r.uvarint())
		return count, r.finish()
	case kindHistograms:
		var parts []chunks.Meta
		if parts, holes, err = Expand(nil, data, w); err == nil {
			count, err = countSamples(parts)
		}
	default:
		var points []promql.FPoint
		points, holes, err = Decode(make([]promql.FPoint, 0, NewChunk(data).NumSamples()), nil, data, w)
		count = len(points)
	}
	for _, h := range holes {
		count += h.Count
	}
	return count, err
}

// countSamples decodes Prometheus chunks, whose decoders may panic on corrupt data.
func countSamples(parts []chunks.Meta) (count int, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: %v", ErrCorrupt, p)
		}
	}()
	var it chunkenc.Iterator
	for _, part := range parts {
		for it = part.Chunk.Iterator(it); it.Next() != chunkenc.ValNone; {
			count++
		}
		if err := it.Err(); err != nil {
			return 0, fmt.Errorf("%w: %w", ErrCorrupt, err)
		}
	}
	return count, nil
}
