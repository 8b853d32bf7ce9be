package cli

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/duramendb/duramen/internal/settings/duration"
)

// maxSeconds is the largest accepted Unix timestamp, the end of the year 9999. Up to this limit, a
// time fits in int64 milliseconds and can be formatted as RFC 3339.
const maxSeconds = 253_402_300_799

// ParseTime parses a time given on the command line. It accepts "now", an offset from now such as
// "-1h30m" or "now-1d", a Unix timestamp in seconds, or a date with an optional time of day. A date
// without a time zone is in UTC.
func ParseTime(text string, now time.Time) (time.Time, error) {
	if text == "now" {
		return now, nil
	}
	if seconds, err := strconv.ParseFloat(text, 64); err == nil && math.Abs(seconds) <= maxSeconds {
		return time.UnixMilli(int64(math.Round(seconds * 1000))).UTC(), nil
	}
	for _, layout := range []string{
		time.RFC3339Nano, "2006-01-02T15:04:05", "2006-01-02 15:04:05", "2006-01-02 15:04", time.DateOnly,
	} {
		if t, err := time.Parse(layout, text); err == nil {
			return t.UTC(), nil
		}
	}

	offset := strings.TrimPrefix(text, "now")
	if d, err := duration.Parse(strings.TrimLeft(offset, "+-")); err == nil && len(offset) > 1 && offset[1] != '-' &&
		offset[1] != '+' {
		switch offset[0] {
		case '-':
			return now.Add(-d), nil
		case '+':
			return now.Add(d), nil
		}
	}
	if d, err := duration.Parse(text); err == nil && d > 0 {
		return time.Time{}, fmt.Errorf("invalid time %q: use +%[1]s for the future or -%[1]s for the past", text)
	}
	return time.Time{}, fmt.Errorf("invalid time %q: use a format such as now, -1h, now-1d, 2026-07-30T12:00:00Z or "+
		"a Unix timestamp in seconds", text)
}
