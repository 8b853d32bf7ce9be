package ring

import (
	"maps"
	"slices"
	"time"
)

// These constants set how long a ring entry is kept after its last update.
const (
	// ingesterRetention is how long the entry of an ingester is kept after its last heartbeat. The entry
	// holds the end of its HA leases. The membership record keeps its disk independently.
	ingesterRetention = 7 * 24 * time.Hour
	// statelessRetention is how long the entry of a non-ingester is kept after its last heartbeat.
	// It is also the maximum tolerated clock skew of such a member.
	statelessRetention = time.Hour
)

// Table holds the newest known ring entry of each instance. It is not safe for concurrent use.
type Table struct {
	entries map[string]*Entry // entries are replaced, never modified
}

// NewTable returns an empty table.
func NewTable() *Table { return &Table{entries: map[string]*Entry{}} }

// Merge adds entries, each describing one ring member, to a table. It returns the entries that were
// new or replaced an older entry. The resulting table does not depend on the order of the entries,
// or on how often they are merged. The current time, "now", affects only the Member.Seen
// timestamps.
func Merge(into *Table, now time.Time, entries ...Entry) (changed []Entry) {
	for i := range entries {
		e := &entries[i]
		old := into.entries[e.ID()]
		if old != nil && !Newer(e, old) {
			continue
		}
		next := *e
		next.raw = e.bytes() // Cache the encoding for later comparisons and messages.
		next.Member.Seen = seenTime(e, old, now.UnixMilli())
		into.entries[e.ID()] = &next
		changed = append(changed, next)
	}
	return changed
}

// seenTime returns the time at which a member was last known to be alive, given its newly received
// ring entry e and its previous entry. The result is normally the current time.
func seenTime(e, old *Entry, now int64) int64 {
	if old != nil {
		return now
	}
	// The first entry of a member may have been relayed long after it was written, so use its
	// heartbeat time.
	return min(now, e.Member.Heartbeat)
}

// Get returns the ring's record of the instance with the given ID, or false if there is none.
func (t *Table) Get(id string) (Entry, bool) {
	e := t.entries[id]
	if e == nil {
		return Entry{}, false
	}
	return *e, true
}

// Len returns the number of ring entries.
func (t *Table) Len() int { return len(t.entries) }

// Entries returns all entries sorted by ID. The caller owns the slice, but must not modify the data
// that the entries point to.
func (t *Table) Entries() []Entry {
	entries := make([]Entry, 0, len(t.entries))
	for _, id := range slices.Sorted(maps.Keys(t.entries)) {
		entries = append(entries, *t.entries[id])
	}
	return entries
}

// Expire removes the ring entries that are too old to keep, and returns how many it removed.
// Another member may gossip a removed entry back. The next call then removes it again, because the
// decision depends only on the entry and the current time.
func (t *Table) Expire(now time.Time) int {
	before := len(t.entries)
	for id, e := range t.entries {
		if Expired(e, now) {
			delete(t.entries, id)
		}
	}
	return before - len(t.entries)
}

// Expired reports whether the ring entry e is obsolete and old enough for Table.Expire to remove
// it.
func Expired(e *Entry, now time.Time) bool {
	retention := statelessRetention
	if e.Member.Has(RoleIngester) {
		retention = ingesterRetention
	}
	return e.Member.Heartbeat < now.Add(-retention).UnixMilli()
}
