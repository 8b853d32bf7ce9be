package ingester

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"

	"github.com/duramendb/duramen/internal/ingesterapi"
)

// Tenants returns the changes to the ingester's list of tenants since the given version. It also
// returns the Coverage that Plan reports for every tenant that is not in the list. Queriers use
// both to skip this ingester.
//
// A tenant without samples stays in the list, because its Coverage describes its deleted blocks.
func (i *Ingester) Tenants(_ context.Context, since ingesterapi.TenantListVersion) (
	ingesterapi.TenantList, ingesterapi.Coverage, error,
) {
	// The list is incomplete while the ingester is starting.
	if err := i.checkServing(); err != nil {
		return ingesterapi.TenantList{}, ingesterapi.Coverage{}, err
	}
	unlisted := ingesterapi.Coverage{Floor: i.tenants.firstUse, Stored: []ingesterapi.CommitCounts{}}
	return i.tenants.listSince(since), unlisted, nil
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
	return list
}
