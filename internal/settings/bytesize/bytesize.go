// Package bytesize provides flags for sizes in bytes that accept units, such as 10GiB. Var
// registers such a flag, and Parse parses a single value. The package checks only the syntax, so
// the owner of a setting must check its range. Package internal/settings sets these flags from
// files and the environment.
package bytesize

import (
	"flag"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize"
)

const expected = "a size such as 1048576, 512MiB or 10GiB"

// Parse returns the number of bytes in s. Binary units (KiB, MiB, GiB, or Ki, Mi, Gi as in Kubernetes)
// are powers of 1024. Decimal units (kB, MB, GB) are powers of 1000. A whole number without a unit may
// be negative, because some settings use -1 for an automatic value.
func Parse(s string) (int64, error) {
	if n, err := strconv.ParseInt(strings.ReplaceAll(s, "_", ""), 10, 64); err == nil {
		return n, nil
	}

	// The library ignores commas, so it would read 1,5GiB as 15GiB. It also truncates 0.5 to 0 bytes.
	n, err := humanize.ParseBytes(s)
	hasUnit := strings.TrimRight(s, "0123456789.") == s
	if err != nil || n > math.MaxInt64 || !hasUnit || strings.Contains(s, ",") {
		return 0, fmt.Errorf("invalid size: %q must be %s", s, expected)
	}
	return int64(n), nil
}

// Var registers a flag for a size in bytes, and sets *p to the default value.
func Var[T int | int64 | uint64](f *flag.FlagSet, p *T, name string, defaultValue T, usage string) {
	*p = defaultValue
	f.Var(value[T]{p}, name, usage)
}

type value[T int | int64 | uint64] struct{ p *T }

// String implements flag.Value. Package flag also calls it on the zero value.
func (v value[T]) String() string {
	if v.p == nil {
		return "0"
	}
	return fmt.Sprint(*v.p)
}

// Get implements flag.Getter.
func (v value[T]) Get() any { return *v.p }

// Set implements flag.Value.
func (v value[T]) Set(s string) error {
	n, err := Parse(s)
	if err != nil {
		return err
	}
	if converted := T(n); int64(converted) != n || (converted < 0) != (n < 0) {
		return fmt.Errorf("size %s is out of range", s)
	}
	*v.p = T(n)
	return nil
}

// Expected returns a description of the valid values, which error messages include. See
// settings.Expected.
func (value[T]) Expected() string { return expected }
