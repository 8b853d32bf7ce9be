// Package unitfmt formats sizes and counts with a unit prefix, for messages and command output. The
// results are rounded and must not be parsed. Package internal/settings/bytesize parses sizes in settings.
package unitfmt

import "strconv"

// Bytes formats a size with a binary unit and at least three significant digits, such as "1.50 KiB",
// "25.0 MiB" or "1023 B".
func Bytes(n int64) string {
	return scaled(float64(n), 1024, []string{" B", " KiB", " MiB", " GiB", " TiB", " PiB"})
}

// Count formats a count with a decimal prefix, such as "999", "1.50k" or "25.0M".
func Count(n int64) string {
	return scaled(float64(n), 1000, []string{"", "k", "M", "G", "T"})
}

func scaled(v, base float64, units []string) string {
	i := 0
	for ; i < len(units)-1 && (v >= base || v <= -base); i++ {
		v /= base
	}
	digits := 0
	if i > 0 {
		switch {
		case v < 10 && v > -10:
			digits = 2
		case v < 100 && v > -100:
			digits = 1
		}
	}
	return strconv.FormatFloat(v, 'f', digits, 64) + units[i]
}
