// Package duration parses and formats the durations in settings and flags in Prometheus' syntax,
// such as 30s, 12h, 90d or 1y. Parse also accepts Go's syntax, such as 1.5h, and rejects any number
// without a unit except 0. Text formats a duration, and Var registers a duration flag.
package duration

import (
	"flag"
	"fmt"
	"time"

	"github.com/prometheus/common/model"
)

// Expected describes the values that Parse accepts, for use in error messages.
const Expected = "a duration such as 30s, 12h or 90d"

// Parse parses a duration in Prometheus' or Go's syntax. A day is 24 hours, a week is 7 days, and a
// year is 365 days.
func Parse(s string) (time.Duration, error) {
	if d, err := model.ParseDurationAllowNegative(s); err == nil {
		return time.Duration(d), nil
	}
	d, err := time.ParseDuration(s)
	if err != nil {
		return 0, fmt.Errorf("invalid duration %q: must be %s", s, Expected)
	}
	return d, nil
}

// Text formats a duration, for example as 12h, 3d or 1d12h. Parse converts the result back to the
// same value.
func Text(d time.Duration) string {
	if d%time.Millisecond != 0 {
		return d.String() // Prometheus has no unit below the millisecond
	}
	return model.Duration(d).String()
}

// Var registers a duration flag like flag.FlagSet.DurationVar, but the flag is parsed with Parse.
func Var(f *flag.FlagSet, p *time.Duration, name string, value time.Duration, usage string) {
	*p = value
	f.Var((*Value)(p), name, usage)
}

// Value is a duration that implements flag.Value.
type Value time.Duration

// String implements flag.Value.
func (v *Value) String() string { return Text(time.Duration(*v)) }

// Set implements flag.Value.
func (v *Value) Set(s string) error {
	d, err := Parse(s)
	if err == nil {
		*v = Value(d)
	}
	return err
}

// Get implements flag.Getter.
func (v *Value) Get() any { return time.Duration(*v) }
