package samplemerge

import (
	"errors"

	"github.com/prometheus/prometheus/tsdb/chunkenc"
)

// ErrStartTimestamps means that a series has start timestamps, although its reader would ignore them.
var ErrStartTimestamps = errors.New("samples have start timestamps")

// DependsOnStartTimestamps reports whether start timestamps can change the result of a PromQL function. The list
// must match that of the Prometheus engine.
func DependsOnStartTimestamps(function string) bool {
	switch function {
	case "rate", "increase", "irate", "resets", "start_timestamp":
		return true
	}
	return false
}

// hasStartTimestamps reports whether a sample of r has a start timestamp.
func (r *Run) hasStartTimestamps() bool {
	if !r.mayHaveStartTimestamps() {
		return false
	}
	for it := r.Iterator(nil); it.Next() != chunkenc.ValNone; {
		if it.AtST() != 0 {
			return true
		}
	}
	return false
}

// mayHaveStartTimestamps reports whether a chunk of r has fields for start timestamps. It decodes no samples.
func (r *Run) mayHaveStartTimestamps() bool {
	if r.Chunk == nil {
		return r.startFields
	}
	switch r.Chunk.Encoding() {
	case chunkenc.EncXOR2:
		const flags = 2 // The flags for start timestamps follow the sample count.
		data := r.Chunk.Bytes()
		return len(data) > flags && data[flags] != 0
	case chunkenc.EncHistogramST, chunkenc.EncFloatHistogramST:
		return true
	default:
		return false
	}
}
