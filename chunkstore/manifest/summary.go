package manifest

import (
	"cmp"
	"maps"
	"slices"
)

// Summarize returns the summary of m.
func (m *Manifest) Summarize() *Manifest {
	summary := *m
	summary.SwapID, summary.SourcesIn = "", 0
	summary.Blocks, summary.Rollups, summary.Removed = nil, nil, nil
	return &summary
}

// Summary is like Known, but falls back to a summary from OfferSummary. The caller must therefore not rely on
// the blocks of the result.
func (o *Owner) Summary(tenantID string) *Manifest {
	if c := o.cache.loaded(tenantID); c != nil {
		return c.currentOrSummary()
	}
	return nil
}

func (c *tenantState) currentOrSummary() *Manifest {
	summary := c.summary.Load() // It is cleared only after current is set.
	return cmp.Or(c.current.Load(), summary)
}

// OfferSummary caches a summary from another process, unless a later summary is cached. Any version from
// the bucket takes precedence. OfferSummary returns an error for an invalid tenant ID.
func (o *Owner) OfferSummary(m *Manifest) error {
	c, err := o.cache.acquire(m.Tenant)
	if err != nil {
		return err
	}
	defer o.cache.release(c)
	for old := c.summary.Load(); (old == nil || old.Version < m.Version) && !c.summary.CompareAndSwap(old, m); {
		old = c.summary.Load()
	}
	return nil
}

// CachedTenants returns the IDs of the tenants in the cache, in no particular order.
func (o *Owner) CachedTenants() []string { return slices.Collect(maps.Keys(o.cache.all())) }
