// Package protocost checks an untrusted protobuf message before a generated decoder reads it.
//
// Generated decoders recurse once per nested message, and allocate hundreds of bytes for an empty
// message of two bytes. A small request could therefore exhaust the memory, or overflow the stack,
// which ends the process. Estimate limits the nesting and returns the memory to charge.
package protocost

import (
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// MaxDepth is the deepest nesting of messages that Estimate accepts.
	MaxDepth = 32
	// MaxFieldBytes is the longest string or packed list that Estimate accepts. The labels package
	// panics if a string has 16 MiB.
	MaxFieldBytes = 1 << 20
	// maxExpansion limits the ratio of the decoded size to the encoded size, once the decoded size
	// exceeds MaxFieldBytes. Only a message that consists of empty messages reaches the ratio.
	maxExpansion = 32
	// numberBytes is the memory for one element of a list of numbers, with room for the list to grow.
	numberBytes = 16
)

// Type describes a message type.
type Type struct {
	// Bytes is the memory that a decoded message takes without its fields.
	Bytes int
	// Fields holds the types of the nested messages and packed varint lists, by field number. It must
	// include each nested message that the decoder reads. Other fields are treated as strings or numbers.
	Fields []*Type
	// Varints marks a packed list of varints, in which one byte can encode a number.
	Varints bool
}

// Estimate returns the approximate memory in bytes that b takes after it is decoded as type t. It
// does not allocate. It returns an errkind.Invalid error if b is malformed, is nested too deeply, has
// an oversized field, or expands far more than real data does.
func Estimate(b []byte, t *Type) (int, error) {
	cost, err := estimate(b, t, 1)
	if err == nil {
		err = CheckExpansion(len(b), cost)
	}
	return cost, err
}

// CheckExpansion returns an errkind.Invalid error if a message of the encoded size would take an
// implausible amount of memory.
func CheckExpansion(encoded, decoded int) error {
	if decoded > max(maxExpansion*encoded, MaxFieldBytes) {
		return errkind.New(errkind.Invalid, "message has too many empty elements: %d bytes would decode to %d bytes",
			encoded, decoded)
	}
	return nil
}

func estimate(b []byte, t *Type, depth int) (int, error) {
	if depth > MaxDepth {
		return 0, errkind.New(errkind.Invalid, "protobuf messages are nested more than %d levels deep", MaxDepth)
	}

	cost := t.Bytes
	for len(b) > 0 {
		number, wireType, n := protowire.ConsumeTag(b)
		if n < 0 || wireType == protowire.StartGroupType { // Skipping a group would need recursion.
			return 0, errkind.New(errkind.Invalid, "invalid protobuf field tag")
		}
		b = b[n:]

		var value []byte
		if wireType == protowire.BytesType {
			value, n = protowire.ConsumeBytes(b)
		} else {
			n = protowire.ConsumeFieldValue(number, wireType, b)
		}
		if n < 0 {
			return 0, errkind.New(errkind.Invalid, "protobuf field %d: %w", number, protowire.ParseError(n))
		}
		b = b[n:]

		var field *Type
		if int(number) < len(t.Fields) {
			field = t.Fields[number]
		}
		switch {
		case field != nil && !field.Varints:
			nested, err := estimate(value, field, depth+1)
			if err != nil {
				return 0, err
			}
			cost += nested
		case len(value) > MaxFieldBytes:
			return 0, errkind.New(errkind.Invalid, "protobuf field %d has %d bytes; the maximum is %d",
				number, len(value), MaxFieldBytes)
		case field != nil:
			cost += numberBytes * max(len(value), 1)
		default:
			cost += numberBytes + len(value)
		}
	}
	return cost, nil
}
