package ingester

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// maxEntriesPerTenant bounds the length of the tenant list. A longer list is rebuilt, and each querier
// then fetches the whole list once.
const maxEntriesPerTenant = 4

// Tenants returns the changes to the ingester's list of tenants since the given version. It also
// returns the Coverage that Plan reports for every tenant that is not in the list. Queriers use
// both to skip this ingester.
//
// A tenant without samples stays in the list, because its Coverage describes its deleted blocks.
// The list includes that Coverage, so that queriers can skip this ingester for such a tenant too.
func (rd *reader) Tenants(_ context.Context, since ingesterapi.TenantListVersion) (
	ingesterapi.TenantList, ingesterapi.Coverage, error,
) {
	// The list is incomplete while the ingester is starting.
	if err := rd.tenants.checkServing(); err != nil {
		return ingesterapi.TenantList{}, ingesterapi.Coverage{}, err
	}
	unlisted := ingesterapi.Coverage{Floor: rd.firstUse.time.Load(), Stored: []ingesterapi.CommitCounts{}}
	return rd.tenants.listSince(since), unlisted, nil
}

func (s *tenantSet) listSince(since ingesterapi.TenantListVersion) ingesterapi.TenantList {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.generation == 0 {
		s.generation = rand.Uint64() | 1 //nolint:gosec // The number is not a secret.
		s.listed = slices.Collect(maps.Keys(s.byID))
	}

	list := ingesterapi.TenantList{
		Version: ingesterapi.TenantListVersion{Generation: s.generation, Length: uint64(len(s.listed))},
		Added:   slices.Clip(s.listed),
	}
	if since.Generation == s.generation && since.Length <= list.Version.Length {
		list.Added = list.Added[since.Length:]
	}

	list.Empty = map[string]ingesterapi.Coverage{}
	for _, id := range list.Added {
		if held := s.byID[id].empty.Load(); held != nil {
			list.Empty[id] = *held
		}
	}
	return list
}

// setEmpty lists a tenant as empty with the given coverage, or as not empty if held is nil.
func (s *tenantSet) setEmpty(t *tenantDB, held *ingesterapi.Coverage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	// A new entry would make the next query open the TSDB, whose closing would add another entry.
	old := t.empty.Load()
	if old != nil && held != nil && old.Floor == held.Floor && old.DeletedVersion == held.DeletedVersion {
		return
	}
	if t.empty.Swap(held) == held || s.byID[t.id] != t {
		return
	}

	s.listed = append(s.listed, t.id)
	if len(s.listed) > maxEntriesPerTenant*len(s.byID) {
		s.listed, s.generation = nil, 0
	}
}
