// Package packchunk encodes float samples as packed chunks. A packed chunk keeps every bit of its samples,
// and is several times smaller than an XOR chunk.
//
// A chunk consists of its timestamps, followed by its values. The two parts are independent, so that a block
// can store equal timestamps once. Consecutive values with equal bits form a run. The run lengths and the
// values of the runs are converted to lists of integers, called columns.
//
// [Encoder] creates chunks, and [Decoder] reads them. [FromData] wraps the data of any encoding in a
// chunkenc.Chunk. The package does no I/O. chunkstore/docs/packed.md specifies the format.
package packchunk

import (
	"encoding/binary"
	"errors"
	"math"
	"sort"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
)

// Encoding identifies packed chunks. Prometheus numbers its encodings from 1, and rollup chunks use 0x70.
const Encoding chunkenc.Encoding = 0x71

// MaxSamples is the maximum number of samples in a chunk. It bounds the memory and the time of decoding.
const MaxSamples = 1 << 14

// ErrCorrupt means that a chunk cannot be decoded.
var ErrCorrupt = errors.New("packed chunk is corrupt")

// FromData is like chunkenc.FromData, but also accepts packed chunks. Code that reads the blocks of a
// bucket must call it instead. It neither copies nor validates data.
func FromData(e chunkenc.Encoding, data []byte) (chunkenc.Chunk, error) {
	if e == Encoding {
		return &Chunk{data}, nil
	}
	return chunkenc.FromData(e, data)
}

// HoldsFloats reports whether chunks of the given encoding contain only float samples.
func HoldsFloats(e chunkenc.Encoding) bool {
	return e == chunkenc.EncXOR || e == chunkenc.EncXOR2 || e == Encoding
}

// Header returns the number of samples and the first timestamp of an encoded chunk, without decoding
// the rest. The only error is ErrCorrupt.
func Header(data []byte) (samples int, first int64, _ error) {
	times, _, ok := split(data)
	r := reader{data: times, end: len(times)}
	samples, first = r.count(MaxSamples), r.varint()
	if !ok || r.failed || samples == 0 {
		return 0, 0, ErrCorrupt
	}
	return samples, first, nil
}

// split returns the two parts of an encoded chunk.
func split(data []byte) (times, values []byte, ok bool) {
	size, n := binary.Uvarint(data)
	if n <= 0 || size > uint64(len(data)-n) {
		return nil, nil, false
	}
	return data[n:][:size], data[n+int(size):], true
}

// Chunk is a packed chunk. It implements chunkenc.Chunk, but cannot be appended to.
type Chunk struct{ data []byte }

// Bytes returns the encoded chunk.
func (c *Chunk) Bytes() []byte { return c.data }

// Reset replaces the encoded chunk.
func (c *Chunk) Reset(data []byte) { c.data = data }

// Encoding returns the constant Encoding.
func (*Chunk) Encoding() chunkenc.Encoding { return Encoding }

// Compact does nothing.
func (*Chunk) Compact() {}

// Appender returns an error.
func (*Chunk) Appender() (chunkenc.Appender, error) {
	return nil, errors.New("cannot append to a packed chunk")
}

// NumSamples returns the number of samples. It returns 1 for a corrupt header, because callers skip
// empty chunks and would then miss the error of the iterator.
func (c *Chunk) NumSamples() int {
	n, _, _ := Header(c.data)
	return max(n, 1)
}

// Iterator decodes the whole chunk, which takes 16 bytes per sample. The iterator of a corrupt chunk has
// no samples, and its Err method returns ErrCorrupt.
func (c *Chunk) Iterator(reuse chunkenc.Iterator) chunkenc.Iterator {
	it, ok := reuse.(*iterator)
	if !ok {
		it = &iterator{}
	}
	it.at = -1
	it.points, it.err = it.decoder.Append(it.points[:0], c.data, math.MinInt64, math.MaxInt64)
	return it
}

// iterator implements chunkenc.Iterator over decoded samples.
type iterator struct {
	decoder Decoder
	points  []promql.FPoint
	at      int
	current promql.FPoint
	err     error
}

func (it *iterator) Next() chunkenc.ValueType { return it.moveTo(it.at + 1) }

// Seek advances to the first sample at or after t.
func (it *iterator) Seek(t milliseconds) chunkenc.ValueType {
	from := max(it.at, 0)
	rest := it.points[from:]
	return it.moveTo(from + sort.Search(len(rest), func(i int) bool { return rest[i].T >= t }))
}

// milliseconds keeps go vet from expecting the signature of io.Seeker.
type milliseconds = int64

func (it *iterator) moveTo(i int) chunkenc.ValueType {
	if it.at = min(i, len(it.points)); it.at == len(it.points) {
		return chunkenc.ValNone
	}
	it.current = it.points[it.at]
	return chunkenc.ValFloat
}

func (it *iterator) At() (int64, float64) { return it.current.T, it.current.F }
func (it *iterator) AtT() int64           { return it.current.T }
func (*iterator) AtST() int64             { return 0 }
func (it *iterator) Err() error           { return it.err }

func (*iterator) AtHistogram(*histogram.Histogram) (int64, *histogram.Histogram) {
	panic("AtHistogram called for a float sample")
}

func (*iterator) AtFloatHistogram(*histogram.FloatHistogram) (int64, *histogram.FloatHistogram) {
	panic("AtFloatHistogram called for a float sample")
}
