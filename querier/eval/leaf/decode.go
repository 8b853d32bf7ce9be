package leaf

import (
	"errors"
	"reflect"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/codec/xorchunk"
	"github.com/duramendb/duramen/querier/eval/array"
)

// errNotFloats means that a chunk holds histograms.
var errNotFloats = errors.New("cannot decode samples as floats: chunk holds histograms")

// errLongOverlap means that a group of overlapping chunks has too many samples to be decoded at once.
var errLongOverlap = errors.New("overlapping chunks have too many samples")

// decoder decodes float chunks into points. It ignores start timestamps, because queries that use them run
// in Prometheus' engine. It reuses its buffers and is not safe for concurrent use.
type decoder struct {
	// mint and maxt bound the samples that the query needs. Only packed chunks are long enough to benefit.
	mint, maxt int64

	xor    xorchunk.Decoder
	packed *packchunk.Decoder // nil until its first use
	it     chunkenc.Iterator
	// plainXOR and plainXOR2 are the types of the ordinary iterators, which return every sample in the chunk's
	// bytes. The newest chunk of a TSDB head returns another iterator type while some of its
	// samples belong to an uncommitted transaction.
	plainXOR, plainXOR2 reflect.Type
}

func (d *decoder) packedDecoder() *packchunk.Decoder {
	if d.packed == nil {
		d.packed = &packchunk.Decoder{}
	}
	return d.packed
}

// bytes returns the memory of the decoded timestamps and columns that d keeps.
func (d *decoder) bytes() int {
	if d.packed == nil {
		return 0
	}
	return d.packed.Bytes()
}

// appendRun appends to dst the float samples of r, which is one chunk or a group of overlapping
// chunks. It returns errNotFloats if r contains histograms. If r is corrupt, it
// returns an array.FallbackError, so that Prometheus' engine evaluates the query instead.
func (d *decoder) appendRun(dst []promql.FPoint, r *samplemerge.Run) (_ []promql.FPoint, err error) {
	switch c, mint, maxt := r.Single(); {
	case c != nil && packchunk.HoldsFloats(c.Encoding()):
		dst, err = d.appendRange(dst, c, mint, maxt)
	case r.Chunk != nil:
		return dst, errNotFloats
	default:
		dst, err = appendFromIterator(dst, r.Iterator(nil))
	}
	if errors.Is(err, errLongOverlap) {
		return dst, array.FallbackError{Reason: "long window", Cause: err}
	}
	if err != nil && !errors.Is(err, errNotFloats) {
		// Prometheus' engine will report the location of the corruption.
		err = array.FallbackError{Reason: "corrupt chunk", Cause: err}
	}
	return dst, err
}

// appendRange appends the samples of the float chunk c that lie in [mint, maxt] to dst.
func (d *decoder) appendRange(dst []promql.FPoint, c chunkenc.Chunk, mint, maxt int64) ([]promql.FPoint, error) {
	if c.Encoding() == packchunk.Encoding {
		return d.packedDecoder().Append(dst, c.Bytes(), max(mint, d.mint), min(maxt, d.maxt))
	}

	old := len(dst)
	dst, err := d.append(dst, c)
	for len(dst) > old && dst[len(dst)-1].T > maxt {
		dst = dst[:len(dst)-1]
	}
	first := old
	for first < len(dst) && dst[first].T < mint {
		first++
	}
	if first > old {
		dst = append(dst[:old], dst[first:]...)
	}
	return dst, err
}

// append decodes the XOR or XOR2 chunk c and appends its samples to dst. For a head chunk, it
// omits samples that are not yet committed. On failure, it returns xorchunk.ErrCorrupt or the error of
// the chunk's iterator.
func (d *decoder) append(dst []promql.FPoint, c chunkenc.Chunk) ([]promql.FPoint, error) {
	if w, ok := c.(interface{ Unwrap() chunkenc.Chunk }); ok {
		c = w.Unwrap()
	}

	switch c.(type) {
	case *chunkenc.XORChunk, *chunkenc.XOR2Chunk:
	default:
		// Create the iterator before reading the bytes. Samples that are appended afterwards are
		// neither in the iterator nor decoded from the bytes.
		d.it = c.Iterator(d.it)
		if d.plainXOR == nil {
			d.plainXOR = reflect.TypeOf(chunkenc.NewXORChunk().Iterator(nil))
			d.plainXOR2 = reflect.TypeOf(chunkenc.NewXOR2Chunk().Iterator(nil))
		}
		if t := reflect.TypeOf(d.it); t != d.plainXOR && t != d.plainXOR2 {
			return appendFromIterator(dst, d.it)
		}
	}
	if c.Encoding() == chunkenc.EncXOR2 {
		dst, _, err := d.xor.AppendXOR2(dst, c.Bytes())
		return dst, err
	}
	return d.xor.Append(dst, c.Bytes())
}

// appendFromIterator appends the remaining samples of an iterator to dst. It returns errNotFloats
// if it finds a histogram, and errLongOverlap after maxWindowPoints samples.
func appendFromIterator(dst []promql.FPoint, it chunkenc.Iterator) ([]promql.FPoint, error) {
	limit := len(dst) + maxWindowPoints
	for typ := it.Next(); typ != chunkenc.ValNone; typ = it.Next() {
		if typ != chunkenc.ValFloat {
			return dst, errNotFloats
		}
		if len(dst) == limit {
			return dst, errLongOverlap
		}
		t, f := it.At()
		dst = append(dst, promql.FPoint{T: t, F: f})
	}
	return dst, it.Err()
}
