package conversioncache

import (
	"encoding/binary"
	"unsafe"
)

// Record is a sequence of numbers and byte strings, whose layout only its converter knows. It is one
// allocation without pointers, which keeps lookups and garbage collections cheap.
//
// The Read methods must be called in the order of the Add methods. They remove a value from the front
// of the slice, and do not modify the bytes.
type Record []byte

// AddNumber appends n.
func (r *Record) AddNumber(n uint64) { *r = binary.LittleEndian.AppendUint64(*r, n) }

// AddBool appends b.
func (r *Record) AddBool(b bool) {
	var n byte
	if b {
		n = 1
	}
	*r = append(*r, n)
}

// AddBytes appends b.
func (r *Record) AddBytes(b []byte) { *r = append(binary.AppendUvarint(*r, uint64(len(b))), b...) }

// AddString appends s.
func (r *Record) AddString(s string) { *r = append(binary.AppendUvarint(*r, uint64(len(s))), s...) }

// ReadNumber returns the argument of AddNumber.
func (r *Record) ReadNumber() uint64 {
	n := binary.LittleEndian.Uint64(*r)
	*r = (*r)[8:]
	return n
}

// ReadBool returns the argument of AddBool.
func (r *Record) ReadBool() bool {
	b := (*r)[0] == 1
	*r = (*r)[1:]
	return b
}

// ReadBytes returns the argument of AddBytes, without a copy.
func (r *Record) ReadBytes() []byte {
	length, from := binary.Uvarint(*r)
	to := from + int(length)
	b := (*r)[from:to:to]
	*r = (*r)[to:]
	return b
}

// ReadString returns the argument of AddString, without a copy. The bytes of the record must not change while
// the string is in use.
func (r *Record) ReadString() string {
	b := r.ReadBytes()
	return unsafe.String(unsafe.SliceData(b), len(b)) //nolint:gosec // A cached record is immutable.
}
