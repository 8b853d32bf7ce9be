package ruler

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/timecmp"
)

const (
	// saveInterval is how often the ruler saves the time up to which it has evaluated its rules.
	// After a crash, up to this much time is evaluated again.
	saveInterval = 10 * time.Second
	// holdTime is how long a ruler keeps announcing the evaluation progress of a rule group that
	// has moved to another ruler. The new owner resumes the group at the announced time, and
	// normally receives it through gossip within seconds.
	holdTime = 3 * time.Minute
)

// announcedProgress tracks the time up to which this ruler has evaluated its rules, which it
// publishes to the other rulers. A ruler that takes over a rule group uses that time to decide
// where to resume.
type announcedProgress struct {
	upTo    time.Time // All evaluations before upTo are complete. It is zero if the progress is unknown.
	ownUpTo time.Time // progress of the groups that this ruler currently owns
	savedAt time.Time
	// ingested is the last result of outageTracker.ingestedUpTo. It is saved, but not announced.
	ingested time.Time
	// restarted is true if an earlier process has used the directory, even if it saved no progress.
	restarted bool
	// rulesLoaded is true once the rules of all tenants have been read without an error. Until
	// then, groups that this ruler owns may not be running, so the progress must not advance.
	rulesLoaded bool
	// previous is the progress that was saved before the last restart. It limits upTo until shortly
	// after this ruler has been assigned groups, which requires joining the ring.
	previous progressHold
	moved    []progressHold // progress of groups that have moved to other rulers
}

// progressHold temporarily caps the progress that a ruler publishes, which is the time up to which
// it has evaluated its rules. When a rule group moves to another ruler, the new owner resumes from
// that time. If the time kept advancing during the move, evaluations would be skipped.
type progressHold struct {
	// UpTo is the latest time that the ruler may report.
	UpTo time.Time `json:"up_to"`
	// Until is the time at which the cap expires.
	Until time.Time `json:"until"`
}

// progressFile is the content of progress.json. The file records the time up to which this ruler
// has evaluated its rules, so that it can resume from there after a restart.
type progressFile struct {
	EvaluatedUpTo time.Time      `json:"evaluated_up_to"` // progress of the groups that the ruler owned
	IngestedUpTo  time.Time      `json:"ingested_up_to,omitzero"`
	Held          []progressHold `json:"held,omitempty"`
}

// takeoverStart returns the time at which to resume evaluating a rule group taken over from another
// ruler. This ruler has evaluated its rules up to a.upTo, and the other rulers up to peersUpTo. The
// result is the earlier of the two times, or a.upTo if either is unknown (zero).
func (a *announcedProgress) takeoverStart(peersUpTo time.Time) time.Time {
	// Without its own progress, this ruler cannot rely on that of its peers. It may have lost its
	// disk, and may itself have been the group's previous owner.
	if a.upTo.IsZero() || peersUpTo.IsZero() {
		return a.upTo
	}
	return timecmp.Earlier(a.upTo, peersUpTo)
}

// hold prevents skipped evaluations when a rule group moves to another ruler. The new ruler resumes
// from the evaluation time that this ruler publishes. For a few minutes (holdTime), hold therefore
// keeps the published time from advancing past upTo, the time up to which the moved group was
// evaluated.
func (a *announcedProgress) hold(upTo, now time.Time) {
	a.moved = append(a.moved, progressHold{upTo, now.Add(holdTime)})
}

// load restores the time up to which this ruler had evaluated its rules before the last restart. It
// reads that time from a file in dir. An unreadable file is logged and treated as missing.
// If there is no file, load creates it, so that the next process can detect even an immediate crash.
func (a *announcedProgress) load(dir string, now time.Time, log *slog.Logger) error {
	if dir != "" {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return fmt.Errorf("create ruler directory: %w", err)
		}

		var file progressFile
		err := fsutil.ReadJSON(filepath.Join(dir, "progress.json"), &file)
		a.restarted = !errors.Is(err, fs.ErrNotExist)
		if err == nil {
			a.ownUpTo, a.ingested, a.moved = file.EvaluatedUpTo, file.IngestedUpTo, file.Held
		} else if a.restarted {
			log.Warn("failed to read the times of the last rule evaluations, recent evaluations will be repeated",
				"err", err)
		} else if err := fsutil.WriteJSON(filepath.Join(dir, "progress.json"), file); err != nil {
			log.Warn("failed to record the first start of the ruler", "err", err)
		}
	}

	a.previous = progressHold{a.ownUpTo, now.Add(catchUpTime)} // Evaluations older than catchUpTime are skipped anyway.
	a.upTo = a.applyHolds(a.ownUpTo, now)
	return nil
}

// applyHolds returns the time to publish as this ruler's evaluation progress. Another ruler that
// takes over one of its rule groups resumes from that time.
//
// The result is normally upTo. It is held back to an earlier time for a while after a restart or
// after a group moves away, so that the group's new owner skips no evaluations.
func (a *announcedProgress) applyHolds(upTo, now time.Time) time.Time {
	a.moved = slices.DeleteFunc(a.moved, func(h progressHold) bool { return !now.Before(h.Until) })
	for _, h := range append(slices.Clone(a.moved), a.previous) {
		if now.Before(h.Until) {
			upTo = timecmp.Earlier(upTo, h.UpTo)
		}
	}
	return upTo
}

// save writes the time up to which rules have been evaluated to a file in dir, so that it survives
// a restart. It does nothing if dir is "" or that time is unknown.
func (a *announcedProgress) save(dir string) error {
	if dir == "" || a.ownUpTo.IsZero() {
		return nil
	}
	file := progressFile{a.ownUpTo, a.ingested, append(slices.Clone(a.moved), a.previous)}
	return fsutil.WriteJSON(filepath.Join(dir, "progress.json"), file)
}

// announce publishes to the other rulers the time up to which this ruler has evaluated its rules.
// It saves that time to disk every saveInterval. It also updates the ruler's gauges, and resends
// the alerts of rule groups that are behind schedule.
func (r *Ruler) announce() {
	now, a := r.now(), &r.announced
	r.handleLateGroups(now)

	upTo := now
	if len(r.groups) == 0 {
		upTo = r.outages.confirmedUpTo(now) // Other rulers infer from this that there was no outage.
	}
	for _, g := range r.groups {
		upTo = timecmp.Earlier(upTo, g.upTo(now))
	}
	r.updateGauges(now)

	if a.rulesLoaded {
		if len(r.groups) > 0 {
			a.previous.Until = timecmp.Earlier(a.previous.Until, now.Add(holdTime))
		}
		a.ownUpTo, a.upTo = upTo, a.applyHolds(upTo, now)
		a.ingested = r.outages.ingestedUpTo(now)
	}

	if !a.upTo.IsZero() {
		r.cluster.Announce(a.upTo)
	} else if r.clusterIsNew(now) && a.ingested.IsZero() {
		return // Progress from before the first distributor is ready would look like the start of an outage.
	}

	// Save the progress even if none is announced yet. After a crash, it marks the start of the outage.
	if now.Sub(a.savedAt) >= saveInterval {
		a.savedAt = now
		if err := a.save(r.opts.Dir); err != nil {
			r.log.Warn("failed to save the times of the last rule evaluations", "err", err)
		}
	}
}

// updateGauges updates the metrics for the number of rule groups and their evaluation lag. Groups
// whose evaluation is postponed because of a write outage are counted in a separate metric, and do
// not count as lagging.
func (r *Ruler) updateGauges(now time.Time) {
	waiting, tenants := 0, map[string]time.Duration{}
	for _, g := range r.groups {
		behind, held := g.lag(now)
		if held {
			waiting++
			behind = 0
		}
		tenants[g.tenant] = max(tenants[g.tenant], behind)
	}

	var worst, second time.Duration
	for _, behind := range tenants {
		worst, second = max(worst, behind), max(second, min(worst, behind))
	}
	if len(tenants) == 1 {
		second = worst
	}

	r.metrics.groups.Set(float64(len(r.groups)))
	r.metrics.waiting.Set(float64(waiting))
	r.metrics.behind.Set(second.Seconds())
}
