package otlp

import (
	"encoding/binary"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
)

// fieldNumbers is the number of field numbers whose tags have one byte. OTLP uses no others for metrics.
const fieldNumbers = 16

// fieldReader iterates over the fields of a protobuf message.
type fieldReader struct {
	message []byte
	// failed is true if the iteration has ended at malformed input, or at a tag of several bytes.
	failed bool

	// These fields describe the current field. bits is its value, unless it is length-delimited.
	number        protowire.Number
	wireType      protowire.Type
	bits          uint64
	tag, from, to int // offsets of the tag and of the value
}

// next advances to the next field, and reports whether there is one.
func (r *fieldReader) next() bool {
	if r.to == len(r.message) {
		return false
	}
	r.tag, r.from = r.to, r.to+1
	r.number, r.wireType = protowire.DecodeTag(uint64(r.message[r.tag]))

	rest, n := r.message[r.from:], -1
	switch r.wireType {
	case protowire.BytesType:
		var value []byte
		value, n = protowire.ConsumeBytes(rest)
		r.to = r.from + n
		r.from = r.to - len(value)
	case protowire.Fixed64Type:
		r.bits, n = protowire.ConsumeFixed64(rest)
		r.to = r.from + n
	case protowire.VarintType:
		r.bits, n = protowire.ConsumeVarint(rest)
		r.to = r.from + n
	default: // OTLP has no groups, and no numbers of 4 bytes.
	}
	r.failed = n < 0 || r.number == 0 || r.number >= fieldNumbers
	return !r.failed
}

// is reports whether the current field has the given number and wire type.
func (r *fieldReader) is(number protowire.Number, wireType protowire.Type) bool {
	return r.number == number && r.wireType == wireType
}

// value returns the contents of a length-delimited field.
func (r *fieldReader) value() []byte { return r.message[r.from:r.to] }

// encoded returns the current field with its tag.
func (r *fieldReader) encoded() []byte { return r.message[r.tag:r.to] }

// beginField appends the start of a length-delimited field, and returns the offset of its contents. The caller
// must append the contents, and then call endField.
func beginField(b []byte, number protowire.Number) (_ []byte, from int) {
	b = append(protowire.AppendTag(b, number, protowire.BytesType), 0)
	return b, len(b)
}

// endField writes the length of the field whose contents are b[from:].
func endField(b []byte, from int) []byte {
	var length [binary.MaxVarintLen64]byte
	n := binary.PutUvarint(length[:], uint64(len(b)-from))
	b[from-1] = length[0]
	return slices.Insert(b, from, length[1:n]...)
}
