package remotewrite

import (
	"encoding/binary"
	"fmt"
)

// Protobuf wire types.
const (
	wireVarint     = 0
	wireFixed64    = 1
	wireBytes      = 2
	wireStartGroup = 3
	wireEndGroup   = 4
	wireFixed32    = 5

	// undeclared and packed are pseudo wire types for the field tables of messages. undeclared
	// marks a field number that the message does not define. packed marks a repeated varint field,
	// which may be encoded packed or unpacked.
	undeclared = -1
	packed     = -2
)

// Error describes a protobuf encoding error and its byte offset in the request body.
type Error struct {
	Offset  int
	Problem string
}

// Error returns a message that is suitable for the response to the client.
func (e *Error) Error() string { return fmt.Sprintf("byte %d: %s", e.Offset, e.Problem) }

// malformed returns an *Error for invalid input. Inlining it would make its callers too large to be
// inlined.
//
//go:noinline
func malformed(offset int, problem string) error { return &Error{Offset: offset, Problem: problem} }

const (
	// packedOverrun is the error text for a packed list whose last element extends past the end of
	// the list. Generated decoders continue to read into the next field instead, but no known
	// client sends such a list.
	packedOverrun = "element extends past the end of a packed list"
	badVarint     = "truncated or overlong varint"
	badLength     = "length extends past the end of the message"
)

// uvarint reads the varint at b[i] and returns its value and the index after it. The index is -1 if
// the varint is truncated or longer than 10 bytes. As in other protobuf decoders, bits beyond the
// 64th are ignored.
func uvarint(b []byte, i int) (v uint64, next int) {
	for shift := uint(0); shift < 64; shift += 7 {
		if uint(i) >= uint(len(b)) {
			return 0, -1
		}
		c := b[i]
		i++
		v |= uint64(c&0x7f) << shift
		if c < 0x80 {
			return v, i
		}
	}
	return 0, -1
}

// delimited reads the length prefix at b[i] and returns the range of the bytes that it describes. b
// must end at the end of the enclosing message.
func delimited(b []byte, i int) (from, to int, err error) {
	n, from := uvarint(b, i)
	if from < 0 {
		return 0, 0, malformed(i, badVarint)
	}
	if n > uint64(len(b)-from) {
		return 0, 0, malformed(i, badLength)
	}
	return from, from + int(n), nil
}

// field is a decoded protobuf field. A numeric value is stored in field.bits. A length-delimited
// value is not copied, and field.Span holds its position in the request body.
type field struct {
	number int32 // 0 for an unknown field
	typ    int
	start  int // offset of the tag
	bits   uint64
	Span
}

// readField decodes the protobuf field that starts at b[i]. It returns the field and the offset of
// the next field. The "declared" argument lists the expected wire type of each field, starting with
// field number 1. An unknown field is skipped and returned as the zero value.
func (r *Request) readField(b []byte, i int, declared []int) (f field, next int, err error) {
	if err := r.countField(); err != nil {
		return f, 0, err
	}
	tag, next := uvarint(b, i)
	f = field{number: int32(tag >> 3), typ: int(tag & 7), start: i}
	switch {
	case next < 0:
		return f, 0, malformed(i, badVarint)
	// Like generated protobuf code, reject an unmatched end-group tag, and a field number whose
	// lower 32 bits are less than 1.
	case f.typ == wireEndGroup:
		return f, 0, malformed(i, "unmatched end-group tag")
	case f.number <= 0:
		return f, 0, malformed(i, "field number must be at least 1")
	case int(f.number) > len(declared) || declared[f.number-1] == undeclared:
		next, err = r.skipField(b, i)
		return field{}, next, err
	case f.typ != declared[f.number-1] && (declared[f.number-1] != packed || f.typ != wireBytes && f.typ != wireVarint):
		return f, 0, malformed(i, fmt.Sprintf("field %d has unexpected wire type %d", f.number, f.typ))
	}

	from, to := next, 0
	switch f.typ {
	case wireVarint:
		if f.bits, to = uvarint(b, next); to < 0 {
			err = malformed(next, badVarint)
		}
	case wireFixed64:
		if to = next + 8; to > len(b) {
			return f, 0, malformed(next, badLength)
		}
		f.bits = binary.LittleEndian.Uint64(b[next:])
	default:
		from, to, err = delimited(b, next)
	}
	f.Span = Span{uint32(from), uint32(to)}
	return f, to, err
}

// readMessage reads the protobuf field that starts at b[i]. It returns the field number, and the
// position of the value as b[from:to]. It is a faster variant of readField for the hot path, for
// messages that have only length-delimited fields.
func (r *Request) readMessage(b []byte, i int, declared []int) (number int32, from, to int, err error) {
	if n := int(b[i] >> 3); b[i] < 0x80 && b[i]&7 == wireBytes && n > 0 && n <= len(declared) &&
		declared[n-1] == wireBytes {
		from, to, err = delimited(b, i+1)
		return int32(n), from, to, err
	}
	f, next, err := r.readField(b, i, declared)
	return f.number, int(f.From), next, err
}

// skipField returns the index after the field whose tag starts at b[i]. A group is skipped as a
// whole. Its contents are ignored, but must be well-formed.
func (r *Request) skipField(b []byte, i int) (int, error) {
	for depth := 0; i < len(b); {
		if err := r.countField(); err != nil {
			return 0, err
		}
		start := i
		tag, next := uvarint(b, i)
		if next < 0 {
			return 0, malformed(start, badVarint)
		}
		i = next
		var err error
		switch tag & 7 {
		case wireVarint:
			if _, i = uvarint(b, i); i < 0 {
				err = malformed(next, badVarint)
			}
		case wireFixed64:
			i += 8
		case wireBytes:
			_, i, err = delimited(b, i)
		case wireStartGroup:
			depth++
		case wireEndGroup:
			if depth--; depth < 0 {
				err = malformed(start, "unmatched end-group tag")
			}
		case wireFixed32:
			i += 4
		default:
			err = malformed(start, "unknown wire type")
		}
		if err == nil && i > len(b) {
			err = malformed(start, badLength)
		}
		if err != nil || depth == 0 {
			return i, err
		}
	}
	return 0, malformed(i, "unterminated group")
}
