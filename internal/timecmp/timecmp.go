// Package timecmp selects the earlier or the later of two times. The built-in functions min and max do not accept
// time.Time, because it is not an ordered type. The zero time has no special meaning: it is earlier than every
// time that a clock returns.
package timecmp

import "time"

// Later returns the later of two times.
func Later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// Earlier returns the earlier of two times.
func Earlier(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}
