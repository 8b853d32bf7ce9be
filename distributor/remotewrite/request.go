// Package remotewrite decodes remote write 1.0 and 2.0 in one pass over the body, without trusting it, into a flat Request. It
// validates the encoding only, never labels or samples, and allocates nothing but histograms once its slices have grown. Read
// package distributor next for what becomes of a Request.
package remotewrite

import (
	"encoding/binary"
	"math"

	"github.com/prometheus/prometheus/model/histogram"

	"github.com/duramendb/duramen/internal/ingesterapi"
)

// MaxBody is the largest body in bytes that can be decoded: spans hold 32-bit offsets, and label spans that had to be
// put together may double a body.
const MaxBody = math.MaxInt32

// Bytes of memory that one element of a Request costs, keys and symbol hashes of the distributor included. They only
// bound memory, so they are rounded up.
const (
	costSeries   = 128
	costFloat    = 24
	costExemplar = 96
	costElement  = 8
	costSymbol   = 32
	costMetadata = 128
)

// Span is a part of something: bytes of Request.Buf, or references in Request.Refs.
type Span struct{ From, To uint32 }

// Len is the number of bytes or references.
func (s Span) Len() int { return int(s.To - s.From) }

// Exemplar is an exemplar whose labels are not built yet.
type Exemplar struct {
	T      int64
	V      float64
	Labels Span
}

// Metadata is the metadata of one family in format 1.0; the spans lie in Request.Buf.
type Metadata struct {
	Type               int32
	Family, Help, Unit Span
}

// SeriesMetadata is the metadata of one series in format 2.0; Help and Unit are references to symbols.
type SeriesMetadata struct {
	Type       int32
	Help, Unit uint32
}

// Memory grants memory to a decoder.
type Memory interface {
	// Grant is asked for n more bytes and answers with the bytes granted, at least n, or says why not.
	Grant(n int) (int, error)
}

// Request is a decoded body. Its spans and references point into Buf and Refs, so it is valid as long as they are.
//
// A Request is made to be used again: Reset keeps the memory of its slices.
type Request struct {
	// Buf begins with the body. Behind it stand label spans whose fields did not follow one another in the body.
	Buf []byte
	// Series, Floats and Histograms stand where the push needs them. Refs and labels of the series are not set.
	Batch ingesterapi.Batch
	// Labels has one span for each series: of Buf in format 1.0, of Refs in 2.0.
	Labels    []Span
	Exemplars []Exemplar

	// Metadata is filled by format 1.0 only.
	Metadata []Metadata
	// Symbols, Refs and SeriesMetadata are filled by format 2.0 only. Symbols are spans of Buf, references are
	// indexes into Symbols that nobody has checked; SeriesMetadata has one entry for each series.
	Symbols        []Span
	Refs           []uint32
	SeriesMetadata []SeriesMetadata

	memory Memory
	left   int
}

// Reset makes r ready to decode body, with left bytes granted; memory is asked for more.
func (r *Request) Reset(body []byte, left int, memory Memory) {
	r.Batch.Reset()
	*r = Request{
		Buf: body, Batch: r.Batch,
		Labels: r.Labels[:0], Exemplars: r.Exemplars[:0], Metadata: r.Metadata[:0], Symbols: r.Symbols[:0],
		Refs: r.Refs[:0], SeriesMetadata: r.SeriesMetadata[:0],
		left: left, memory: memory,
	}
}

// Charge pays for n bytes. It is small enough to be inlined.
func (r *Request) Charge(n int) error {
	if r.left -= n; r.left < 0 {
		return r.more()
	}
	return nil
}

func (r *Request) more() error {
	granted, err := r.memory.Grant(-r.left)
	if err != nil {
		return err
	}
	r.left += granted
	return nil
}

// Types of the fields of a Sample message, and the tags, field<<3 | wire type, of those that nearly every sample has. Only
// 2.0 has the last one, the start timestamp.
var sampleTypes = []int{wireFixed64, wireVarint, wireVarint}

const (
	tagValue     = 1<<3 | wireFixed64
	tagTimestamp = 2<<3 | wireVarint
)

// decodeFloat decodes a Sample message whose length begins at b[i], appends it to the series being decoded, and returns the index
// behind it. declared are sampleTypes, as far as the format has them. Hot.
func (r *Request) decodeFloat(b []byte, i int, declared []int) (int, error) {
	i, end, err := delimited(b, i)
	if err != nil {
		return 0, err
	}
	b = b[:end]
	var s ingesterapi.Float
	for i < len(b) {
		if b[i] == tagValue && len(b)-i >= 9 {
			s.V = math.Float64frombits(binary.LittleEndian.Uint64(b[i+1:]))
			i += 9
			continue
		}
		if b[i] == tagTimestamp {
			if v, next := uvarint(b, i+1); next > 0 {
				s.T, i = int64(v), next
				continue
			}
		}
		var f field
		if f, i, err = readField(b, i, declared); err != nil {
			return 0, err
		}
		switch f.number {
		case 1:
			s.V = math.Float64frombits(f.bits)
		case 2:
			s.T = int64(f.bits)
		case 3:
			s.ST = int64(f.bits)
		}
	}
	r.Batch.Floats = append(r.Batch.Floats, s) // AddFloat, which is not inlined
	return i, r.Charge(costFloat)
}

// histogramMessage is a histogram of either format as Prometheus' generated code decodes it.
type histogramMessage interface {
	Unmarshal(b []byte) error
	GetTimestamp() int64
	IsFloatHistogram() bool
	ToIntHistogram() *histogram.Histogram
	ToFloatHistogram() *histogram.FloatHistogram
}

// decodeHistogram decodes a histogram, b[from:], into m, and appends it to the series being decoded.
func (r *Request) decodeHistogram(b []byte, from int, m histogramMessage) error {
	const maxUnpaid = 64 << 10 // what is decoded before its memory is granted
	if n := len(b) - from; n > maxUnpaid {
		if err := r.Charge(8 * n); err != nil { // one byte can stand for a bucket of eight
			return err
		}
	}
	if err := m.Unmarshal(b[from:]); err != nil {
		return malformed(from, "histogram: "+err.Error())
	}
	h := ingesterapi.Histogram{T: m.GetTimestamp()}
	if m.IsFloatHistogram() {
		h.FH = m.ToFloatHistogram()
	} else {
		h.H = m.ToIntHistogram()
	}
	return r.AddHistogram(h)
}

// gather adds a field, bytes of Buf, to a span. When it does not follow the span it is copied behind it, and a span that is
// not the last thing in Buf is moved there first.
func (r *Request) gather(s Span, from, to int) (Span, error) {
	if s.Len() == 0 {
		return Span{uint32(from), uint32(to)}, nil
	}
	if int(s.To) == from {
		return Span{s.From, uint32(to)}, nil
	}
	if err := r.Charge(s.Len() + to - from); err != nil {
		return s, err
	}
	if len(r.Buf)+s.Len()+to-from > math.MaxUint32 {
		return s, malformed(from, "too many scattered fields")
	}
	if int(s.To) != len(r.Buf) {
		begin := uint32(len(r.Buf))
		r.Buf = append(r.Buf, r.Buf[s.From:s.To]...)
		s = Span{begin, uint32(len(r.Buf))}
	}
	r.Buf = append(r.Buf, r.Buf[from:to]...)
	return Span{s.From, uint32(len(r.Buf))}, nil
}
