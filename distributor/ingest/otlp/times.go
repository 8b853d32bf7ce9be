package otlp

import (
	"time"

	"go.opentelemetry.io/collector/pdata/pcommon"
)

const (
	// maxTimeSpan limits the time between the data points of a resource, because target_info gets a sample for
	// each infoInterval of that time.
	maxTimeSpan = pcommon.Timestamp(24 * time.Hour)

	millisecond = pcommon.Timestamp(time.Millisecond)
)

// millis converts a timestamp to milliseconds like Prometheus' converter.
func millis(t pcommon.Timestamp) int64 { return int64(t) / int64(millisecond) }

// deltaStart returns the start timestamp with which a delta is stored.
//
// Without a start timestamp before the timestamp, Prometheus would read a stored delta as cumulative.
// The fraction of a millisecond stays, because it distinguishes the point from others.
func deltaStart(start, end pcommon.Timestamp) pcommon.Timestamp {
	if start < millisecond || start/millisecond >= end/millisecond {
		return (end/millisecond-1)*millisecond + start%millisecond
	}
	return start
}

// timeSpan is the range of some timestamps, which must not be 0. The zero value is empty.
type timeSpan struct{ oldest, newest pcommon.Timestamp }

func (s *timeSpan) include(t pcommon.Timestamp) {
	if s.isEmpty() {
		s.oldest = t
	}
	s.oldest, s.newest = min(s.oldest, t), max(s.newest, t)
}

func (s *timeSpan) isEmpty() bool { return s.newest == 0 }

func (s *timeSpan) isTooLong() bool { return s.newest-s.oldest > maxTimeSpan }
