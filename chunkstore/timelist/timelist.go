// Package timelist stores the timestamps that several chunks have in common once per block or rollup.
// The series of a target are scraped together, so most of them have equal timestamps.
//
// A time list is the part of a packed chunk, or of a packed rollup chunk, that depends only on its timestamps.
// A values record is a chunk whose time list is replaced with a reference. The first two chunk files of a
// packed block are list files. They are identical, because one corrupt list would lose hours of a whole target.
//
// [Table] converts chunks to values records. [Join] and [Resolver] restore the chunks, so that no other code
// handles references. chunkstore/docs/packed.md specifies the format.
package timelist

import (
	"encoding/binary"

	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/rollup"
)

const (
	// Files is the number of list files.
	Files = 2
	// Header starts a list file. It is not the header of a Prometheus chunk file, so Prometheus refuses to open
	// a packed block.
	Header = "DRMNTIM1"
	// MaxFileBytes is the maximum size of a list file.
	MaxFileBytes = alignment << positionBits
)

// These encodings identify the records that only this package can read.
const (
	encodingList         chunkenc.Encoding = 0x72
	encodingPackedValues chunkenc.Encoding = 0x73
	encodingRollupValues chunkenc.Encoding = 0x74
)

// layout describes a kind of chunk that consists of a prefix, the size of its time list as a uvarint, the
// time list, and other data.
type layout struct {
	chunk, values chunkenc.Encoding
	prefix        string
}

var layouts = [...]layout{
	{packchunk.Encoding, encodingPackedValues, ""},
	{rollup.Encoding, encodingRollupValues, rollup.PackedPrefix},
}

const (
	// alignment is the unit of positions and sizes in a Ref. It lets a Ref fit into the padding of a chunk's
	// entry in the series index.
	alignment    = 8
	positionBits = 21
	sizeBits     = 32 - positionBits
	// maxRecordBytes is the maximum size of a list's record. Longer lists stay in their chunks.
	maxRecordBytes = alignment * (1<<sizeBits - 1)
	// tagBytes is the part of a list's checksum that a values record repeats. A values record has no timestamp,
	// so nothing else would reveal that it is from the chunk file of another block.
	tagBytes = 2
)

// These errors report a time list that cannot be used.
const (
	ErrMalformed = blockreader.CorruptionError("invalid reference to shared timestamps")
	ErrMismatch  = blockreader.CorruptionError("the chunk does not match its shared timestamps")
	ErrList      = blockreader.CorruptionError("shared timestamps are corrupt")
)

// Ref locates the record of a time list in a list file. The zero Ref refers to no list.
type Ref uint32

func newRef(offset, size int) Ref {
	return Ref(offset/alignment<<sizeBits | (size+alignment-1)/alignment)
}

// Offset returns the position of the record in bytes.
func (r Ref) Offset() int64 { return int64(r>>sizeBits) * alignment }

// Size returns the size of the record and its padding in bytes.
func (r Ref) Size() int64 { return int64(r&(1<<sizeBits-1)) * alignment }

// valuesRecord is the parsed data of a values record.
type valuesRecord struct {
	layout
	ref       Ref // has the maximum size, because the record stores only the position
	tag, rest []byte
}

// parseValues returns false if enc is not the encoding of a values record.
func parseValues(enc chunkenc.Encoding, data []byte) (v valuesRecord, ok bool, _ error) {
	for _, l := range layouts {
		if l.values != enc {
			continue
		}
		position, n := binary.Uvarint(data)
		if n <= 0 || position == 0 || position >= 1<<positionBits || len(data) < n+tagBytes {
			return v, true, ErrMalformed
		}
		ref := newRef(int(position)*alignment, maxRecordBytes)
		return valuesRecord{l, ref, data[n : n+tagBytes], data[n+tagBytes:]}, true, nil
	}
	return v, false, nil
}

// RefOf returns the list that the data of a record refers to, or 0 if it is not a values record. The
// size of the result is an upper bound, which may extend beyond the file. The only error is ErrMalformed.
func RefOf(enc chunkenc.Encoding, data []byte) (Ref, error) {
	if enc != encodingPackedValues && enc != encodingRollupValues {
		return 0, nil
	}
	v, _, err := parseValues(enc, data)
	return v.ref, err
}

// List is the record of a time list whose checksum is valid.
type List struct{ record blockreader.Record }

// ParseList verifies the record at the start of b. The result aliases b. The only error is ErrList.
func ParseList(b []byte) (List, error) {
	r, ok := blockreader.ParseRecord(b)
	if !ok || !r.Intact() || r.Encoding() != encodingList {
		return List{}, ErrList
	}
	return List{r}, nil
}

// Size returns the size of the record and its padding in bytes.
func (l List) Size() int64 { return blockreader.AlignUp(int64(len(l.record.All)), alignment) }

// Padding returns the number of zero bytes that follow the record in a list file.
func (l List) Padding() int64 { return l.Size() - int64(len(l.record.All)) }

func (l List) tag() []byte { return l.record.All[len(l.record.All)-tagBytes:] }

// Join appends to dst the data of the chunk that a values record and its list describe, and returns the
// encoding of that chunk. The error is ErrMalformed or ErrMismatch.
func Join(dst []byte, enc chunkenc.Encoding, data []byte, l List) ([]byte, chunkenc.Encoding, error) {
	v, ok, err := parseValues(enc, data)
	if !ok || err != nil {
		return dst, enc, ErrMalformed
	}
	if string(v.tag) != string(l.tag()) {
		return dst, enc, ErrMismatch
	}
	times := l.record.Data()
	dst = binary.AppendUvarint(append(dst, v.prefix...), uint64(len(times)))
	return append(append(dst, times...), v.rest...), v.chunk, nil
}
