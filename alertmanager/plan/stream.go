package plan

import (
	"slices"
	"time"

	"github.com/prometheus/alertmanager/alert"
	"github.com/prometheus/alertmanager/dispatch"
	"github.com/prometheus/alertmanager/notify"
	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/internal/timecmp"
)

// Stream is the sequence of notifications of one group to one integration.
type Stream struct {
	// Key is the key of the stream in the notification log.
	Key         string
	Integration *amconfig.Integration

	group *group
	// If examined is true, due is valid until the tick next. next is zero if no tick follows.
	examined, due bool
	next          time.Time
}

// Notification is a message that is due. It stays valid after the state has changed.
type Notification struct {
	Route       *dispatch.Route
	GroupLabels model.LabelSet
	Integration *amconfig.Integration
	Reason      notify.NotifyReason
	// Alerts is not sorted. It is empty if only the log must be updated.
	Alerts alert.AlertSlice
	// Entry is the log entry after a successful delivery, except for SentAt.
	Entry state.Entry
}

// Due returns the streams that have a notification to send, and the next tick of any stream. That time is zero
// if there is none. If interrupt returns true, the list is not complete, and next is the time of the View.
func (v *View) Due(interrupt func() bool) (due []*Stream, next time.Time, complete bool) {
	interrupted := false
	complete = true
	for _, s := range v.streams {
		if !s.examined || !s.next.IsZero() && !v.now.Before(s.next) {
			if interrupted {
				next, complete = v.now, false
				continue
			}
			var reason notify.NotifyReason
			_, reason, s.next = v.examine(s)
			s.examined, s.due = true, reason != notify.ReasonDoNotNotify
			interrupted = interrupt()
		}
		if s.due {
			due = append(due, s)
		}
		if !s.next.IsZero() && (next.IsZero() || s.next.Before(next)) {
			next = s.next
		}
	}
	return due, next, complete
}

// Notification returns the notification of a stream, or false if none is due.
func (v *View) Notification(key string) (Notification, bool) {
	s := v.streams[key]
	if s == nil {
		return Notification{}, false
	}
	n := Notification{Route: s.group.id.route, GroupLabels: s.group.labels, Integration: s.Integration}
	if n.Entry, n.Reason, _ = v.examine(s); n.Reason == notify.ReasonDoNotNotify {
		s.examined = false
		return Notification{}, false
	}

	slices.Sort(n.Entry.Firing)
	slices.Sort(n.Entry.Resolved)
	add := func(fps []model.Fingerprint, firing bool) {
		for _, fp := range fps {
			record := v.store.Alerts.Get(fp)
			a := alert.New(record.Alert, record.UpdatedAt, false)
			a.EndsAt = timecmp.Earlier(a.EndsAt, v.now)
			if firing { // Integrations derive the status from EndsAt.
				a.EndsAt = time.Time{}
			}
			n.Alerts = append(n.Alerts, a)
		}
	}
	add(n.Entry.Firing, true)
	if s.Integration.SendResolved {
		add(n.Entry.Resolved, false)
	}
	return n, true
}

// ticks is the series first, first+interval, and so on.
type ticks struct {
	first    time.Time
	interval time.Duration
}

// upTo returns the last tick that is not after t, or the zero time.
func (k ticks) upTo(t time.Time) time.Time {
	if t.Before(k.first) {
		return time.Time{}
	}
	return k.first.Add(t.Sub(k.first) / k.interval * k.interval)
}

// after returns the first tick after t.
func (k ticks) after(t time.Time) time.Time {
	if t.Before(k.first) {
		return k.first
	}
	return k.upTo(t).Add(k.interval)
}

// examination holds the inputs of the decision about one stream.
type examination struct {
	*View

	stream *Stream
	last   *state.Entry
	ticks  ticks
	// start is the time before which the ended alerts of the group are of no interest.
	start time.Time
}

// examine compares a stream's last notification with its group at the latest tick. It also returns the next tick.
func (v *View) examine(s *Stream) (_ state.Entry, _ notify.NotifyReason, next time.Time) {
	e := examination{View: v, stream: s, last: v.store.Log.Get(s.Key)}
	if e.last == nil {
		e.last = &state.Entry{}
	}
	if !e.findTicks() {
		return state.Entry{}, notify.ReasonDoNotNotify, time.Time{}
	}
	if v.now.Before(e.ticks.first) {
		return state.Entry{}, notify.ReasonDoNotNotify, e.ticks.first
	}
	entry, reason := e.compare(e.ticks.upTo(v.now))
	return entry, reason, e.ticks.after(v.now)
}

// findTicks determines the ticks that follow the last notification. It returns false if the group has ended.
//
// A group ends at the first tick at which none of its alerts fires, unless a notification is still owed.
// The next alert then waits for group_wait again.
func (e *examination) findTicks() bool {
	opts := &e.stream.group.id.route.RouteOpts
	e.start, e.ticks = e.last.Tick, ticks{e.last.Tick.Add(opts.GroupInterval), opts.GroupInterval}
	if len(e.last.Firing) > 0 {
		return true
	}

	end := e.last.Tick
	for _, p := range e.periodsOf(e.stream.group.alerts, time.Time{}) {
		if !p.End.After(e.last.Tick) {
			continue
		}
		if p.Start.After(end) {
			e.start, e.ticks.first = p.Start, p.Start.Add(opts.GroupWait)
			if e.store.Alerts.Get(p.alert.fp).StartsAt.Add(opts.GroupWait).Before(p.Start) {
				e.ticks.first = p.Start // The alert has already waited at its sender.
			}
		}
		end = timecmp.Later(end, e.ticks.after(p.End.Add(-1)))
		if end.After(e.now) || e.owes(p.alert, p.Period) {
			return true
		}
	}
	return false
}

// owes reports whether an alert was due in a period, given that no notification has reported it.
func (e *examination) owes(a *indexedAlert, p state.Period) bool {
	tick := e.ticks.upTo(timecmp.Earlier(p.End.Add(-1), e.now))
	if tick.Before(p.Start) {
		return false
	}
	if p.End.After(e.now) {
		return !e.muted(e.stream.group, a, tick)
	}
	if config := e.store.Config(); config != nil && p.End.Before(config.Since) {
		return false
	}
	// An alert that inhibited at an older tick may have been pruned. A failed attempt shows that the stream was due.
	since := tick
	if e.store.History.Get(e.stream.Key) != nil {
		since = p.End
	}
	return e.now.Sub(since) < state.MaxLateness && !e.muted(e.stream.group, a, tick)
}

// compare returns the content of the notification for a tick, and the reason to send it.
func (e *examination) compare(tick time.Time) (state.Entry, notify.NotifyReason) {
	entry, g := state.Entry{Tick: tick, ReceiverData: e.last.ReceiverData}, e.stream.group
	previous := timecmp.Later(e.start, tick.Add(-e.ticks.interval))
	var added, resolved, confirmed bool
	for a := range g.alerts {
		// A silence also stops a notification that is being retried.
		if e.muted(g, a, tick) || e.suppressed(a, e.now) {
			continue
		}
		record, known := e.store.Alerts.Get(a.fp), e.last.Lists(a.fp)
		end := record.End(time.Time{})
		endedSincePreviousTick := end.After(previous) && !record.End(e.hold).After(tick)
		owed := func(p state.Period) bool { return e.owes(a, p) }
		switch {
		case known && record.End(e.hold).After(tick):
			entry.Firing = append(entry.Firing, a.fp)
			confirmed = confirmed || end.After(tick)
		case !known && slices.ContainsFunc(record.Periods(time.Time{}), owed):
			entry.Firing, added = append(entry.Firing, a.fp), true
		case known, endedSincePreviousTick:
			entry.Resolved = append(entry.Resolved, a.fp)
			_, reported := slices.BinarySearch(e.last.Resolved, a.fp)
			resolved = resolved || !reported
		}
	}
	// An alert that is missing from the index must not look resolved. See Planner.Err.
	for _, fp := range e.last.Firing {
		if _, denied := e.denied[fp]; denied && e.alerts[fp] == nil {
			entry.Firing = append(entry.Firing, fp)
		}
	}

	switch {
	case added && len(e.last.Firing) == 0:
		entry.ReceiverData = nil
		return entry, notify.ReasonFirstNotification
	case added:
		return entry, notify.ReasonNewAlertsInGroup
	case len(entry.Firing) == 0:
		if len(entry.Resolved) > 0 && len(e.last.Firing) > 0 {
			return entry, notify.ReasonAllAlertsResolved
		}
	case resolved && e.stream.Integration.SendResolved:
		return entry, notify.ReasonNewResolvedAlerts
	case confirmed && tick.Sub(e.last.Tick) > g.id.route.RouteOpts.RepeatInterval:
		return entry, notify.ReasonRepeatIntervalElapsed
	}
	return entry, notify.ReasonDoNotNotify
}
