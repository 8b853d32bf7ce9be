// Package metadata holds the recently received metric metadata of an ingester's tenants, and
// tracks when it must be saved in the bucket.
//
// [Families] is the state of one tenant. The ingester adds entries with Put, calls Expire
// periodically, and passes the result of Unsaved to package metricmetadata.
package metadata

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/duramendb/duramen/chunkstore/metricmetadata"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// maxEntriesPerFamily limits the number of different metadata entries per metric family.
	// Targets with different versions may expose different metadata, and Prometheus returns all
	// variants.
	maxEntriesPerFamily = 4
	// entryBytes is the memory of an entry and its map slot, without its texts.
	entryBytes = 160
	// variantTTL is the age at which a metadata entry is dropped if its family has a later entry,
	// or if the tenant is at its limit.
	variantTTL = time.Hour
	// familyTTL is the age at which any entry is dropped from memory. An active metric never reaches it.
	familyTTL = 2 * metricmetadata.ResendInterval
)

// Families holds the recently received metadata of a tenant's metric families. It is safe
// for concurrent use.
type Families struct {
	mu       sync.Mutex
	charge   memaccount.Charge
	families map[string][]entry // The latest entry of a family comes first.
	// changes counts the events that require a save. saved is its value before the last successful save.
	changes, saved int
	savedAt        time.Time
	denied         bool // true if the account has rejected an entry since the last expiry
}

// NewFamilies returns empty Families whose entries are charged to the tenant's account.
func NewFamilies(accounts *memaccount.Accounts, tenantID string) *Families {
	return &Families{charge: accounts.NewCharge(tenantID, memaccount.Metadata)}
}

// sizeOf estimates the memory of the entries of one family.
func sizeOf(entries ...entry) (bytes int64) {
	for _, e := range entries {
		bytes += entryBytes + int64(len(e.Family)+len(e.Help)+len(e.Unit))
	}
	return bytes
}

// entry is one combination of type, help text and unit that was received for a metric family.
type entry = metricmetadata.Entry

// Put stores the given metric metadata and returns the number of dropped entries. An entry is
// dropped if it would raise the number of metric families above the limit, or if it does not fit into
// the tenant's account. Put retains the strings in ms, so they must not point into a request buffer.
func (s *Families) Put(ms []ingesterapi.Metadata, limit int, now time.Time) (dropped int) {
	if len(ms) == 0 {
		return 0
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.families == nil {
		s.families = map[string][]entry{}
	}

	for _, m := range ms {
		atLimit := s.families[m.Family] == nil && len(s.families) >= limit
		if atLimit || !s.add(entry{Metadata: m, SeenAt: now.UnixMilli()}, now) {
			dropped++
		}
	}
	return dropped
}

// add makes d the latest entry of its family, and removes the family's expired entries. It reports
// whether d fits into the account. The caller must hold s.mu.
//
// A new order of the same entries does not count as a change. Otherwise, two targets with different
// help texts would cause constant writes. The bucket is corrected when one of the entries expires.
func (s *Families) add(d entry, now time.Time) bool {
	known := s.families[d.Family]
	if len(known) == 1 && known[0].Metadata == d.Metadata { // This is by far the most common case.
		known[0].SeenAt = d.SeenAt
		return true
	}

	before, size := len(known), sizeOf(known...)
	known = slices.DeleteFunc(slices.Clone(known), func(old entry) bool { return old.Metadata == d.Metadata })
	isNew := len(known) == before
	known = slices.DeleteFunc(known, func(old entry) bool { return old.SeenAt < now.Add(-variantTTL).UnixMilli() })
	known = slices.Insert(known, 0, d)
	known = slices.Delete(known, min(len(known), maxEntriesPerFamily), len(known))
	if s.charge.Grow(sizeOf(known...)-size) != nil { // The account logs and counts the error.
		s.denied = true
		return false
	}
	if isNew || len(known) != before {
		s.changes++
	}
	s.families[d.Family] = known
	return true
}

// List returns the metadata of the named metric family. If the name is empty, it returns the
// metadata of all families, sorted by name. Within a family, the latest entry comes first.
func (s *Families) List(name string) []ingesterapi.Metadata {
	s.mu.Lock()
	defer s.mu.Unlock()

	names := []string{name}
	if name == "" {
		names = slices.Sorted(maps.Keys(s.families))
	}

	out := make([]ingesterapi.Metadata, 0, len(names))
	for _, name := range names {
		for _, d := range s.families[name] {
			out = append(out, d.Metadata)
		}
	}
	return out
}

// Reset frees all entries.
func (s *Families) Reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.families = nil
	s.charge.Release()
}

// Expire drops old entries, unless they may be missing from the bucket. It also makes a save due if
// the last save is older than refresh.
func (s *Families) Expire(now time.Time, limit int, refresh time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.changes != s.saved {
		return
	}

	ttl := familyTTL
	if len(s.families) >= limit || s.denied {
		ttl = variantTTL // Make room for new families.
	}
	s.denied = false
	for name, entries := range s.families {
		s.add(entries[0], now) // Drop the other entries if they have expired.
		if s.changes == s.saved && entries[0].SeenAt < now.Add(-ttl).UnixMilli() {
			s.charge.Force(s.charge.Bytes() - sizeOf(s.families[name]...))
			delete(s.families, name)
		}
	}
	if len(s.families) > 0 && now.Sub(s.savedAt) > refresh {
		s.changes++
	}
}

// Unsaved returns the latest entry of every family if a save is due, and otherwise nil. After a
// successful save, the caller must pass "changes" to MarkSaved.
func (s *Families) Unsaved() (latest []metricmetadata.Entry, changes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.changes != s.saved {
		for _, entries := range s.families {
			latest = append(latest, entries[0])
		}
	}
	return latest, s.changes
}

// MarkSaved records that the bucket has the result of a call of Unsaved.
func (s *Families) MarkSaved(changes int, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.saved, s.savedAt = changes, now
}
