package wal

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/prometheus/prometheus/tsdb/wlog"
)

// A series record in a head snapshot starts with this type, followed by the reference in 8 bytes.
const snapshotSeriesRecord = 1

// seriesHistory finds the series that the WAL defines more than once. A series gets a new
// reference if it leaves the head and returns.
type seriesHistory struct {
	newest     map[uint64]uint64 // reference by label hash; a collision only prevents the use of a snapshot
	superseded map[uint64]bool   // references whose series has a later record
}

func newSeriesHistory() *seriesHistory {
	return &seriesHistory{newest: map[uint64]uint64{}, superseded: map[uint64]bool{}}
}

func (h *seriesHistory) add(ref, labelHash uint64) {
	if old, ok := h.newest[labelHash]; ok && old != ref {
		h.superseded[old] = true
	}
	h.newest[labelHash] = ref
}

// checkSnapshot returns the highest series reference in the head snapshot in dir. It returns an
// error if the snapshot is unreadable or uses a superseded reference.
//
// After a WAL replay, a series with two references continues under the first reference. Its head
// chunks and WAL records still carry the second. A snapshot does not record that link. Prometheus
// would ignore these chunks, and its next checkpoint would drop the second series record.
func (h *seriesHistory) checkSnapshot(dir string) (highest uint64, err error) {
	segments, err := wlog.NewSegmentsReader(dir)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, segments.Close()) }()

	r := wlog.NewReader(segments)
	for r.Next() {
		rec := r.Record()
		if len(rec) < 9 || rec[0] != snapshotSeriesRecord {
			continue
		}
		ref := binary.BigEndian.Uint64(rec[1:])
		if h.superseded[ref] {
			return 0, fmt.Errorf("series %d has several references in the WAL", ref)
		}
		highest = max(highest, ref)
	}
	return highest, r.Err()
}
