package ingesterapi

import (
	"encoding/binary"
	"math"

	"github.com/prometheus/prometheus/model/histogram"

	"github.com/duramendb/duramen/internal/rpc/rpcframe"
)

// appendHistogram appends the wire encoding of a native histogram to dst, without any timestamps.
// Bucket counts are encoded as deltas for an integer histogram, and as absolute values for a float
// histogram.
func appendHistogram(dst []byte, s *Histogram) []byte {
	if h := s.H; h != nil {
		dst = appendLayout(dst, h.CounterResetHint, h.Schema, h.Sum, h.ZeroThreshold, h.PositiveSpans,
			h.NegativeSpans, h.CustomValues)
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, h.Count), h.ZeroCount)
		return appendList(appendList(dst, h.PositiveBuckets, binary.AppendVarint), h.NegativeBuckets,
			binary.AppendVarint)
	}
	h := s.FH
	dst = appendLayout(dst, h.CounterResetHint, h.Schema, h.Sum, h.ZeroThreshold, h.PositiveSpans,
		h.NegativeSpans, h.CustomValues)
	dst = appendFloat(appendFloat(dst, h.Count), h.ZeroCount)
	return appendList(appendList(dst, h.PositiveBuckets, appendFloat), h.NegativeBuckets, appendFloat)
}

// appendLayout appends the fields that integer and float histograms have in common.
func appendLayout(
	dst []byte, hint histogram.CounterResetHint, schema int32, sum, zeroThreshold float64,
	positive, negative []histogram.Span,
	custom []float64,
) []byte {
	dst = binary.AppendVarint(append(dst, byte(hint)), int64(schema))
	dst = appendFloat(appendFloat(dst, sum), zeroThreshold)
	return appendList(appendList(appendList(dst, positive, appendSpan), negative, appendSpan), custom, appendFloat)
}

func appendFloat(dst []byte, v float64) []byte {
	return binary.LittleEndian.AppendUint64(dst, math.Float64bits(v))
}

func readFloat(d *rpcframe.Decoder) float64 {
	if b := d.Bytes(8); b != nil {
		return math.Float64frombits(binary.LittleEndian.Uint64(b))
	}
	return 0
}

func appendSpan(dst []byte, s histogram.Span) []byte {
	return binary.AppendUvarint(binary.AppendVarint(dst, int64(s.Offset)), uint64(s.Length))
}

func appendList[T any](dst []byte, list []T, appendOne func([]byte, T) []byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(list)))
	for _, v := range list {
		dst = appendOne(dst, v)
	}
	return dst
}

// readHistogram decodes a histogram written by appendHistogram. The result does not reference the
// decoder's buffer.
func readHistogram(d *rpcframe.Decoder, isFloat bool) Histogram {
	h := &histogram.FloatHistogram{
		CounterResetHint: histogram.CounterResetHint(d.Byte()),
		Schema:           int32(d.Varint()),
		Sum:              readFloat(d),
		ZeroThreshold:    readFloat(d),
		PositiveSpans:    readList(d, 2, readSpan),
		NegativeSpans:    readList(d, 2, readSpan),
		CustomValues:     readList(d, 8, readFloat),
	}
	if isFloat {
		h.Count, h.ZeroCount = readFloat(d), readFloat(d)
		h.PositiveBuckets, h.NegativeBuckets = readList(d, 8, readFloat), readList(d, 8, readFloat)
		return Histogram{FH: h}
	}
	return Histogram{H: &histogram.Histogram{
		CounterResetHint: h.CounterResetHint,
		Schema:           h.Schema,
		Sum:              h.Sum,
		ZeroThreshold:    h.ZeroThreshold,
		PositiveSpans:    h.PositiveSpans,
		NegativeSpans:    h.NegativeSpans,
		CustomValues:     h.CustomValues,
		Count:            d.Uvarint(),
		ZeroCount:        d.Uvarint(),
		PositiveBuckets:  readList(d, 1, (*rpcframe.Decoder).Varint),
		NegativeBuckets:  readList(d, 1, (*rpcframe.Decoder).Varint),
	}}
}

func readSpan(d *rpcframe.Decoder) histogram.Span {
	return histogram.Span{Offset: int32(d.Varint()), Length: uint32(d.Uvarint())}
}

// readList decodes a list whose elements take at least size bytes each. It rejects a length that
// the remaining input cannot hold, so corrupt input cannot cause a large allocation.
func readList[T any](d *rpcframe.Decoder, size int, readOne func(*rpcframe.Decoder) T) []T {
	n := d.Number(len(d.Rest()) / size)
	if n == 0 {
		return nil
	}
	list := make([]T, n)
	for i := range list {
		list[i] = readOne(d)
	}
	return list
}
