package remotewrite

import (
	"encoding/binary"
	"math/bits"

	"github.com/duramendb/duramen/internal/ingesterapi"
)

// What decoders of other protocols fill a Request with, in the form of format 1.0.

// AppendLabel appends a label to dst as a series or an exemplar has it in format 1.0. Series are recognised by these bytes: whoever
// writes a series again should write its labels in the same order. It does not matter which.
func AppendLabel(dst []byte, name, value string) []byte {
	size := 2 + lengthSize(name) + len(name) + lengthSize(value) + len(value)
	dst = binary.AppendUvarint(append(dst, tagLabelOf1), uint64(size))
	dst = append(binary.AppendUvarint(append(dst, 1<<3|wireBytes), uint64(len(name))), name...)
	return append(binary.AppendUvarint(append(dst, 2<<3|wireBytes), uint64(len(value))), value...)
}

// lengthSize is the number of bytes of the varint that says how long s is.
func lengthSize(s string) int { return (bits.Len(uint(len(s))|1) + 6) / 7 }

// Keep copies labels or a text into Buf and returns where they lie.
func Keep[T string | []byte](r *Request, b T) (Span, error) {
	from := len(r.Buf)
	if len(b) > MaxBody-from {
		return Span{}, malformed(from, "more than can be addressed")
	}
	if err := r.Charge(len(b)); err != nil {
		return Span{}, err
	}
	r.Buf = append(r.Buf, b...)
	return Span{uint32(from), uint32(len(r.Buf))}, nil
}

// AddFloat appends a sample to the series that EndSeries ends.
func (r *Request) AddFloat(s ingesterapi.Float) error {
	r.Batch.Floats = append(r.Batch.Floats, s)
	return r.Charge(costFloat)
}

// AddHistogram appends a histogram to the series that EndSeries ends. It is the receiver's from then on.
func (r *Request) AddHistogram(h ingesterapi.Histogram) error {
	r.Batch.Histograms = append(r.Batch.Histograms, h)
	return r.Charge(h.Bytes())
}

// AddExemplar appends an exemplar to the series that EndSeries ends.
func (r *Request) AddExemplar(e Exemplar) error {
	r.Exemplars = append(r.Exemplars, e)
	return r.Charge(costExemplar)
}

// EndSeries appends a series with the samples and exemplars that were added since the one before it.
func (r *Request) EndSeries(lset Span) error {
	r.Labels = append(r.Labels, lset)
	r.Batch.Series = append(r.Batch.Series, ingesterapi.Series{
		FloatsEnd:     len(r.Batch.Floats),
		HistogramsEnd: len(r.Batch.Histograms),
		ExemplarsEnd:  len(r.Exemplars),
	})
	return r.Charge(costSeries)
}

// AddMetadata appends the metadata of a family.
func (r *Request) AddMetadata(m Metadata) error {
	r.Metadata = append(r.Metadata, m)
	return r.Charge(costMetadata)
}
