// Package wallclock detects that the local wall clock is wrong, so that a clock error cannot cause
// data loss.
//
// Retention, grace periods and bucket cleanup delete data based on its age. If the clock jumps far
// ahead, for example after a hardware fault or a bad time server, all data appears to be expired at
// once. A clock that is behind produces timestamps that appear old as soon as it is corrected. The
// invariant is that nothing is deleted based on its age while the clock is not trusted. Code that
// deletes by age must call a Check first.
//
// Clock implements the check. It compares each reading with the monotonic clock, with the History
// stored by earlier processes, and with the build time of the binary. It also compares it with the
// clocks of cluster members and object storage, and with sample timestamps. Judge contains the
// decision as a pure function. The package neither queries a time server nor sets the clock.
package wallclock

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// Check is a function that returns an error if the given result of time.Now may be wrong because
// the system clock is off. Code that deletes data by age must call it first, with the time that it
// used to compute the age, and must not delete on error. A nil Check accepts any time.
type Check func(now time.Time) error

// Trusts reports whether now, a reading of the local clock, passes the clock skew check. It always
// returns true for a nil Check.
func (d Check) Trusts(now time.Time) bool { return d == nil || d(now) == nil }

// maxObservationAge is how long a time reported by another machine is used to check the local clock
// for skew.
const maxObservationAge = time.Hour

// Clock detects whether the system time is wrong. It compares the current time with earlier
// readings of the system clock, and with times recently reported by other clocks. It is safe for
// concurrent use.
type Clock struct {
	began time.Time // Process start time, including a monotonic clock reading.
	built time.Time
	log   *slog.Logger
	gauge prometheus.Gauge

	mu           sync.Mutex
	history      History
	observations map[string]Observation
	reason       string // Why the last reading was not trusted, or "" if it was.
}

// New returns a Clock, which detects a wrong system time. The "now" argument is the start time of
// this process, and h holds the clock readings that its previous run saved. The "built" argument is
// the build time of the binary, or zero if unknown. reg may be nil.
func New(h History, now, built time.Time, log *slog.Logger, reg prometheus.Registerer) *Clock {
	return &Clock{
		began: now, built: built, log: log, history: h, observations: map[string]Observation{},
		gauge: promauto.With(reg).NewGauge(prometheus.GaugeOpts{
			Name: "duramen_clock_skew_detected",
			Help: "1 if clock skew is detected on this instance, 0 otherwise. While it is 1, no data is deleted " +
				"based on its age. See /healthz for details.",
		}),
	}
}

// reading splits a result of time.Now into wall clock time and process uptime. Round(0) strips the
// monotonic clock.
func (c *Clock) reading(now time.Time) Reading {
	return Reading{Wall: now.Round(0), Up: now.Sub(c.began)}
}

// Observe records the time reported by an external clock, such as a cluster member's, in order to
// detect local clock skew. The arguments are:
//   - name: identifies the external clock.
//   - theirs: the time on the external clock.
//   - now: the local time at the same moment.
//   - sample: true if the external time is the timestamp of a metric sample.
func (c *Clock) Observe(name string, theirs, now time.Time, sample bool) {
	r := c.reading(now)
	obs := Observation{Name: name, Reading: Reading{Wall: theirs.Round(0), Up: r.Up}, Sample: sample}
	c.mu.Lock()
	defer c.mu.Unlock()
	old, known := c.observations[name]
	// Keep the latest observation of each clock. As an exception, a sample timestamp does not
	// replace an observation from the last hour that is closer to the local clock.
	if !sample || !known || r.Up-old.Up > maxObservationAge ||
		r.ahead(obs.Reading).Abs() <= r.ahead(old.Reading).Abs() {
		c.observations[name] = obs
	}
}

// Check returns an error if the system clock may be wrong. The argument is a result of time.Now.
// Check must be called periodically, because it also updates the clock's history and reports clock
// skew in a metric and in the log.
func (c *Clock) Check(now time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	r := c.reading(now)
	maps.DeleteFunc(c.observations, func(_ string, w Observation) bool { return r.Up-w.Up > maxObservationAge })
	observations := slices.SortedFunc(maps.Values(c.observations),
		func(a, b Observation) int { return strings.Compare(a.Name, b.Name) })
	h, reason := Judge(c.history, r, c.built, observations)
	c.history = h

	switch {
	case reason != "" && c.reason == "":
		c.log.Error("clock skew detected, age-based deletion is paused", "reason", reason)
		c.gauge.Set(1)
	case reason == "" && c.reason != "":
		c.log.Info("clock skew resolved, deletion of expired data resumes", "previous_reason", c.reason)
		c.gauge.Set(0)
	}
	if c.reason = reason; reason != "" {
		return errors.New(reason)
	}
	return nil
}

// Ahead reports whether the system clock has jumped forward by more than ten minutes since it was
// last considered correct. After Check has reported a wrong clock, callers can use this method to
// find the direction of the error.
func (c *Clock) Ahead(now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.history.Trusted.Wall.IsZero() && c.reading(now).ahead(c.history.Trusted) > maxSkew
}

// Confirmed reports whether the local clock can be assumed to be correct, because an external clock
// agreed with it within the last hour. If there was no external clock to compare with in that hour,
// Confirmed instead reports whether the process has run for at least ten minutes.
func (c *Clock) Confirmed(now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	r, observed := c.reading(now), false
	for _, w := range c.observations {
		// Sample timestamps do not count as an external clock.
		if !w.Sample && r.Up-w.Up <= maxObservationAge {
			observed = true
			if r.ahead(w.Reading).Abs() <= maxSkew {
				return true
			}
		}
	}
	return !observed && r.Up >= maxSkew
}

// History returns the past clock readings that are used to detect clock jumps. The caller must
// store them and pass them to New after a restart.
func (c *Clock) History() History {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.history
}

const (
	// maxSkew is the largest difference at which two clocks are considered to agree. It equals the
	// default of limits.creation_grace_period.
	maxSkew = 10 * time.Minute
	// day is the largest forward jump of the clock that is trusted immediately, because a machine
	// may be off or suspended overnight. It also limits distrust: a suspect clock that no other
	// clock contradicts is trusted again after running for a day without jumps.
	day = 24 * time.Hour
)

// Reading is a wall clock time together with the process uptime at which it was read.
type Reading struct {
	Wall time.Time `json:"wall"`
	// Up is the uptime of this process, according to the monotonic clock. It is 0 for a reading
	// taken by an earlier process.
	Up time.Duration `json:"-"`
}

// ahead returns how far the wall clock has jumped forward between an earlier reading (old) and r.
// That is the elapsed wall clock time minus the elapsed process uptime. The result is negative for
// a backward jump.
func (r Reading) ahead(old Reading) time.Duration { return r.Wall.Sub(old.Wall) - (r.Up - old.Up) }

// History is the record of past clock readings that is stored in the data directory across
// restarts. The zero value is the history of a new data directory.
type History struct {
	Trusted Reading `json:"trusted"` // The newest reading that was trusted.
	Latest  Reading `json:"latest"`  // The newest reading, trusted or not.
	// Steady is the total process uptime since the last suspicious clock jump, in nanoseconds.
	Steady time.Duration `json:"steady"`
	// Jump is the size of the last forward jump that was trusted, in nanoseconds, and JumpedAt is the
	// time after it. The jump may have been downtime, or an error of less than a day.
	Jump     time.Duration `json:"jump,omitempty"`
	JumpedAt time.Time     `json:"jumped_at,omitzero"`
}

// undoesJump reports whether changing the system clock by the given offset would reverse a forward
// jump from the last 24 hours. Such a change is a correction, not a new clock error.
func (h History) undoesJump(off time.Duration) bool {
	return h.Jump > 0 && (off+h.Jump).Abs() <= maxSkew && h.Trusted.Wall.Sub(h.JumpedAt) <= day
}

// trust returns a copy of h in which now is the latest clock reading known to be correct. If the
// wall clock has jumped forward since the previous such reading, the copy also records the jump.
func (h History) trust(now Reading) History {
	switch off := now.ahead(h.Trusted); {
	case h.Trusted.Wall.IsZero():
	case off > maxSkew:
		h.Jump, h.JumpedAt = off, now.Wall
	case off < -maxSkew:
		h.Jump, h.JumpedAt = 0, time.Time{}
	}
	h.Trusted = now
	return h
}

// Observation is the time reported by an external clock, such as that of a cluster member or of
// object storage. It is used to detect local clock skew. The embedded Reading pairs the reported
// time with the uptime of this process when the report arrived.
type Observation struct {
	Name string
	Reading
	// Sample is true if the reading is a sample timestamp. This is weak evidence, because the
	// sample may have been delayed, have an arbitrary timestamp, or come from a client that shares
	// the local clock. A sample can keep an untrusted clock untrusted, but it can neither start nor
	// end that state.
	Sample bool
}

// Judge decides whether the system clock can be trusted. It compares the current reading with
// earlier readings (h), with other clocks (observations), and with the build time of the binary,
// which may be zero if unknown. It returns the updated history and the reason for distrust, or ""
// if the clock is trusted.
func Judge(h History, now Reading, built time.Time, observations []Observation) (History, string) {
	if now.Up >= h.Latest.Up { // Otherwise, this is a late call with an older reading.
		if jump := now.ahead(h.Latest); jump > day || jump < -maxSkew {
			h.Steady = 0
		} else {
			h.Steady += now.Up - h.Latest.Up
		}
		h.Latest = now
	}

	reason, suspected := checkHistory(h, now, built)
	agree, against, contradict := 0, 0, 0
	var details []string
	for _, w := range observations {
		off := -now.ahead(w.Reading)
		switch {
		case off.Abs() <= maxSkew:
			if !w.Sample {
				agree++
			}
			details = append(details, w.Name+" agrees")
			continue
		case !w.Sample:
			against++
			contradict++
		// A sample timestamp contradicts the clock only if it differs by more than half of the
		// suspected error, so slightly delayed samples are ignored.
		case off.Abs() > suspected.Abs()/2:
			contradict++
		}
		details = append(details, fmt.Sprintf("%s is %s", w.Name, formatOffset(off)))
	}

	// A reading is suspect if it conflicts with the history or the build time. It is also rejected
	// while at least two other clocks disagree with it and fewer agree. A suspect clock becomes
	// trusted in either of two cases:
	//   - It has run steadily for ten minutes, at least one other clock agrees, and no more clocks
	//     disagree than agree.
	//   - Nothing contradicts it, and it has run steadily for as long as its suspected error,
	//     between ten minutes and one day.
	switch {
	case reason == "" && against >= 2 && against > agree:
		reason = "other clocks disagree with it"
	case reason == "",
		agree > 0 && agree >= against && h.Steady >= maxSkew,
		contradict == 0 && h.Steady >= max(maxSkew, min(suspected.Abs(), day)):
		return h.trust(now), ""
	}

	if len(details) == 0 {
		details = []string{"no other clock is available for comparison"}
	}
	return h, fmt.Sprintf("local clock reads %s and is not trusted: %s; %s",
		now.Wall.UTC().Format(time.RFC3339), reason, strings.Join(details, ", "))
}

// checkHistory checks that the system clock is plausible. It compares the clock with the build time
// of the binary, and with the last clock reading that was considered correct. If the clock is
// implausible, it returns the reason and the apparent offset.
func checkHistory(h History, now Reading, built time.Time) (reason string, off time.Duration) {
	if off = now.Wall.Sub(built); !built.IsZero() && off < -maxSkew {
		return "it is earlier than the build time of this binary", off
	}
	if h.Trusted.Wall.IsZero() {
		return "", 0
	}
	if off = now.ahead(h.Trusted); off > day || off < -maxSkew && !h.undoesJump(off) {
		return "compared with its last trusted reading it is " + formatOffset(off), off
	}
	return "", 0
}

// formatOffset describes a clock offset for an operator, for example "3 days ahead" or "1h0m0s
// behind".
func formatOffset(d time.Duration) string {
	direction := "ahead"
	if d < 0 {
		d, direction = d.Abs(), "behind"
	}
	if d >= 2*day {
		return fmt.Sprintf("%d days %s", d/day, direction)
	}
	return fmt.Sprintf("%s %s", d.Round(time.Second), direction)
}
