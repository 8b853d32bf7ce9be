package origins

import (
	"cmp"
	"encoding/binary"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// plainStream stands for all samples without an origin. No origin has this stream.
const plainStream = 1

// sourceBytes is the length of an encoded source.
const sourceBytes = 26

// source is the stream that currently writes a series, with its earlier changes. The zero value is unknown.
type source struct {
	stream    uint32
	exclusive bool
	turns     *alternation // nil until the stream changes
}

// follow makes the stream of o current at t. It reports whether that shows that several streams write the series.
func (s *source) follow(o ingesterapi.Origin, t int64) bool {
	former := *s
	s.stream, s.exclusive = cmp.Or(o.Stream(), plainStream), o.IsExclusive()
	switch {
	case former.stream == 0 || former.stream == s.stream:
		return false
	case (former.exclusive || s.exclusive) && former.stream != plainStream && s.stream != plainStream:
		return true // One change to the plain stream can be a rollback to a release without origins.
	case s.turns == nil:
		s.turns = &alternation{}
	}
	return s.turns.change(former.stream, s.stream, t)
}

// appendTo appends the encoding of s to b.
func (s *source) appendTo(b []byte) []byte {
	le, a := binary.LittleEndian, cmp.Or(s.turns, &alternation{})
	var exclusive byte
	if s.exclusive {
		exclusive = 1
	}
	b = le.AppendUint32(b, s.stream)
	b = le.AppendUint64(b, uint64(a.changedAt))
	b = le.AppendUint32(le.AppendUint32(b, a.replaced), a.awaited)
	b = le.AppendUint16(le.AppendUint16(b, uint16(a.waited)), uint16(a.patience))
	return append(b, byte(min(a.returns, minReturns)), exclusive)
}

// decodeSource reverses appendTo. b must have sourceBytes.
func decodeSource(b []byte) source {
	le := binary.LittleEndian
	s := source{stream: le.Uint32(b), exclusive: b[25] != 0}
	if patience := le.Uint16(b[22:]); patience != 0 {
		s.turns = &alternation{
			changedAt: int64(le.Uint64(b[4:])), replaced: le.Uint32(b[12:]), awaited: le.Uint32(b[16:]),
			waited: int(le.Uint16(b[20:])), patience: int(patience), returns: int(b[24]),
		}
	}
	return s
}
