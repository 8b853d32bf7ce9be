package leaf

import (
	"errors"
	"reflect"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/internal/samplemerge"
	"github.com/duramendb/duramen/internal/xorchunk"
	"github.com/duramendb/duramen/querier/eval/array"
)

// errNotFloats means that a chunk is not a plain XOR chunk, because it holds histograms or start
// timestamps.
var errNotFloats = errors.New("cannot decode samples as floats: chunk is not an XOR float chunk")

// decoder decodes XOR chunks into float points. It reuses its buffers and is not safe for
// concurrent use.
type decoder struct {
	xor xorchunk.Decoder
	it  chunkenc.Iterator
	// plain is the type of the ordinary XOR iterator, which returns every sample in the chunk's
	// bytes. The newest chunk of a TSDB head returns another iterator type while some of its
	// samples belong to an uncommitted transaction.
	plain reflect.Type
}

// appendRun appends to dst the float samples of r, which is one chunk or a group of overlapping
// chunks. It returns errNotFloats if r contains histograms or start timestamps. If r is corrupt, it
// returns an array.FallbackError, so that Prometheus' engine evaluates the query instead.
func (d *decoder) appendRun(dst []promql.FPoint, r *samplemerge.Run) (_ []promql.FPoint, err error) {
	if r.Chunk != nil {
		dst, err = d.append(dst, r.Chunk)
	} else {
		dst, err = appendFromIterator(dst, r.Iterator(nil))
	}
	if err != nil && !errors.Is(err, errNotFloats) {
		// Prometheus' engine will report the location of the corruption.
		err = array.FallbackError{Reason: "corrupt chunk", Cause: err}
	}
	return dst, err
}

// append decodes the float samples of the chunk c and appends them to dst. For a head chunk, it
// omits samples that are not yet committed. On failure, it returns errNotFloats, xorchunk.ErrCorrupt,
// or the error of the chunk's iterator.
func (d *decoder) append(dst []promql.FPoint, c chunkenc.Chunk) ([]promql.FPoint, error) {
	if c.Encoding() != chunkenc.EncXOR {
		return dst, errNotFloats
	}
	if w, ok := c.(interface{ Unwrap() chunkenc.Chunk }); ok {
		c = w.Unwrap()
	}

	if _, plain := c.(*chunkenc.XORChunk); !plain {
		// Create the iterator before reading the bytes. Samples that are appended afterwards are
		// neither in the iterator nor decoded from the bytes.
		d.it = c.Iterator(d.it)
		if d.plain == nil {
			d.plain = reflect.TypeOf(chunkenc.NewXORChunk().Iterator(nil))
		}
		if reflect.TypeOf(d.it) != d.plain {
			return appendFromIterator(dst, d.it)
		}
	}
	return d.xor.Append(dst, c.Bytes())
}

// appendFromIterator appends the remaining samples of an iterator to dst. It returns errNotFloats
// if it finds a histogram.
func appendFromIterator(dst []promql.FPoint, it chunkenc.Iterator) ([]promql.FPoint, error) {
	for typ := it.Next(); typ != chunkenc.ValNone; typ = it.Next() {
		if typ != chunkenc.ValFloat {
			return dst, errNotFloats
		}
		t, f := it.At()
		dst = append(dst, promql.FPoint{T: t, F: f})
	}
	return dst, it.Err()
}
