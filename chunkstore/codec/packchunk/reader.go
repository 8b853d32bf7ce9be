package packchunk

import "encoding/binary"

// padding is the number of zero bytes after the reader's copy of the data. It covers one integer of a
// binned list and one 64-bit read.
const padding = 24

// reader reads the numbers of data[:end]. After invalid data, it sets failed and returns zeros.
type reader struct {
	data    []byte
	at, end int
	failed  bool
}

// reset starts to read a padded copy of data.
func (r *reader) reset(data []byte) {
	*r = reader{data: append(append(r.data[:0], data...), make([]byte, padding)...), end: len(data)}
}

// done reports whether all data was read without an error.
func (r *reader) done() bool { return !r.failed && r.at == r.end }

func (r *reader) byte() byte {
	if r.at == r.end {
		r.failed = true
		return 0
	}
	r.at++
	return r.data[r.at-1]
}

func (r *reader) uvarint() uint64 {
	v, n := binary.Uvarint(r.data[r.at:r.end])
	if n <= 0 {
		r.failed = true
		return 0
	}
	r.at += n
	return v
}

func (r *reader) varint() int64 {
	v := r.uvarint()
	return int64(v>>1) ^ -int64(v&1)
}

// count reads a number that must not exceed limit.
func (r *reader) count(limit int) int {
	if v := r.uvarint(); v <= uint64(limit) {
		return int(v)
	}
	r.failed = true
	return 0
}

// paddedBytes reads a size and that many bytes. It returns them with padding arbitrary bytes at the end.
func (r *reader) paddedBytes() []byte {
	size := r.uvarint()
	if size > uint64(r.end-r.at) {
		r.failed = true
		return nil
	}
	r.at += int(size)
	return r.data[r.at-int(size) : r.at+padding]
}
