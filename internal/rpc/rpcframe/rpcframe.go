// Package rpcframe sends hand-encoded messages over gRPC as raw bytes with a checksum. Codec is the
// gRPC codec for a Frame, and Decoder and AppendText read and write the fields inside a frame. The
// package does not interpret frames. It does not register the codec globally, so clients and
// servers must set Codec in their gRPC options. Package protocol/seriesrpc defines a protocol on
// top of it.
package rpcframe

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"unsafe"

	"google.golang.org/grpc/mem"
)

// Frame is one gRPC message as raw bytes. The sender must not modify a Frame after sending it. The
// receiver owns a received Frame, and gRPC never reuses its memory.
type Frame []byte

// PooledFrame is a message to send whose buffer returns to Pool after gRPC has written it. The
// sender must not use Data after sending it. The receiver gets a Frame.
type PooledFrame struct {
	Data *[]byte
	Pool mem.BufferPool
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var errChecksum = errors.New("checksum mismatch in received gRPC message")

// Codec is a gRPC codec for *Frame and PooledFrame messages. It appends the frame's CRC-32C as four
// little-endian bytes and verifies it on receipt.
type Codec struct{}

// Name implements encoding.CodecV2. It returns the gRPC content subtype.
func (Codec) Name() string { return "duramen-frame" }

// Marshal implements encoding.CodecV2.
func (Codec) Marshal(v any) (mem.BufferSlice, error) {
	var data mem.Buffer
	switch f := v.(type) {
	case *Frame:
		data = mem.SliceBuffer(*f)
	case PooledFrame:
		data = mem.NewBuffer(f.Data, f.Pool)
	default:
		return nil, fmt.Errorf("gRPC message has type %T, expected *Frame or PooledFrame", v)
	}
	sum := binary.LittleEndian.AppendUint32(nil, crc32.Checksum(data.ReadOnlyData(), castagnoli))
	return mem.BufferSlice{data, mem.SliceBuffer(sum)}, nil
}

// Unmarshal implements encoding.CodecV2.
func (Codec) Unmarshal(data mem.BufferSlice, v any) error {
	f, ok := v.(*Frame)
	if !ok {
		return fmt.Errorf("gRPC message has type %T, expected *Frame", v)
	}
	all := data.Materialize()
	n := len(all) - crc32.Size
	if n < 0 || crc32.Checksum(all[:n], castagnoli) != binary.LittleEndian.Uint32(all[n:]) {
		return errChecksum
	}
	*f = all[:n:n]
	return nil
}

// ErrMalformed is returned if a frame ends in the middle of a field or contains an invalid value.
var ErrMalformed = errors.New("gRPC message is truncated or malformed")

// Decoder reads the fields of a frame in sequence. After an error, all reads return zero values, so
// callers only need to check Err before they use the fields.
type Decoder struct {
	rest []byte
	err  error
}

// NewDecoder returns a Decoder for frame. The frame must not be modified while the decoded values
// are in use.
func NewDecoder(frame []byte) Decoder { return Decoder{rest: frame} }

// Err returns ErrMalformed if a read failed or Fail was called, and nil otherwise.
func (d *Decoder) Err() error { return d.err }

// Rest returns the unread bytes of the frame.
func (d *Decoder) Rest() []byte { return d.rest }

// More reports whether unread bytes remain and no error has occurred.
func (d *Decoder) More() bool { return d.err == nil && len(d.rest) > 0 }

// Fail marks the frame as malformed. Callers use it if a decoded value is invalid.
func (d *Decoder) Fail() { d.err, d.rest = ErrMalformed, nil }

// Byte reads one byte.
func (d *Decoder) Byte() byte {
	if len(d.rest) == 0 {
		d.Fail()
		return 0
	}
	c := d.rest[0]
	d.rest = d.rest[1:]
	return c
}

// Uvarint reads an unsigned varint.
func (d *Decoder) Uvarint() uint64 {
	if len(d.rest) > 0 && d.rest[0] < 0x80 { // Fast path for single-byte values, which are the most common.
		return uint64(d.Byte())
	}
	v, n := binary.Uvarint(d.rest)
	if n <= 0 {
		d.Fail()
		return 0
	}
	d.rest = d.rest[n:]
	return v
}

// Varint reads a signed varint.
func (d *Decoder) Varint() int64 {
	v := d.Uvarint()
	return int64(v>>1) ^ -int64(v&1)
}

// Number reads an unsigned varint and fails if it is greater than limit.
func (d *Decoder) Number(limit int) int {
	v := d.Uvarint()
	if v > uint64(limit) {
		d.Fail()
		return 0
	}
	return int(v)
}

// Bytes returns the next n bytes of the message being decoded. The bytes are not copied, so the
// result shares memory with the message.
func (d *Decoder) Bytes(n int) []byte {
	if n < 0 || n > len(d.rest) {
		d.Fail()
		return nil
	}
	v := d.rest[:n:n]
	d.rest = d.rest[n:]
	return v
}

// Text reads a length-prefixed string and returns a copy.
func (d *Decoder) Text() string { return string(d.text()) }

// UnsafeText is like Text but does not copy. The string aliases the frame, so it keeps the frame in
// memory and is valid only while the frame is not modified.
func (d *Decoder) UnsafeText() string {
	b := d.text()
	return unsafe.String(unsafe.SliceData(b), len(b))
}

func (d *Decoder) text() []byte { return d.Bytes(d.Number(len(d.rest))) }

// AppendText appends s to dst, prefixed with its length as an unsigned varint.
func AppendText(dst []byte, s string) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(s))), s...)
}
