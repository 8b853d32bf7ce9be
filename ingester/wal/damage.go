package wal

import (
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/prometheus/prometheus/tsdb/wlog"
)

// Damage is one stretch of a write log that cannot be read.
type Damage struct {
	// Log is the log's folder relative to the tenant's: "wal", "wbl" or "wal/checkpoint.00000012".
	Log string `json:"log"`
	// Segment is the number of the segment file; Offset is where in it the unreadable stretch of Bytes bytes begins.
	Segment int   `json:"segment"`
	Offset  int64 `json:"offset"`
	Bytes   int64 `json:"bytes"`
	// Reason is what the reader said.
	Reason string `json:"reason"`
	// MinTime and MaxTime bound the lost samples if the inventory has detected the loss, and are 0
	// otherwise. They are in milliseconds since the Unix epoch, and MaxTime is exclusive.
	MinTime int64 `json:"min_time,omitempty"`
	MaxTime int64 `json:"max_time,omitempty"`
	// Backup is the folder that keeps the log as it was found; empty for a torn tail.
	Backup string `json:"aside,omitempty"`
}

// WritePeriod returns from when to when the segment was written. One that is not there, or the only one, was so at some time
// before the folder was set aside.
func (d *Damage) WritePeriod() (begin, end time.Time, err error) {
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
		return begin, end, nil // it holds what the head held when it was made
	}
	if info, err := os.Stat(wlog.SegmentName(segments, d.Segment-1)); err == nil && info.ModTime().Before(begin) {
		begin = info.ModTime()
	}
	return begin, end, nil
}
