package remotewrite

import (
	"fmt"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	writev2 "github.com/prometheus/prometheus/prompb/io/prometheus/write/v2"
)

// Message2 is the value of the proto parameter in the Content-Type header of remote write 2.0.
const Message2 = "io.prometheus.write.v2.Request"

// FirstSymbolNotEmpty is the error text for a remote write 2.0 request whose first symbol is not
// the empty string. The specification forbids such a request.
const FirstSymbolNotEmpty = "first symbol must be the empty string"

// Wire types of the fields of each remote write 2.0 message, starting with field 1.
var (
	requestTypes2  = []int{undeclared, undeclared, undeclared, wireBytes, wireBytes}
	seriesTypes2   = []int{packed, wireBytes, wireBytes, wireBytes, wireBytes}
	exemplarTypes2 = []int{packed, wireFixed64, wireVarint}
	metadataTypes2 = []int{wireVarint, undeclared, wireVarint, wireVarint}
)

// Tags (field number<<3 | wire type) of the fields that make up most of a series.
const (
	tagLabelsRefs = 1<<3 | wireBytes
	tagSampleOf2  = 2<<3 | wireBytes
)

// Decode2 decodes the remote write 2.0 body in r.Buf into r. The caller must first call r.Reset
// with the body. Decode2 is on the hot path.
//
// Symbols may follow the series that use them, so Decode2 neither resolves nor checks symbol
// references. AppendLabels2 does both.
//
// Decode2 returns an error if the body is malformed or needs too much memory. r is then partially
// filled.
func Decode2(r *Request) error {
	if err := r.reserveFloats(5, requestTypes2); err != nil {
		return err
	}
	b := r.Buf
	for i := 0; i < len(b); {
		number, from, to, err := r.readMessage(b, i, requestTypes2)
		if err == nil && number == 4 {
			r.Symbols = append(r.Symbols, Span{uint32(from), uint32(to)})
			err = r.Charge(costSymbol)
		} else if err == nil && number == 5 {
			err = decodeSeries2(r, b[:to], from)
		}
		if err != nil {
			return err
		}
		i = to
	}

	if len(r.Symbols) > 0 && r.Symbols[0].Len() > 0 {
		return malformed(int(r.Symbols[0].From), FirstSymbolNotEmpty)
	}
	return nil
}

// decodeSeries2 decodes the remote write 2.0 TimeSeries message in b[i:] and adds the series to r.
func decodeSeries2(r *Request, b []byte, i int) error {
	lset, exemplars := Span{From: uint32(len(r.Refs))}, len(r.Exemplars)
	// The label references of a series can be spread over several protobuf fields. To keep them
	// contiguous in r.Refs, collect the label references of exemplars separately and append them
	// last.
	var exemplarRefs []uint32
	var meta SeriesMetadata
	for i < len(b) {
		var err error
		switch b[i] {
		case tagLabelsRefs:
			i, err = decodePackedRefs(r, b, i+1)
		case tagSampleOf2:
			i, err = r.decodeFloat(b, i+1, sampleTypes)
		default:
			i, exemplarRefs, err = decodeOtherField2(r, exemplarRefs, &meta, b, i)
		}
		if err != nil {
			return err
		}
	}

	lset.To = uint32(len(r.Refs))
	// Convert the spans from offsets in exemplarRefs to offsets in r.Refs.
	for j := exemplars; j < len(r.Exemplars); j++ {
		r.Exemplars[j].Labels.From += lset.To
		r.Exemplars[j].Labels.To += lset.To
	}
	r.Refs = append(r.Refs, exemplarRefs...)
	r.SeriesMetadata = append(r.SeriesMetadata, meta)
	return r.EndSeries(lset)
}

// decodePackedRefs decodes a packed protobuf field of remote write 2.0 symbol references and
// appends them to r.Refs. The field's length prefix starts at b[i]. It returns the offset in b that
// follows the field.
func decodePackedRefs(r *Request, b []byte, i int) (int, error) {
	i, end, err := delimited(b, i)
	if err == nil {
		err = r.Charge(max(end-i, 1) * costElement) // Empty lists must also lead to a check for cancellation.
	}
	if err != nil {
		return 0, err
	}

	b, refs := b[:end], slices.Grow(r.Refs, end-i)
	out, n := refs[len(refs):len(refs)+end-i], 0
	for i < len(b) && n < len(out) {
		// Fast paths: nearly all references take one or two bytes.
		c := uint32(b[i])
		if c < 0x80 {
			out[n] = c
			n, i = n+1, i+1
			continue
		}
		if i+1 < len(b) && b[i+1] < 0x80 {
			out[n] = c&0x7f | uint32(b[i+1])<<7
			n, i = n+1, i+2
			continue
		}
		v, next := uvarint(b, i)
		if next < 0 {
			return 0, malformed(i, packedOverrun)
		}
		out[n] = uint32(v)
		n, i = n+1, next
	}
	r.Refs = refs[:len(refs)+n]
	return end, nil
}

// decodeOtherField2 is the slow path for decoding a remote write 2.0 TimeSeries message. It decodes
// the field at b[i] and returns the index after it. If the field is an exemplar, its label
// references are appended to exemplarRefs, which is also returned.
func decodeOtherField2(
	r *Request, exemplarRefs []uint32, meta *SeriesMetadata, b []byte, i int,
) (int, []uint32, error) {
	f, next, err := r.readField(b, i, seriesTypes2)
	if err != nil {
		return 0, nil, err
	}
	switch f.number {
	case 1:
		r.Refs, err = r.appendRefs(r.Refs, b, f)
	case 2:
		_, tag := uvarint(b, i)
		_, err = r.decodeFloat(b, tag, sampleTypes)
	case 3:
		var h writev2.Histogram
		if err = r.decodeHistogram(b[:next], int(f.From), &h); err == nil {
			r.Batch.Histograms[len(r.Batch.Histograms)-1].ST = h.StartTimestamp
		}
	case 4:
		exemplarRefs, err = decodeExemplar2(r, exemplarRefs, b[:next], int(f.From))
	case 5:
		err = decodeMetadata2(r, meta, b[:next], int(f.From))
	}
	return next, exemplarRefs, err
}

// appendRefs appends the symbol references in f to refs. f is either a packed list or a single
// varint. It charges their memory.
func (r *Request) appendRefs(refs []uint32, b []byte, f field) ([]uint32, error) {
	if f.typ == wireVarint {
		return append(refs, uint32(f.bits)), r.Charge(costElement)
	}
	if err := r.Charge(f.Len() * costElement); err != nil {
		return refs, err
	}
	for i := int(f.From); i < int(f.To); {
		v, next := uvarint(b[:f.To], i)
		if next < 0 {
			return refs, malformed(i, packedOverrun)
		}
		refs, i = append(refs, uint32(v)), next
	}
	return refs, nil
}

func decodeExemplar2(r *Request, refs []uint32, b []byte, i int) ([]uint32, error) {
	e := Exemplar{Labels: Span{From: uint32(len(refs))}}
	for i < len(b) {
		f, next, err := r.readField(b, i, exemplarTypes2)
		switch f.number {
		case 1:
			if err == nil {
				refs, err = r.appendRefs(refs, b, f)
			}
		case 2:
			e.V = math.Float64frombits(f.bits)
		case 3:
			e.T = int64(f.bits)
		}
		if err != nil {
			return refs, err
		}
		i = next
	}
	e.Labels.To = uint32(len(refs))
	return refs, r.AddExemplar(e)
}

// decodeMetadata2 decodes a remote write 2.0 Metadata message into m. Fields that the message omits
// keep their values, because protobuf merges repeated occurrences of a message.
func decodeMetadata2(r *Request, m *SeriesMetadata, b []byte, i int) error {
	for i < len(b) {
		f, next, err := r.readField(b, i, metadataTypes2)
		if err != nil {
			return err
		}
		switch f.number {
		case 1:
			m.Type = int32(f.bits)
		case 3:
			m.Help = uint32(f.bits)
		case 4:
			m.Unit = uint32(f.bits)
		}
		i = next
	}
	return nil
}

// BadRefError reports that a series or exemplar in a remote write 2.0 request has invalid label
// references (indexes into the symbol table). Only that series or exemplar is affected, not the
// whole request.
type BadRefError struct {
	Ref     uint32 // the out-of-range reference; unset if Odd is true
	Symbols int
	Odd     bool
}

// Error returns a message that is suitable for the response to the client.
func (e *BadRefError) Error() string {
	if e.Odd {
		return "odd number of label references: a name has no value"
	}
	return fmt.Sprintf("label reference %d is outside the table of %d symbols", e.Ref, e.Symbols)
}

// AppendLabels2 decodes labels from a remote write 2.0 request and appends them to dst. The labels
// are given as symbol references in r.Refs[s.From:s.To]. Invalid references result in a
// *BadRefError.
//
// The labels are neither sorted nor validated. Their strings point into r.Buf and must not be
// retained.
func AppendLabels2(dst []labels.Label, r *Request, s Span) ([]labels.Label, error) {
	refs := r.Refs[s.From:s.To]
	if len(refs)%2 != 0 {
		return dst, &BadRefError{Odd: true, Symbols: len(r.Symbols)}
	}
	if len(refs)/2 > maxLabels {
		return dst, ErrTooManyLabels
	}
	for i := 0; i < len(refs); i += 2 {
		for _, ref := range refs[i : i+2] {
			if uint64(ref) >= uint64(len(r.Symbols)) {
				return dst, &BadRefError{Ref: ref, Symbols: len(r.Symbols)}
			}
		}
		dst = append(dst, labels.Label{Name: Symbol(r, refs[i]), Value: Symbol(r, refs[i+1])})
	}
	return dst, nil
}

// Symbol returns the string at index ref in the symbol table of a remote write 2.0 request. The
// index must be valid. The string shares its memory with r.Buf.
func Symbol(r *Request, ref uint32) string { return view(r.Buf, r.Symbols[ref]) }
