package manifest

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/internal/errkind"
)

// lossReportedFor is how long the health check reports a lost history after its last confirmation. A process that
// no longer uses the tenant does not notice the repair, so the report must expire. It must not expire between
// two polls of an idle tenant.
const lossReportedFor = pollIdle + 30*time.Minute

// lostHistory records that the bucket no longer has a version that this process has read. If all versions are
// lost, a writer starts a new history at version 1, and version numbers no longer identify a manifest.
type lostHistory struct {
	last      *Manifest // The last known version of the lost history.
	confirmed time.Time
}

// HistoryLost reports whether the bucket has lost the manifest versions that this process has read. The cached
// manifest then lacks either the changes after the loss or the records before it. HistoryLost performs no I/O.
func (o *Owner) HistoryLost(tenantID string) bool {
	c := o.cache.loaded(tenantID)
	return c != nil && c.lost.Load() != nil
}

// checkLostHistories returns an error if a lost history was confirmed recently.
func (o *Owner) checkLostHistories() error {
	var tenants []string
	for id, c := range o.cache.all() {
		if lost := c.lost.Load(); lost != nil && o.now().Sub(lost.confirmed) < lossReportedFor {
			tenants = append(tenants, id)
		}
	}
	if len(tenants) == 0 {
		return nil
	}
	return fmt.Errorf("the bucket has lost the manifest (block list) of tenant %s (affected tenants: %d); see "+
		"docs/operations/troubleshooting-storage.md#lost-manifest", slices.Min(tenants), len(tenants))
}

// accept caches m, a version that another process may have written. It first checks that m continues the history
// of the cached version. The caller must hold the tenant's lock.
func (o *Owner) accept(ctx context.Context, c *tenantState, m *Manifest) error {
	if m == c.current.Load() {
		return nil
	}
	if err := o.trackHistory(ctx, c, m); err != nil {
		return err
	}
	// duramenctl is no member of the cluster, so the first process that finds its upload announces it.
	old := c.current.Swap(m)
	isNewUpload := func(b Block) bool { return b.FromUpload() && b.AddedVersion > old.Version }
	if old != nil && slices.ContainsFunc(m.Blocks, isNewUpload) {
		o.notifyChange(m)
	}
	return nil
}

// trackHistory updates c.lost, given the newest manifest that this process has found. The caller must hold the
// tenant's lock.
func (o *Owner) trackHistory(ctx context.Context, c *tenantState, newest *Manifest) error {
	last := c.current.Load()
	if lost := c.lost.Load(); lost != nil {
		last = lost.last
	}
	if last == nil || last.isEmpty() || newest != last && newest.supersedes(last) {
		c.lost.Store(nil)
		return nil
	}

	lost, err := o.isLost(ctx, last, newest.Version)
	switch {
	case err != nil:
		return err
	case !lost:
		c.lost.Store(nil)
	case c.lost.Swap(&lostHistory{last, o.now()}) == nil:
		o.log.ErrorContext(ctx, "manifest versions are missing from the bucket", "tenant", c.tenant,
			"cached", last.Version)
	}
	return nil
}

// isLost reports whether the bucket has lost version m. See versions.Log.Lost.
func (o *Owner) isLost(ctx context.Context, m *Manifest, newest uint64) (bool, error) {
	log := o.versionLog(m.Tenant)
	log.Decode = func(_ context.Context, version uint64, data []byte) (*Manifest, error) {
		return decodeVersion(m.Tenant, version, data) // The comparison needs no sources.
	}
	lost, err := log.Lost(ctx, m.Version, newest, m.sameWrite)
	if errkind.Of(err) == errkind.Corrupt { // A rebuild continues the numbers of corrupt versions.
		return false, nil
	}
	return lost, err
}

// isEmpty reports whether m has no record that a query depends on.
func (m *Manifest) isEmpty() bool { return len(m.Blocks)+len(m.Lost)+len(m.Deletions) == 0 }

// supersedes reports whether m is the same version as old, or a higher version that accounts for all blocks, lost
// ranges and deletions of old. A reader can then move to m, whichever history m belongs to. A successor of old can
// fail this test, for example after a lost range has ended.
func (m *Manifest) supersedes(old *Manifest) bool {
	if m.Version <= old.Version {
		return m.sameWrite(old)
	}

	known := make(map[ulid.ULID]bool, len(m.Blocks)+len(m.Removed))
	for i := range m.Blocks {
		known[m.Blocks[i].ULID] = true
	}
	for _, r := range m.Removed {
		known[r.ULID] = true
	}
	return !slices.ContainsFunc(old.Deletions, func(d Deletion) bool { return !m.repeats(&d) }) &&
		!slices.ContainsFunc(old.Blocks, func(b Block) bool { return !known[b.ULID] }) &&
		!slices.ContainsFunc(old.Lost, func(l LostRange) bool { return !slices.Contains(m.Lost, l) })
}

// repeats reports whether m has a deletion with the selectors of d that covers the time range of d. It ignores the
// IDs, because a new history assigns them again.
func (m *Manifest) repeats(d *Deletion) bool {
	return slices.ContainsFunc(m.Deletions, func(e Deletion) bool {
		return e.MinTime <= d.MinTime && e.MaxTime >= d.MaxTime && slices.Equal(e.Selectors, d.Selectors)
	})
}

// confirmCached checks that m, the cached manifest, is still in the bucket. The listing has shown no higher
// version than m. It returns the manifest to use. The caller must hold the tenant's lock.
func (o *Owner) confirmCached(ctx context.Context, c *tenantState, m *Manifest, listed Version) (*Manifest, error) {
	if c.lost.Load() == nil && (m.Version == 0 || listed.Number == m.Version && listed.Equal(c.listed)) {
		return m, nil
	}

	var err error
	if c.lost.Load() == nil && m.isEmpty() { // The new history can replace m without any loss.
		var lost bool
		if lost, err = o.isLost(ctx, m, listed.Number); lost {
			return o.load(ctx, c)
		}
	} else {
		err = o.trackHistory(ctx, c, m)
	}

	if err != nil { // The probe has succeeded, and the next listing repeats the check.
		o.log.WarnContext(ctx, "checking the cached manifest version failed", "tenant", c.tenant, "err", err)
	} else if c.lost.Load() == nil && listed.Number == m.Version {
		c.listed = listed // The next listing needs no download.
	}
	return m, nil
}
