// Package protocost checks an untrusted protobuf message before a generated decoder reads it.
//
// Generated decoders recurse once per nested message, and allocate hundreds of bytes for an empty
// message of two bytes. A small request could therefore exhaust the memory, or overflow the stack,
// which ends the process. A Meter limits the nesting and charges the memory.
package protocost

import (
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// MaxDepth is the deepest nesting of messages that a Meter accepts.
	MaxDepth = 32
	// MaxFieldBytes is the longest string or packed list that a Meter accepts. The labels package
	// panics if a string has 16 MiB.
	MaxFieldBytes = 1 << 20
	// maxExpansion limits the ratio of the decoded size to the encoded size, once the decoded size
	// exceeds MaxFieldBytes. Only a message that consists of empty messages reaches the ratio.
	maxExpansion = 32
	// numberBytes is the memory for one element of a list of numbers, with room for the list to grow.
	numberBytes = 16
	// chargeStep is the growth of the estimate after which a Meter charges it.
	chargeStep = 256 << 10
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

// Meter charges the memory of messages that are decoded one after the other. The charges add up to the
// memory of the largest message.
type Meter struct {
	// Charge receives additional bytes. The Meter calls it while it reads a message, so that a memory
	// limit or a cancellation ends the reading.
	Charge func(bytes int) error

	charged       int
	encoded, cost int // of the current message
}

// Admit charges the approximate memory that b takes after it is decoded as type t. It returns the errors
// of Charge. It returns an errkind.Invalid error if b is malformed, is nested too deeply, has an
// oversized field, or expands far more than real data does.
func (m *Meter) Admit(b []byte, t *Type) error {
	m.encoded, m.cost = len(b), 0
	if err := m.read(b, t, 1); err != nil {
		return err
	}
	return m.chargeGrowth()
}

func (m *Meter) chargeGrowth() error {
	if err := CheckExpansion(m.encoded, m.cost); err != nil {
		return err
	}
	growth := max(m.cost-m.charged, 0)
	m.charged += growth
	return m.Charge(growth)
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

func (m *Meter) read(b []byte, t *Type, depth int) error {
	if depth > MaxDepth {
		return errkind.New(errkind.Invalid, "protobuf messages are nested more than %d levels deep", MaxDepth)
	}

	m.cost += t.Bytes
	for len(b) > 0 {
		if m.cost > m.charged+chargeStep {
			if err := m.chargeGrowth(); err != nil {
				return err
			}
		}

		number, wireType, n := protowire.ConsumeTag(b)
		if n < 0 || wireType == protowire.StartGroupType { // Skipping a group would need recursion.
			return errkind.New(errkind.Invalid, "invalid protobuf field tag")
		}
		b = b[n:]

		var value []byte
		if wireType == protowire.BytesType {
			value, n = protowire.ConsumeBytes(b)
		} else {
			n = protowire.ConsumeFieldValue(number, wireType, b)
		}
		if n < 0 {
			return errkind.New(errkind.Invalid, "protobuf field %d: %w", number, protowire.ParseError(n))
		}
		b = b[n:]

		var field *Type
		if int(number) < len(t.Fields) {
			field = t.Fields[number]
		}
		switch {
		case field != nil && !field.Varints:
			if err := m.read(value, field, depth+1); err != nil {
				return err
			}
		case len(value) > MaxFieldBytes:
			return errkind.New(errkind.Invalid, "protobuf field %d has %d bytes; the maximum is %d",
				number, len(value), MaxFieldBytes)
		case field != nil:
			m.cost += numberBytes * max(len(value), 1)
		default:
			m.cost += numberBytes + len(value)
		}
	}
	return nil
}
