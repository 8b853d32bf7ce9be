package wal

import (
	"math"
	"slices"

	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/record"
)

// A marker in the WBL states that the earlier out-of-order samples of a series are in a head chunk file. A
// replay discards these samples, unless the marker points beyond the end of the files. Repair removes the files,
// which disables every marker except those with the position 0.
//
// Prometheus writes such a zero marker for the first sample after an out-of-order compaction has started. If that
// compaction does not finish, the WBL has the only copy of the earlier samples. Repair therefore changes zero
// markers to ignoredPosition. It does not remove them, because a segment that shrinks looks like a data loss.
const ignoredPosition chunks.ChunkDiskMapperRef = math.MaxInt64

// hasZeroMarker reports whether rec contains a marker with the position 0. rec must be the last argument of read.
func (r *refReader) hasZeroMarker(rec []byte) bool {
	return r.dec.Type(rec) == record.MmapMarkers &&
		slices.ContainsFunc(r.markers, func(m record.RefMmapMarker) bool { return m.MmapRef == 0 })
}

// disableZeroMarkers returns rec, or a copy whose zero markers have ignoredPosition. rec must be the last argument
// of read.
func (r *refReader) disableZeroMarkers(rec []byte) []byte {
	if !r.hasZeroMarker(rec) {
		return rec
	}
	for i := range r.markers {
		if r.markers[i].MmapRef == 0 {
			r.markers[i].MmapRef = ignoredPosition
		}
	}
	return new(record.Encoder).MmapMarkers(r.markers, nil)
}
