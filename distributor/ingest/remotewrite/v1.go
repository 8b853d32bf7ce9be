package remotewrite

import (
	"math"
	"unsafe"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
)

// Message1 is the value of the proto parameter in the Content-Type header of remote write 1.0.
const Message1 = "prometheus.WriteRequest"

// Wire types of the fields of each remote write 1.0 message, starting with field 1.
var (
	requestTypes1  = []int{wireBytes, undeclared, wireBytes}
	seriesTypes1   = []int{wireBytes, wireBytes, wireBytes, wireBytes}
	exemplarTypes1 = []int{wireBytes, wireFixed64, wireVarint}
	metadataTypes1 = []int{wireVarint, wireBytes, undeclared, wireBytes, wireBytes}
	labelTypes1    = []int{wireBytes, wireBytes}
)

// Tags (field number<<3 | wire type) of the fields that make up most of a request.
const (
	tagLabelOf1   = 1<<3 | wireBytes // TimeSeries.labels
	tagSampleOf1  = 2<<3 | wireBytes // TimeSeries.samples
	tagName       = 1<<3 | wireBytes // Label.name
	tagLabelValue = 2<<3 | wireBytes // Label.value
)

// Decode1 decodes a remote write 1.0 request body into r. The caller must first pass the body to
// r.Reset. Decode1 is on the hot path.
//
// Labels are not parsed. Decode1 only records their byte ranges in r.Labels, so that the caller can
// skip label sets that it has seen before, and parse the rest with AppendLabels1.
//
// If the body is malformed or needs too much memory, Decode1 returns an error and leaves r
// partially filled.
func Decode1(r *Request) error {
	if err := r.reserveFloats(1, requestTypes1); err != nil {
		return err
	}
	b := r.Buf
	for i := 0; i < len(b); {
		number, from, to, err := r.readMessage(b, i, requestTypes1)
		if err == nil && number == 1 {
			err = decodeSeries1(r, b[:to], from)
		} else if err == nil && number == 3 {
			err = decodeMetadata1(r, b[:to], from)
		}
		if err != nil {
			return err
		}
		i = to
	}
	return nil
}

// decodeSeries1 decodes the remote write 1.0 TimeSeries message in b[i:]. The fast path expects
// labels followed by samples, which is the order that all known clients use. decodeOtherField1
// handles all other fields and orders.
func decodeSeries1(r *Request, b []byte, i int) error {
	lset := Span{From: uint32(i)}
	for i+1 < len(b) && b[i] == tagLabelOf1 {
		n := int(b[i+1])
		i += 2
		if n >= 0x80 {
			_, to, err := delimited(b, i-1)
			if err != nil {
				return err
			}
			i = to
			continue
		}
		if i += n; i > len(b) {
			return malformed(i-n-1, "label extends past the end of its series")
		}
	}
	lset.To = uint32(i)

	for i < len(b) {
		var err error
		if b[i] == tagSampleOf1 {
			i, err = r.decodeFloat(b, i+1, sampleTypes[:2])
		} else {
			i, err = decodeOtherField1(r, &lset, b, i)
		}
		if err != nil {
			return err
		}
	}
	return r.EndSeries(lset)
}

// decodeOtherField1 is the slow path for decoding a remote write 1.0 TimeSeries message. It decodes
// the field at b[i], which may be of any type, and returns the index after it.
func decodeOtherField1(r *Request, lset *Span, b []byte, i int) (int, error) {
	f, next, err := r.readField(b, i, seriesTypes1)
	if err != nil {
		return 0, err
	}
	switch f.number {
	case 1:
		*lset, err = r.extendSpan(*lset, f.start, next)
	case 2:
		_, tag := uvarint(b, i)
		_, err = r.decodeFloat(b, tag, sampleTypes[:2])
	case 3:
		err = decodeExemplar1(r, b[:next], int(f.From))
	case 4:
		err = r.decodeHistogram(b[:next], int(f.From), &prompb.Histogram{})
	}
	return next, err
}

func decodeExemplar1(r *Request, b []byte, i int) error {
	var e Exemplar
	for i < len(b) {
		f, next, err := r.readField(b, i, exemplarTypes1)
		switch f.number {
		case 1:
			if err == nil {
				e.Labels, err = r.extendSpan(e.Labels, f.start, next)
			}
		case 2:
			e.V = math.Float64frombits(f.bits)
		case 3:
			e.T = int64(f.bits)
		}
		if err != nil {
			return err
		}
		i = next
	}
	return r.AddExemplar(e)
}

func decodeMetadata1(r *Request, b []byte, i int) error {
	var m Metadata
	for i < len(b) {
		f, next, err := r.readField(b, i, metadataTypes1)
		if err != nil {
			return err
		}
		switch f.number {
		case 1:
			m.Type = int32(f.bits)
		case 2:
			m.Family = f.Span
		case 4:
			m.Help = f.Span
		case 5:
			m.Unit = f.Span
		}
		i = next
	}
	return r.AddMetadata(m)
}

// AppendLabels1 parses the remote write 1.0 label fields in r.Buf[s.From:s.To] and appends the labels
// to dst. The labels are neither sorted nor validated. Their strings point into r.Buf and must not be
// retained. The error is an *Error, ErrTooManyLabels, or the cancellation that Memory.Grant has reported.
func AppendLabels1(dst []labels.Label, r *Request, s Span) ([]labels.Label, error) {
	b := r.Buf[:s.To]
	for i := int(s.From); i < len(b); {
		if len(dst) >= maxLabels {
			return dst, ErrTooManyLabels
		}
		if l, next := shortLabel(b, i); next > 0 {
			if err := r.countField(); err != nil {
				return dst, err
			}
			dst, i = append(dst, l), next
			continue
		}

		label, next, err := r.readField(b, i, seriesTypes1)
		if err != nil {
			return dst, err
		}
		var l labels.Label
		for i = int(label.From); i < next; {
			var f field
			if f, i, err = r.readField(b[:next], i, labelTypes1); err != nil {
				return dst, err
			}
			switch f.number {
			case 1:
				l.Name = view(b, f.Span)
			case 2:
				l.Value = view(b, f.Span)
			}
		}
		dst = append(dst, l)
	}
	return dst, nil
}

// shortLabel parses the label field at b[i] if it is a name followed by a value, and all its lengths have one byte.
// Almost all labels have this form. next is the index after the field, or 0 for any other form.
func shortLabel(b []byte, i int) (_ labels.Label, next int) {
	const header, maxLength = 2, 0x7f // A header is a tag and a length.
	if len(b)-i < 3*header || b[i] != tagLabelOf1 || b[i+1] > maxLength || b[i+header] != tagName {
		return labels.Label{}, 0
	}
	name := i + 2*header
	value := name + int(b[name-1]) + header
	next = i + header + int(b[i+1])
	if next > len(b) || value > next || b[value-header] != tagLabelValue || int(b[value-1]) != next-value {
		return labels.Label{}, 0
	}
	return labels.Label{
		Name:  view(b, Span{uint32(name), uint32(value - header)}),
		Value: view(b, Span{uint32(value), uint32(next)}),
	}, next
}

// view returns the byte range s of b as a string without copying. The string is valid as long as b
// is not modified.
func view(b []byte, s Span) string { return unsafe.String(unsafe.SliceData(b[s.From:s.To]), s.Len()) }
