package remotewrite

import (
	"encoding/binary"
	"math/bits"

	"github.com/prometheus/prometheus/model/labels"
)

// AppendLabel appends one label to dst, encoded as a label field of a remote write 1.0 series or
// exemplar. The distributor's series cache identifies a series by these bytes. Labels may be in any
// order, but callers should always use the same order for a series.
func AppendLabel[T string | []byte](dst []byte, name, value T) []byte {
	size := 2 + lengthSize(name) + len(name) + lengthSize(value) + len(value)
	dst = binary.AppendUvarint(append(dst, tagLabelOf1), uint64(size))
	dst = append(binary.AppendUvarint(append(dst, tagName), uint64(len(name))), name...)
	return append(binary.AppendUvarint(append(dst, tagLabelValue), uint64(len(value))), value...)
}

// lengthSize returns the size in bytes of the varint that encodes the length of s.
func lengthSize[T string | []byte](s T) int { return (bits.Len(uint(len(s))|1) + 6) / 7 }

// EncodedLabels is a label set in the encoding of AppendLabel, sorted by name.
type EncodedLabels []byte

// Set replaces the contents of e with lset, and reuses its memory.
func (e *EncodedLabels) Set(lset labels.Labels) {
	b := (*e)[:0]
	lset.Range(func(l labels.Label) { b = AppendLabel(b, l.Name, l.Value) })
	*e = b
}

// Labels returns the argument of Set.
func (e EncodedLabels) Labels() labels.Labels {
	var builder labels.ScratchBuilder
	for i := 0; i < len(e); { // Set has written these bytes, so there are no errors. Each tag has one byte.
		from, _, _ := delimited(e, i+1)
		nameFrom, nameTo, _ := delimited(e, from+1)
		from, i, _ = delimited(e, nameTo+1)
		builder.Add(string(e[nameFrom:nameTo]), string(e[from:i]))
	}
	return builder.Labels()
}
