package state

import (
	"cmp"
	"slices"
	"time"

	"github.com/prometheus/common/model"
)

const (
	// MaxLateness is how long an undelivered notification stays due after its alert has ended.
	MaxLateness = time.Hour
	// retention applies to expired silences, and to ended alerts that a receiver still lists as firing.
	retention = 120 * time.Hour

	maxExpiredSilences = 1000
	maxTombstones      = 5000
	maxHistory         = 200
)

// PruneAlerts removes the ended alerts and the log entries that no longer matter.
// See Alert.End for hold. inUse reports whether the configuration has a group for a log key. An alert for which
// expendable returns true is removed after a minute instead of MaxLateness.
//
// An alert stays while a receiver lists it as firing, because the resolution needs its labels.
func (s *Store) PruneAlerts(
	now, hold time.Time, expendable func(model.Fingerprint) bool, inUse func(key string) bool,
) (c Change) {
	listed := map[model.Fingerprint]bool{}
	for key, e := range s.Log.All() {
		if age := now.Sub(e.SentAt); age < -maxSkew || age > 2*MaxLateness && !inUse(key) {
			s.Log.delete(key)
			c.Log = append(c.Log, key)
			continue
		}
		for _, fp := range e.Firing {
			listed[fp] = true
		}
	}

	for fp, a := range s.Alerts.All() {
		switch age := now.Sub(a.End(hold)); {
		case age > retention, a.UpdatedAt.Sub(now) > maxSkew,
			!listed[fp] && (age > MaxLateness || age > time.Minute && expendable(fp)):
			s.Alerts.delete(fp)
		case age > 0 && !listed[fp] && a.EndedAt.IsZero():
			ended := *a // Without an end, a later hold would revive the alert.
			ended.EndedAt = a.EndsAt
			s.Alerts.set(fp, &ended, &s.sequence)
		default:
			continue
		}
		c.Alerts = append(c.Alerts, fp)
	}
	return c
}

// PruneFuture removes the log entry and the failure of a key if they come from a wrong clock. Merge would
// ignore their successors.
func (s *Store) PruneFuture(key string, now time.Time) (c Change) {
	if d := s.History.Get(key); d != nil && d.At.Sub(now) > maxSkew-time.Second {
		s.History.delete(key)
	}
	if e := s.Log.Get(key); e != nil && e.SentAt.Sub(now) > maxSkew-time.Second {
		s.Log.delete(key)
		c.Log = append(c.Log, key)
	}
	return c
}

// PruneSilences removes old expired silences, or replaces them with tombstones. The caller must have
// verified the clock, because a removal is permanent.
func (s *Store) PruneSilences(now time.Time) (c Change) {
	var expired []string
	for id, r := range s.Silences.All() {
		if r.StateAt(now) == Expired {
			expired = append(expired, id)
		}
	}
	slices.SortFunc(expired, func(a, b string) int {
		return cmp.Or(s.Silences.Get(b).EndsAt.Compare(s.Silences.Get(a).EndsAt), cmp.Compare(a, b))
	})

	for i, id := range expired {
		switch r := s.Silences.Get(id); {
		case i < maxExpiredSilences && now.Sub(r.EndsAt) <= retention:
			continue
		case r.KeepUntil.Before(now) || i >= maxExpiredSilences+maxTombstones:
			s.Silences.delete(id)
		case r.IsTombstone():
			continue
		default:
			s.Silences.set(id, &Silence{EndsAt: r.EndsAt, UpdatedAt: r.UpdatedAt, KeepUntil: r.KeepUntil}, &s.sequence)
		}
		c.Silences = append(c.Silences, id)
	}
	return c
}

// trimHistory removes the failures that a delivery has followed, and the oldest rows above the limit.
func (s *Store) trimHistory() {
	var keys []string
	for key, d := range s.History.All() {
		if e := s.Log.Get(key); e != nil && !e.SentAt.Before(d.At) {
			s.History.delete(key)
		} else {
			keys = append(keys, key)
		}
	}
	if len(keys) <= maxHistory {
		return
	}
	slices.SortFunc(keys, func(a, b string) int {
		return cmp.Or(s.History.Get(b).At.Compare(s.History.Get(a).At), cmp.Compare(a, b))
	})
	for _, key := range keys[maxHistory:] {
		s.History.delete(key)
	}
}
