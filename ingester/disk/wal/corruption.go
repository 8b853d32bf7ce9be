package wal

import (
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/prometheus/prometheus/tsdb/wlog"
)

// Corruption describes local data that a tenant has lost: either an unreadable byte range in a WAL
// segment, or missing files. When a corrupt WAL is backed up before a repair, this description is
// saved with the backup as JSON.
type Corruption struct {
	// Log is the log's directory, relative to the tenant's directory: "wal", "wbl" or, for example,
	// "wal/checkpoint.00000012".
	Log string `json:"log"`
	// Segment is the number of the segment file. The unreadable range starts at Offset in that
	// file, and is Bytes bytes long.
	Segment int   `json:"segment"`
	Offset  int64 `json:"offset"`
	Bytes   int64 `json:"bytes"`
	// Reason describes the fault. It is usually the error of the WAL reader.
	Reason string `json:"reason"`
	// MinTime and MaxTime bound the lost samples if expected files were found to be missing, and
	// are 0 for unreadable WAL data. They are in milliseconds since the Unix epoch, and MaxTime is
	// exclusive.
	MinTime int64 `json:"min_time,omitempty"`
	MaxTime int64 `json:"max_time,omitempty"`
	// Backup is the directory that preserves the log as it was before the repair. It is empty for a
	// torn tail.
	Backup string `json:"aside,omitempty"`
}

// WritePeriod estimates when a corrupt WAL segment was written, from the file modification times in
// the WAL's backup. It returns the modification time of the previous segment as begin, and that of
// the corrupt segment as end.
//
// If the corrupt segment is missing, end is the time of the backup. If there is no previous
// segment, begin equals end.
func (d *Corruption) WritePeriod() (begin, end time.Time, err error) {
	backup, err := os.Stat(d.Backup)
	if err != nil {
		return begin, end, err
	}

	begin, end = backup.ModTime(), backup.ModTime()
	segments := filepath.Join(d.Backup, filepath.FromSlash(d.Log))
	if info, err := os.Stat(wlog.SegmentName(segments, d.Segment)); err == nil {
		begin, end = info.ModTime(), info.ModTime()
	}

	if strings.Contains(d.Log, "checkpoint") {
		return begin, end, nil // A checkpoint holds the head's content at the time of its creation.
	}
	if info, err := os.Stat(wlog.SegmentName(segments, d.Segment-1)); err == nil && info.ModTime().Before(begin) {
		begin = info.ModTime()
	}
	return begin, end, nil
}
