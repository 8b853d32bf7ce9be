package state

import (
	"cmp"
	"slices"
	"time"

	"github.com/prometheus/common/model"
)

// maxSkew is how far in the future an alert or a log entry may lie. A record from a wrong clock would
// otherwise suppress notifications until its time has come. Ignoring it causes at most a duplicate.
const maxSkew = 15 * time.Minute

// shortValidity is the longest validity of an alert whose resends are not saved. A ruler resends four times
// per validity, so the next resend arrives within the hold after a restart.
const shortValidity = 16 * time.Minute

// Store is the copy of one replica. It numbers its changes, so that replicas exchange only what has
// changed. The zero Store is empty. A Store is not safe for concurrent use.
type Store struct {
	Alerts   Table[model.Fingerprint, *Alert]
	Silences Table[string, *Silence]
	Log      Table[string, *Entry]
	History  Table[string, *Delivery]

	config    row[*Config]
	sequence  uint64
	deletedAt int64
	complete  bool
}

// Change lists the records that an operation has added, replaced or removed.
type Change struct {
	// Reset is true if a tenant deletion has removed records that the other fields do not list.
	Reset           bool
	Config, History bool
	// Renewed is true if the stored EndsAt of a rarely resent alert must be updated.
	Renewed bool
	// Alerts holds the alerts that began, ended or were removed. Revived holds the alerts whose resend
	// arrived after their EndsAt. Other resends are not listed.
	Alerts, Revived []model.Fingerprint
	Silences, Log   []string
}

// NeedsSaving reports whether the change consists of more than frequent resends.
func (c Change) NeedsSaving() bool {
	return c.Reset || c.Config || c.History || c.Renewed || len(c.Alerts)+len(c.Silences)+len(c.Log) > 0
}

// Config returns the configuration, or nil.
func (s *Store) Config() *Config { return s.config.record }

// Sequence returns the number of the last change.
func (s *Store) Sequence() uint64 { return s.sequence }

// DeletedAt returns State.DeletedAt for this copy.
func (s *Store) DeletedAt() int64 { return s.deletedAt }

// Complete returns State.Complete for this copy.
func (s *Store) Complete() bool { return s.complete }

// Bytes returns the total size of the records.
func (s *Store) Bytes() int64 {
	return s.config.bytes + s.Alerts.bytes + s.Silences.bytes + s.Log.bytes + s.History.bytes
}

// Merge adds the records of other. If only one of the two copies reflects a tenant deletion, the older
// records of the second copy are dropped.
func (s *Store) Merge(other State, now time.Time) (c Change) {
	if other.DeletedAt > s.deletedAt {
		before := s.Snapshot()
		*s = Store{sequence: s.sequence, deletedAt: other.DeletedAt}
		s.Merge(before, now)
		c.Reset = true
	}
	survives := func(updated time.Time) bool {
		return other.DeletedAt == s.deletedAt || updated.UnixMilli() > s.deletedAt
	}
	current := func(updated time.Time) bool { return survives(updated) && updated.Sub(now) < maxSkew }
	s.complete = s.complete || other.Complete

	if own, r := s.Config(), other.Config; r != nil && survives(r.UpdatedAt) {
		if own == nil || r.UpdatedAt.After(own.UpdatedAt) {
			s.sequence++
			s.config, c.Config = row[*Config]{stamp{s.sequence, r.Bytes()}, r}, true
		}
	}
	for fp, r := range other.Alerts {
		if r != nil && current(r.UpdatedAt) {
			s.mergeAlert(fp, r, now, &c)
		}
	}
	for id, r := range other.Silences {
		if r != nil && survives(r.UpdatedAt) && s.Silences.setIfNewer(id, r, &s.sequence) {
			c.Silences = append(c.Silences, id)
		}
	}
	for key, r := range other.Log {
		if r != nil && current(r.SentAt) && s.Log.setIfNewer(key, r, &s.sequence) {
			c.Log = append(c.Log, key)
		}
	}
	for key, r := range other.History {
		if r != nil && current(r.At) && s.History.setIfNewer(key, r, &s.sequence) {
			c.History = true
		}
	}
	if c.History {
		s.trimHistory()
	}
	return c
}

func (s *Store) mergeAlert(fp model.Fingerprint, a *Alert, now time.Time, c *Change) {
	own := s.Alerts.Get(fp)
	if own != nil {
		a = mergeAlerts(own, a)
		if a == own {
			return
		}
	}
	s.Alerts.set(fp, a, &s.sequence)
	if own == nil || !own.samePeriods(a) {
		c.Alerts = append(c.Alerts, fp)
	} else if own.EndedAt.IsZero() && !own.EndsAt.After(now) {
		c.Revived = append(c.Revived, fp)
	}
	if validity := a.EndsAt.Sub(a.UpdatedAt); own != nil && validity > shortValidity {
		period := validity.Truncate(time.Minute) / 2
		c.Renewed = c.Renewed || !a.EndsAt.Truncate(period).Equal(own.EndsAt.Truncate(period))
	}
}

// Snapshot returns all records. The caller owns the maps.
func (s *Store) Snapshot() State { return s.between(0, s.sequence) }

// Changes returns the records that changed after a sequence number, and the number up to which the result
// is complete. The result exceeds maxBytes only if it has a single record.
func (s *Store) Changes(after uint64, maxBytes int64) (_ State, last uint64) {
	if after >= s.sequence {
		return State{Version: Version, DeletedAt: s.deletedAt, Complete: s.complete}, s.sequence
	}
	stamps := s.Alerts.appendStamps(nil, after)
	stamps = s.Silences.appendStamps(stamps, after)
	stamps = s.Log.appendStamps(stamps, after)
	stamps = s.History.appendStamps(stamps, after)
	if s.config.sequence > after {
		stamps = append(stamps, s.config.stamp)
	}
	slices.SortFunc(stamps, func(a, b stamp) int { return cmp.Compare(a.sequence, b.sequence) })

	last = s.sequence
	for i, next := range stamps {
		maxBytes -= next.bytes
		if maxBytes < 0 && i > 0 {
			last = next.sequence - 1
			break
		}
	}
	return s.between(after, last), last
}

func (s *Store) between(after, last uint64) State {
	part := State{
		Version: Version, DeletedAt: s.deletedAt, Complete: s.complete && last == s.sequence,
		Alerts: s.Alerts.between(after, last), Silences: s.Silences.between(after, last),
		Log: s.Log.between(after, last), History: s.History.between(after, last),
	}
	if s.config.sequence > after && s.config.sequence <= last {
		part.Config = s.Config()
	}
	return part
}

// HasNewerSettings reports whether s has a configuration or a silence that other lacks.
func (s *Store) HasNewerSettings(other *Store) bool {
	for id, own := range s.Silences.All() {
		if r := other.Silences.Get(id); r == nil || own.UpdatedAt.After(r.UpdatedAt) {
			return true
		}
	}
	own, r := s.Config(), other.Config()
	return own != nil && (r == nil || own.UpdatedAt.After(r.UpdatedAt))
}
