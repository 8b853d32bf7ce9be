package hostileinput

import (
	"encoding/binary"
	"math"
	"slices"
	"strings"
)

// The functions in this file encode protobuf fields. Generated types would need as much memory as the
// attack tries to cause.

func varint(v int) string { return string(binary.AppendUvarint(nil, uint64(v))) }

func integer(field, v int) string { return varint(field<<3) + varint(v) }

func fixed(field int, v uint64) string {
	return varint(field<<3|1) + string(binary.LittleEndian.AppendUint64(nil, v))
}

func double(field int, v float64) string { return fixed(field, math.Float64bits(v)) }

func message(field int, parts ...string) string {
	content := strings.Join(parts, "")
	return varint(field<<3|2) + varint(len(content)) + content
}

// in encloses the shape in messages with the given field numbers, from the innermost to the outermost.
func (s shape) in(fields ...int) shape {
	inner := s.text
	s.text = func(n int) string {
		text := inner(n)
		for _, field := range fields {
			text = message(field, text)
		}
		return text
	}
	return s
}

// nestedMessages encloses an empty message n times in the given fields, in linear time.
func nestedMessages(n int, fields ...int) string {
	var headers []string
	size := 0
	for _, field := range slices.Repeat(fields, n) {
		header := varint(field<<3|2) + varint(size)
		headers = append(headers, header)
		size += len(header)
	}
	slices.Reverse(headers)
	return strings.Join(headers, "")
}
