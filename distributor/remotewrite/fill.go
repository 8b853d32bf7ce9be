package remotewrite

import (
	"encoding/binary"
	"math/bits"

	"github.com/duramendb/duramen/internal/ingesterapi"
)

// The functions in this file build a Request from data that does not arrive through remote write.
// The Request gets the same layout as a decoded remote write 1.0 body.

// AppendLabel appends one label to dst, encoded as a label field of a remote write 1.0 series or
// exemplar. The distributor's series cache identifies a series by these bytes. Labels may be in any
// order, but callers should always use the same order for a series.
func AppendLabel(dst []byte, name, value string) []byte {
	size := 2 + lengthSize(name) + len(name) + lengthSize(value) + len(value)
	dst = binary.AppendUvarint(append(dst, tagLabelOf1), uint64(size))
	dst = append(binary.AppendUvarint(append(dst, 1<<3|wireBytes), uint64(len(name))), name...)
	return append(binary.AppendUvarint(append(dst, 2<<3|wireBytes), uint64(len(value))), value...)
}

// lengthSize returns the size in bytes of the varint that encodes the length of s.
func lengthSize(s string) int { return (bits.Len(uint(len(s))|1) + 6) / 7 }

// CopyToBuf appends b, which holds encoded labels or a string, to r.Buf and returns its position
// there. It counts the bytes against the request's memory limit.
func CopyToBuf[T string | []byte](r *Request, b T) (Span, error) {
	from := len(r.Buf)
	if len(b) > MaxBody-from {
		return Span{}, malformed(from, "request exceeds the maximum addressable size of the decoder's buffer")
	}
	if err := r.Charge(len(b)); err != nil {
		return Span{}, err
	}
	r.Buf = append(r.Buf, b...)
	return Span{uint32(from), uint32(len(r.Buf))}, nil
}

// AddFloat appends a float sample to the current series, which the next call of EndSeries
// completes.
func (r *Request) AddFloat(s ingesterapi.Float) error {
	r.Batch.Floats = append(r.Batch.Floats, s)
	return r.Charge(costFloat)
}

// AddHistogram appends a native histogram to the current series, which the next call of EndSeries
// completes. The request takes ownership of the histogram, so the caller must not modify it
// afterwards.
func (r *Request) AddHistogram(h ingesterapi.Histogram) error {
	r.Batch.Histograms = append(r.Batch.Histograms, h)
	return r.Charge(h.Bytes())
}

// AddExemplar appends an exemplar to the current series, which the next call of EndSeries
// completes.
func (r *Request) AddExemplar(e Exemplar) error {
	r.Exemplars = append(r.Exemplars, e)
	return r.Charge(costExemplar)
}

// EndSeries completes a series with the labels in lset. The series contains the samples and
// exemplars that were added since the previous call.
func (r *Request) EndSeries(lset Span) error {
	r.Labels = append(r.Labels, lset)
	r.Batch.Series = append(r.Batch.Series, ingesterapi.Series{
		FloatsEnd:     len(r.Batch.Floats),
		HistogramsEnd: len(r.Batch.Histograms),
		ExemplarsEnd:  len(r.Exemplars),
	})
	return r.Charge(costSeries)
}

// AddMetadata appends the metadata of a metric family.
func (r *Request) AddMetadata(m Metadata) error {
	r.Metadata = append(r.Metadata, m)
	return r.Charge(costMetadata)
}
