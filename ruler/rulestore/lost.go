package rulestore

import (
	"fmt"
	"slices"

	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
)

// isLost reports whether the bucket has lost the rules of a tenant that has no version in the bucket. previous
// holds the tenant's rules from the last poll or from the local cache, and may be nil.
//
// Neither the API nor a tenant deletion removes all versions. Both leave an empty version. But a copy of the
// bucket omits empty versions, so rules from before a tenant deletion do not count.
func (p *pollState) isLost(previous *Set, mark tenantdeletion.Mark) bool {
	if p.cachePath == "" || previous == nil { // Only rulers poll regularly, and only rulers have a cache.
		return false
	}
	return slices.ContainsFunc(previous.Groups, func(g Group) bool { return g.ChangedAt >= mark.FinishedAt() })
}

// noteLost stores the tenants whose rules the bucket has lost, and logs those that are new.
func (s *Store) noteLost(tenantIDs []string) {
	slices.Sort(tenantIDs)
	s.mu.Lock()
	before := s.lost
	s.lost = tenantIDs
	s.mu.Unlock()

	for _, id := range tenantIDs {
		if _, logged := slices.BinarySearch(before, id); !logged {
			s.log.Error("stored rules are missing from the bucket, evaluating the local copy", "tenant", id)
		}
	}
}

// IsLost reports whether [Store.Sets] returns rules of the tenant that the bucket has lost.
func (s *Store) IsLost(tenantID string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, lost := slices.BinarySearch(s.lost, tenantID)
	return lost
}

// CheckLost is a health check that fails while [Store.Sets] returns rules that the bucket has lost.
func (s *Store) CheckLost() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.lost) == 0 {
		return nil
	}
	return fmt.Errorf("the bucket has lost stored rules (tenants: %d, including %s), so this ruler evaluates its "+
		"local copy; see docs/operations/troubleshooting-storage.md#lost-rules", len(s.lost), s.lost[0])
}
