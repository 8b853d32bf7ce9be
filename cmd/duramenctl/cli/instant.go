package cli

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/duramendb/duramen/internal/duration"
)

// maxSeconds keeps milliseconds in an int64 and years in what RFC 3339 can write: about the year 9999.
const maxSeconds = 253_402_300_799

// Instant reads a point in time: "now", a time ago such as "-1h30m" or "now-1d", seconds since the Unix epoch, or a date
// with or without a time of day, in UTC unless it names a zone.
func Instant(text string, now time.Time) (time.Time, error) {
	if text == "now" {
		return now, nil
	}
	if seconds, err := strconv.ParseFloat(text, 64); err == nil && math.Abs(seconds) <= maxSeconds {
		return time.UnixMilli(int64(math.Round(seconds * 1000))).UTC(), nil
	}
	for _, layout := range []string{time.RFC3339Nano, "2006-01-02T15:04:05", "2006-01-02 15:04:05", "2006-01-02 15:04", time.DateOnly} {
		if t, err := time.Parse(layout, text); err == nil {
			return t.UTC(), nil
		}
	}
	offset := strings.TrimPrefix(text, "now")
	if d, err := duration.Parse(strings.TrimLeft(offset, "+-")); err == nil && len(offset) > 1 && offset[1] != '-' && offset[1] != '+' {
		switch offset[0] {
		case '-':
			return now.Add(-d), nil
		case '+':
			return now.Add(d), nil
		}
	}
	return time.Time{}, fmt.Errorf("%q is no time: write now, -1h, now-1d, 2026-07-30T12:00:00Z or seconds since 1970", text)
}
