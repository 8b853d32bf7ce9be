package duration

import (
	"flag"
	"fmt"
	"regexp"
	"strconv"
	"time"
)

// monthLike matches durations such as 6m, 6ms and 1y6m.
var monthLike = regexp.MustCompile(`^\+?(\d+y)?[\d.]+ms?$`)

// LooksLikeMonths reports whether s has a unit that is easily mistaken for months.
func LooksLikeMonths(s string) bool { return monthLike.MatchString(s) }

// RetentionVar is like Var for a duration after which data is deleted.
func RetentionVar(f *flag.FlagSet, p *time.Duration, name string, value time.Duration, usage string) {
	*p = value
	f.Var((*Retention)(p), name, usage)
}

// Retention is a duration flag that rejects values such as 6m. A short period must be written in seconds.
type Retention time.Duration

// RetentionText is like Text, but a Retention always accepts the result.
func RetentionText(d time.Duration) string {
	if text := Text(d); !LooksLikeMonths(text) {
		return text
	}
	return strconv.FormatFloat(d.Seconds(), 'f', -1, 64) + "s"
}

// String implements flag.Value.
func (r *Retention) String() string { return RetentionText(time.Duration(*r)) }

// Set implements flag.Value.
func (r *Retention) Set(s string) error {
	d, err := Parse(s)
	if err != nil || d != 0 && LooksLikeMonths(s) {
		return fmt.Errorf("invalid duration %q: must be %s", s, r.Expected())
	}
	*r = Retention(d)
	return nil
}

// Get implements flag.Getter.
func (r *Retention) Get() any { return time.Duration(*r) }

// DeletesData implements settings.Irreversible.
func (*Retention) DeletesData() {}

// Expected describes the accepted values.
func (*Retention) Expected() string {
	return Expected + "; m means minutes and is not accepted alone: use 180d for 6 months, or 360s for 6 minutes"
}
