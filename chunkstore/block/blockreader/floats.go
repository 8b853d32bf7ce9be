package blockreader

import (
	"math"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/codec/xorchunk"
)

// Decoder decodes whole chunks. The zero value is ready to use. It reuses its buffers and is not safe for
// concurrent use.
type Decoder struct {
	xor    xorchunk.Decoder
	packed packchunk.Decoder
	points []promql.FPoint
}

// Floats returns the samples of a chunk, which are valid until the next call. ok is false if the chunk has
// more than timestamps and float values, that is, histograms or start timestamps. The caller must have
// verified the checksum. Any error is a CorruptionError.
func (d *Decoder) Floats(enc chunkenc.Encoding, data []byte) (_ []promql.FPoint, ok bool, err error) {
	startTimestamps := false
	switch enc {
	case chunkenc.EncXOR:
		d.points, err = d.xor.Append(d.points[:0], data)
	case chunkenc.EncXOR2:
		d.points, startTimestamps, err = d.xor.AppendXOR2(d.points[:0], data)
	case packchunk.Encoding:
		d.points, err = d.packed.Append(d.points[:0], data, math.MinInt64, math.MaxInt64)
	default:
		return nil, false, nil
	}
	if err != nil {
		return nil, false, CorruptionError("the chunk cannot be decoded: " + err.Error())
	}
	return d.points, !startTimestamps, nil
}

// Samples is like Record.Samples, but faster for a sequence of packed chunks.
func (d *Decoder) Samples(r Record) (Samples, error) {
	if r.Encoding() != packchunk.Encoding {
		return r.Samples()
	}
	points, _, err := d.Floats(r.Encoding(), r.Data())
	if err != nil {
		return Samples{}, err
	}
	// A packed chunk has at least one sample, and its timestamps increase.
	return Samples{Floats: uint64(len(points)), MinTime: points[0].T, MaxTime: points[len(points)-1].T}, nil
}
