// Package wallclock owns the question whether this process' clock is right. It asks no time server and sets no clock; it
// compares what the clock says with its history and with the clocks of others. Whoever deletes something for its age asks it
// before. Read cmd/duramen/app/datadir.go next, which feeds it.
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

// Check says why a reading of the clock, by time.Now, is not to be trusted, nil when it is. Whoever is about to do what
// cannot be undone passes the reading by which things are old enough, and leaves them alone after an error. A nil Check
// trusts every reading.
type Check func(now time.Time) error

// Trusts reports whether there is no doubt.
func (d Check) Trusts(now time.Time) bool { return d == nil || d(now) == nil }

// maxObservationAge is how long another clock's word counts.
const maxObservationAge = time.Hour

// Clock judges the readings of this process. Safe for concurrent use.
type Clock struct {
	began time.Time // with a reading of the monotonic clock
	built time.Time
	log   *slog.Logger
	gauge prometheus.Gauge

	mu           sync.Mutex
	history      History
	observations map[string]Observation
	reason       string // of the last judgement
}

// New returns a Clock for a process that begins now, with the history that an earlier one has left. built is when the program
// was built, zero when unknown. A nil reg works.
func New(h History, now, built time.Time, log *slog.Logger, reg prometheus.Registerer) *Clock {
	return &Clock{
		began: now, built: built, log: log, history: h, observations: map[string]Observation{},
		gauge: promauto.With(reg).NewGauge(prometheus.GaugeOpts{
			Name: "duramen_clock_untrusted",
			Help: "1 while this process does not trust its own clock: nothing is deleted for its age. /healthz says why.",
		}),
	}
}

// reading splits what time.Now returns: Round takes the monotonic clock away.
func (c *Clock) reading(now time.Time) Reading {
	return Reading{Wall: now.Round(0), Up: now.Sub(c.began)}
}

// Observe takes the word of another clock, which said theirs when ours said now. A later word of the same name replaces it, but
// that of a sample which is further from our clock than what was heard within the hour.
func (c *Clock) Observe(name string, theirs, now time.Time, sample bool) {
	r := c.reading(now)
	w := Observation{Name: name, Reading: Reading{Wall: theirs.Round(0), Up: r.Up}, Sample: sample}
	c.mu.Lock()
	defer c.mu.Unlock()
	old, known := c.observations[name]
	if !sample || !known || r.Up-old.Up > maxObservationAge || r.ahead(w.Reading).Abs() <= r.ahead(old.Reading).Abs() {
		c.observations[name] = w
	}
}

// Check is a Check. It also notes the reading, so that it has to be asked now and then.
func (c *Clock) Check(now time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.reading(now)
	maps.DeleteFunc(c.observations, func(_ string, w Observation) bool { return r.Up-w.Up > maxObservationAge })
	others := slices.SortedFunc(maps.Values(c.observations), func(a, b Observation) int { return strings.Compare(a.Name, b.Name) })
	h, reason := Judge(c.history, r, c.built, others)
	c.history = h
	switch {
	case reason != "" && c.reason == "":
		c.log.Error("clock not trusted, nothing is deleted for its age", "reason", reason)
		c.gauge.Set(1)
	case reason == "" && c.reason != "":
		c.log.Info("clock trusted again", "doubted_for", c.reason)
		c.gauge.Set(0)
	}
	if c.reason = reason; reason != "" {
		return errors.New(reason)
	}
	return nil
}

// Ahead reports that the clock has run ahead of what it said when it was trusted: a doubt is not that it is behind.
func (c *Clock) Ahead(now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.history.Trusted.Wall.IsZero() && c.reading(now).ahead(c.history.Trusted) > maxSkew
}

// Confirmed reports whether another clock, which is no sample's, has agreed with this one within the hour, or that none has
// contradicted it for so long that there is none.
func (c *Clock) Confirmed(now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	r, others := c.reading(now), false
	for _, w := range c.observations {
		if !w.Sample && r.Up-w.Up <= maxObservationAge {
			others = true
			if r.ahead(w.Reading).Abs() <= maxSkew {
				return true
			}
		}
	}
	return !others && r.Up >= maxSkew
}

// History is what the next process has to know.
func (c *Clock) History() History {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.history
}

const (
	// maxSkew is how far apart two clocks that agree may be: the default of limits.future_tolerance.
	maxSkew = 10 * time.Minute
	// day is how far the clock may run ahead of its history without a doubt: what a night with the machine off or asleep
	// looks like. It is also the longest time for which a clock has to run steadily to be believed without another one.
	day = 24 * time.Hour
)

// Reading is what a clock said at a moment.
type Reading struct {
	Wall time.Time `json:"wall"`
	// Up is for how long this process had run, by the monotonic clock; 0 for a reading of an earlier process.
	Up time.Duration `json:"-"`
}

// ahead is how far r is ahead of where old would be by now.
func (r Reading) ahead(old Reading) time.Duration { return r.Wall.Sub(old.Wall) - (r.Up - old.Up) }

// History is what this data directory knows of the clock. The zero value is that of a new one.
type History struct {
	Trusted Reading `json:"trusted"` // the newest reading that was trusted
	Latest  Reading `json:"latest"`  // the newest reading
	// Steady is for how long processes have run since the clock has jumped, in nanoseconds.
	Steady time.Duration `json:"steady"`
	// Jump is the size of the last forward jump that was trusted, in nanoseconds, and JumpedAt is the
	// time after it. The jump may have been downtime, or an error of less than a day.
	Jump     time.Duration `json:"jump,omitempty"`
	JumpedAt time.Time     `json:"jumped_at,omitzero"`
}

// undoesJump reports whether a clock that has moved by off has undone a forward jump of the last day.
// Such a clock agrees with its earlier history again, so it was corrected.
func (h History) undoesJump(off time.Duration) bool {
	return h.Jump > 0 && (off+h.Jump).Abs() <= maxSkew && h.Trusted.Wall.Sub(h.JumpedAt) <= day
}

// trust returns the history with now as its newest trusted reading.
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

// Observation is another clock: a reading of it, with the time of this process at which it came.
type Observation struct {
	Name string
	Reading
	// Sample is set when the reading is the time of a sample. It may have waited, an exporter may have invented it, and its
	// sender may go by our clock: it never raises a doubt nor ends one, and only keeps one from ending.
	Sample bool
}

// Judge says why a reading is not to be trusted, "" when it is, and returns the history with it. built is when the program
// was built, zero when unknown.
//
// A clock is suspected when its history does not lead to it, or when two other clocks contradict it and fewer agree. One
// witness proves nothing: the suspicion ends when another clock agrees for some minutes, or when nobody contradicts a clock
// that has been steady for as long as it is off, a day at most. Samples that are a little late contradict nobody.
func Judge(h History, now Reading, built time.Time, others []Observation) (History, string) {
	if now.Up >= h.Latest.Up { // else somebody asks late about an earlier reading
		if jump := now.ahead(h.Latest); jump > day || jump < -maxSkew {
			h.Steady = 0
		} else {
			h.Steady += now.Up - h.Latest.Up
		}
		h.Latest = now
	}
	reason, suspected := suspicion(h, now, built)
	agree, against, contradict := 0, 0, 0
	var said []string
	for _, w := range others {
		off := -now.ahead(w.Reading)
		switch {
		case off.Abs() <= maxSkew:
			if !w.Sample {
				agree++
			}
			said = append(said, w.Name+" agrees")
			continue
		case !w.Sample:
			against++
			contradict++
		case off.Abs() > suspected.Abs()/2:
			contradict++
		}
		said = append(said, fmt.Sprintf("%s is %s", w.Name, apart(off)))
	}
	switch {
	case reason == "" && against >= 2 && against > agree:
		reason = "other clocks contradict it"
	case reason == "",
		agree > 0 && agree >= against && h.Steady >= maxSkew,
		contradict == 0 && h.Steady >= max(maxSkew, min(suspected.Abs(), day)):
		return h.trust(now), ""
	}
	if len(said) == 0 {
		said = []string{"no other clock is known"}
	}
	return h, fmt.Sprintf("the clock says %s: %s; %s", now.Wall.UTC().Format(time.RFC3339), reason, strings.Join(said, ", "))
}

// suspicion says what of the history speaks against a reading, and how far the clock would be off.
func suspicion(h History, now Reading, built time.Time) (reason string, off time.Duration) {
	if off = now.Wall.Sub(built); !built.IsZero() && off < -maxSkew {
		return "this program was built later", off
	}
	if h.Trusted.Wall.IsZero() {
		return "", 0
	}
	if off = now.ahead(h.Trusted); off > day || off < -maxSkew && !h.undoesJump(off) {
		return "by its history it is " + apart(off), off
	}
	return "", 0
}

// apart is how far a clock is ahead, in words.
func apart(d time.Duration) string {
	word := "ahead"
	if d < 0 {
		d, word = d.Abs(), "behind"
	}
	if d >= 2*day {
		return fmt.Sprintf("%d days %s", d/day, word)
	}
	return fmt.Sprintf("%s %s", d.Round(time.Second), word)
}
