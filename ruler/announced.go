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
)

const (
	// saveInterval is how often the announced time is written to disk. After a crash so much is evaluated again.
	saveInterval = 10 * time.Second
	// holdTime is how long a group counts as our own that has moved to another process, which begins where we say that we are. Members hear
	// of one another within seconds.
	holdTime = 3 * time.Minute
)

// announced is what this process has told the others: all slots of its groups before upTo are evaluated.
type announced struct {
	upTo  time.Time // the zero time when nothing is known
	own   time.Time // as far as our own groups go
	saved time.Time
	// ingested is the last result of outages.ingestedUpTo. It is saved, but not announced.
	ingested time.Time
	// complete says that all rules have been known once. Before that, groups that are our own may not run yet.
	complete bool
	// former is what an earlier process has announced. It holds until this one has groups, which takes as long as it takes to join.
	former held
	moved  []held // groups that belong to others now
}

// held is a time before which slots are evaluated, though none of our groups says so.
type held struct {
	UpTo  time.Time `json:"up_to"`
	Until time.Time `json:"until"`
}

// progressFile is what is kept over restarts.
type progressFile struct {
	EvaluatedUpTo time.Time `json:"evaluated_up_to"` // by the process' own groups
	IngestedUpTo  time.Time `json:"ingested_up_to,omitzero"`
	Held          []held    `json:"held,omitempty"`
}

// takeOverFrom returns the time before which all slots of a group are evaluated that has become our own, from what the others have
// announced. The zero time says that nothing is known: this process may have lost its disk, and with it that the group was its own before.
func (a *announced) takeOverFrom(others time.Time) time.Time {
	if a.upTo.IsZero() || others.IsZero() {
		return a.upTo
	}
	return earlier(a.upTo, others)
}

// hold keeps the progress of a group that moves away, for as long as its new owner may need to ask for it.
func (a *announced) hold(upTo, now time.Time) {
	a.moved = append(a.moved, held{upTo, now.Add(holdTime)})
}

// load reads what an earlier process has announced. A file that cannot be read is as none.
func (a *announced) load(dir string, now time.Time, log *slog.Logger) error {
	if dir != "" {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return fmt.Errorf("create folder of the ruler: %w", err)
		}
		var file progressFile
		err := fsutil.ReadJSON(filepath.Join(dir, "progress.json"), &file)
		if err == nil {
			a.own, a.ingested, a.moved = file.EvaluatedUpTo, file.IngestedUpTo, file.Held
		} else if !errors.Is(err, fs.ErrNotExist) {
			log.Warn("the progress of rules is not known: the last slots are evaluated again", "err", err)
		}
	}
	a.former = held{a.own, now.Add(catchUpTime)} // then it is too old to matter
	a.upTo = a.withHeld(a.own, now)
	return nil
}

// withHeld returns the earliest of a time and of those that still hold, and forgets the others.
func (a *announced) withHeld(upTo, now time.Time) time.Time {
	a.moved = slices.DeleteFunc(a.moved, func(h held) bool { return !now.Before(h.Until) })
	for _, h := range append(slices.Clone(a.moved), a.former) {
		if now.Before(h.Until) {
			upTo = earlier(upTo, h.UpTo)
		}
	}
	return upTo
}

func (a *announced) save(dir string) error {
	if dir == "" || a.own.IsZero() {
		return nil
	}
	file := progressFile{a.own, a.ingested, append(slices.Clone(a.moved), a.former)}
	return fsutil.WriteJSON(filepath.Join(dir, "progress.json"), file)
}

// announce tells the other processes how far our groups are, and has each group look after its alerts.
func (r *Ruler) announce() {
	now, a := r.now(), &r.announced
	r.remind(now)
	upTo := now
	if len(r.groups) == 0 {
		upTo = r.outages.confirmedUpTo(now) // Other rulers infer from this that there was no outage.
	}
	for _, g := range r.groups {
		upTo = earlier(upTo, g.upTo(now))
	}
	r.updateGauges(now)
	if a.complete {
		if len(r.groups) > 0 {
			a.former.Until = earlier(a.former.Until, now.Add(holdTime))
		}
		a.own, a.upTo = upTo, a.withHeld(upTo, now)
		a.ingested = r.outages.ingestedUpTo(now)
	}
	if a.upTo.IsZero() {
		return
	}
	r.cluster.Announce(a.upTo)
	if now.Sub(a.saved) >= saveInterval {
		a.saved = now
		if err := a.save(r.cfg.Dir); err != nil {
			r.log.Warn("the progress of rules is not kept", "err", err)
		}
	}
}

// updateGauges exports how late the groups are. Waiting after an outage does not count as late.
func (r *Ruler) updateGauges(now time.Time) {
	waiting, tenants := 0, map[string]time.Duration{}
	for _, g := range r.groups {
		behind, held := g.behind(now)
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

// behind returns how long the group's oldest evaluation has been due, and whether an outage holds it.
func (g *group) behind(now time.Time) (_ time.Duration, held bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.definition.deleted {
		return 0, false
	}
	return max(0, now.Sub(g.slots.first(g.done))), g.hold.reason != ""
}

// upTo returns the time, at most limit, before which the results of all slots are stored or given up.
func (g *group) upTo(limit time.Time) time.Time {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.definition.deleted {
		return limit
	}
	upTo := g.done
	for _, t := range g.tasks {
		if !t.broken() {
			upTo = earlier(upTo, t.written())
		}
	}
	return earlier(limit, g.slots.first(upTo))
}
