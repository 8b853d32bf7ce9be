package manifest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/chunkstore/bucket/versions"
	"github.com/duramendb/duramen/internal/errkind"
)

// request is a pending change to a tenant's manifest, with a channel for the result.
type request struct {
	edit      edit
	done      chan error // Buffered, and receives at most one result.
	abandoned bool       // True if the caller has stopped waiting. Guarded by queue.mu.
}

// queue holds the pending changes to one tenant's manifest. They are written together as the next
// version of the manifest.
type queue struct {
	mu      sync.Mutex
	waiting []*request
}

// push queues requests to update a tenant's manifest. It also drops every queued request whose caller
// has stopped waiting.
func (q *queue) push(rs ...*request) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting = slices.DeleteFunc(append(q.waiting, rs...), func(r *request) bool { return r.abandoned })
}

// abandon removes r, a pending change to a tenant's list of blocks, from the queue. A change that
// is already being written to the bucket may still take effect, but is not retried if that write
// fails.
func (q *queue) abandon(r *request) {
	q.mu.Lock()
	r.abandoned = true
	q.mu.Unlock()
	q.push()
}

// submit applies the edit e to the tenant's manifest and waits for the result. Concurrent edits are
// queued and written together as one new manifest version. The first waiting goroutine to acquire the
// tenant's lock performs that write.
func (o *Owner) submit(ctx context.Context, tenantID string, e edit) error {
	c, err := o.acquire(tenantID)
	if err != nil {
		return err
	}
	defer o.release(c)

	r := &request{edit: e, done: make(chan error, 1)}
	c.queue.push(r)
	select {
	case err := <-r.done:
		return err
	case c.lockCh <- struct{}{}:
		defer c.unlock()
		return o.writeBatch(ctx, c, r)
	case <-ctx.Done():
		c.queue.abandon(r)
		return ctx.Err()
	}
}

// writeBatch applies the queued edits of all concurrent callers to a tenant's manifest, and writes it
// to the bucket once. r is this caller's edit, and writeBatch returns its outcome. If another caller's
// batch already included r, nothing is written. The caller must hold the tenant's lock.
func (o *Owner) writeBatch(ctx context.Context, c *tenantState, r *request) error {
	select {
	case err := <-r.done:
		return err
	default:
	}

	c.queue.mu.Lock()
	batch := c.queue.waiting
	c.queue.waiting = nil
	c.queue.mu.Unlock()

	edits := make([]edit, len(batch))
	for i := range batch {
		edits[i] = batch[i].edit
	}
	results, entries, err := o.swap(ctx, c, edits)
	if err != nil && ctx.Err() != nil {
		// Only this caller was cancelled. Requeue the other requests, so that the next holder of
		// the tenant lock writes them.
		c.queue.abandon(r)
		c.queue.push(batch...)
		return err
	}

	for i, served := range batch {
		if err != nil {
			served.done <- err
		} else {
			served.done <- results[i]
		}
	}
	o.prune(ctx, c.tenant, entries)
	return <-r.done
}

// swap applies the edits to a tenant's newest manifest and stores the result as a new version. If
// another writer creates that version first, swap lists the versions and retries. If it loses again, it
// returns a *lostRace. The caller must hold the tenant's lock.
//
// It returns:
//   - one error per edit, which is nil if that edit succeeded
//   - the manifest versions found in the bucket after the write
//   - an error if the whole operation failed.
func (o *Owner) swap(ctx context.Context, c *tenantState, edits []edit) ([]error, []Version, error) {
	for {
		base := c.current.Load() // If base is outdated, create detects it.
		began, listed := time.Now(), !o.canProbe(c)
		if listed {
			var err error
			if base, err = o.load(ctx, c); err != nil {
				return nil, nil, err
			}
		}

		start := base
		if base.Version == 0 {
			var err error
			if start, err = o.WithRecords(ctx, base); err != nil {
				return nil, nil, err
			}
		}
		d := start.draft(o.now().UnixMilli(), rand.Text())
		results := d.applyAll(edits)
		if !d.changed {
			if !slices.ContainsFunc(results, func(err error) bool { return err != nil }) {
				return results, nil, nil
			}
			// An edit that conflicts with base may still apply to a newer version.
			if newest, err := o.findNewest(ctx, c); err != nil || newest == base {
				return results, nil, err
			}
			continue
		}

		if base.Version == 0 && !d.scanned {
			if err := o.recordUnlistedBlocks(ctx, d); err != nil {
				return nil, nil, err
			}
		}

		won, err := o.create(ctx, c, d.finish())
		if err != nil {
			o.metrics.swaps.WithLabelValues(swapFailed).Inc()
			return nil, nil, err
		}
		if !won {
			c.confirmed = time.Time{} // More versions may follow, so the next attempt must list them.
			if listed {
				return nil, nil, newLostRace(base, time.Since(began))
			}
			continue
		}
		if results, entries, err := o.verifyHistory(ctx, c, d, edits, results); err != nil || results != nil {
			return results, entries, err
		}
	}
}

// create uploads a new version of a tenant's manifest. It returns false if another writer has already
// stored a version with the same number.
func (o *Owner) create(ctx context.Context, c *tenantState, next *Manifest) (won bool, _ error) {
	data, err := Encode(next)
	if err != nil {
		return false, err
	}

	putErr := o.bkt.PutIfAbsent(ctx, Key(c.tenant, next.Version), data)
	if putErr == nil {
		o.metrics.swaps.WithLabelValues(swapSuccess).Inc()
		return true, nil
	}

	// The upload may have succeeded despite the error. To find out, read the stored version and
	// compare its random SwapID with the one of this attempt.
	stored, err := o.read(ctx, c.tenant, next.Version)
	switch {
	case errors.Is(err, errAbsent) && errors.Is(putErr, bucket.ErrExists):
		// The version existed but has been pruned, so the cached manifest is far behind. Force a
		// listing.
		c.confirmed = time.Time{}
		return false, errkind.New(errkind.Unavailable,
			"failed to update the tenant's block list: version %d already existed, but was deleted before this "+
				"process could read it: %w", next.Version, putErr)
	case errors.Is(err, errAbsent):
		return false, errkind.Transient(putErr) // The put may still complete. The next attempt then finds the version.
	case err != nil:
		return false, o.invalidateIfCorrupt(c,
			fmt.Errorf("uploading the tenant's block manifest returned an error, and checking whether it was stored "+
				"also failed: %w (upload error: %w)", err, putErr))
	case stored.SwapID == next.SwapID:
		o.metrics.swaps.WithLabelValues(swapRecovered).Inc()
		return true, nil
	}
	o.metrics.swaps.WithLabelValues(swapConflict).Inc()
	return false, o.accept(ctx, c, stored)
}

// verifyHistory checks that a write to the tenant's manifest took effect. Each write creates a numbered
// version. Readers use only the highest version, so the write is lost if a higher version exists that
// lacks its edits.
//
// The "results" slice has the final outcome of each edit, and "entries" lists the versions in the
// bucket. If the write was lost, both are nil and there is no error. The caller must then apply the
// edits again.
func (o *Owner) verifyHistory(
	ctx context.Context, c *tenantState, d *draft, edits []edit, first []error,
) (results []error, entries []Version, _ error) {
	began := o.now()
	c.confirmed = time.Time{} // If an error follows, the next call must list the versions.
	entries, err := o.Versions(ctx, c.tenant)
	if err != nil {
		return nil, nil, err
	}

	// d.next is the version that was written, and "first" has the outcome of each edit in that
	// version.
	newest, results := d.next, first
	// A process that was paused for a long time can write a version whose number was used and
	// deleted long ago. Higher versions then exist that do not contain its edits.
	if n := len(entries); n > 0 && entries[n-1].Number > d.next.Version {
		if newest, _, err = o.newestListed(ctx, c); err != nil {
			return nil, nil, o.invalidateIfCorrupt(c, err)
		}
		replay := newest.draft(0, "") // This draft changes only if the newest version lacks the edits.
		results = replay.applyAll(edits)
		for i := range results {
			replay.changed = replay.changed || results[i] != nil && first[i] == nil
		}

		// A finished tenant deletion removes all earlier versions, so a version based on one of
		// them must be removed too.
		deleted := newest.tenantDeletionFinished() && !d.base.tenantDeletionFinished()
		if deleted || replay.changed && forked(entries, d.next.Version) {
			o.deleteFork(ctx, c.tenant, d.next, newest)
		}
		if replay.changed {
			return nil, nil, nil
		}
	}

	c.current.Store(newest)
	o.markNewest(c, newest, began)
	o.metrics.added.Add(float64(d.added))
	o.metrics.removed.WithLabelValues(removedReplaced).Add(float64(d.replaced))
	o.metrics.removed.WithLabelValues(removedDropped).Add(float64(d.dropped))
	o.notifyChange(newest)
	o.copyRecords(ctx, d.base.records(), newest)
	return results, entries, nil
}

// forked reports whether the given version of a tenant's manifest was written too late to take effect.
// Each change is stored as the next numbered version, and old versions are deleted. A delayed writer
// can therefore recreate a deleted version number. Its change is then missing from the higher versions,
// which already exist.
func forked(entries []Version, version uint64) bool {
	i := slices.IndexFunc(entries, func(e Version) bool { return e.Number == version })
	// Such a version has at least keepVersions higher versions, and was written after its
	// successor.
	return i >= 0 && i+keepVersions < len(entries) && entries[i+1].Written.Before(entries[i].Written)
}

// deleteFork deletes a fork of a tenant's manifest. Each manifest update is stored as a new, numbered
// version. A fork is a version that this process wrote without knowing that higher versions already
// existed. If the deletion fails, no harm is done, because readers use only the highest version.
func (o *Owner) deleteFork(ctx context.Context, tenantID string, forked, newest *Manifest) {
	o.metrics.swaps.WithLabelValues(swapOutdated).Inc()
	err := o.bkt.Delete(ctx, Key(tenantID, forked.Version))
	o.log.Warn("discarded an update of the tenant's manifest (block list) because newer versions already exist",
		"tenant", tenantID, "version", forked.Version, "newest", newest.Version, "err", err)
}

const (
	// keepVersions is the number of newest manifest versions that are never pruned.
	keepVersions = 5

	// pruneAfter is how long a manifest version stays in the bucket after the next version was
	// written. It must be longer than any query and longer than maxCachedAge.
	pruneAfter = versions.ReplaceableAfter
)

// prune deletes old versions of the tenant's manifest from the bucket once no reader can need them. A
// failure is only logged, because the next manifest write prunes again.
func (o *Owner) prune(ctx context.Context, tenantID string, entries []Version) {
	keys := obsoleteKeys(tenantID, entries)
	// The timestamps of a filesystem bucket come from the local clock.
	if len(keys) == 0 || !o.clockCheck.Trusts(o.now()) {
		return
	}
	if err := o.bkt.Delete(ctx, keys...); err != nil {
		o.log.Warn("failed to delete old versions of the tenant's block manifest", "tenant", tenantID,
			"versions", len(keys), "err", err)
	}
}

// obsoleteKeys decides which old versions of a tenant's manifest can be deleted, and returns their
// object keys. The "entries" argument lists the stored versions and must be sorted by version number.
func obsoleteKeys(tenantID string, entries []Version) (keys []string) {
	kept := uint64(0) // The lowest version retained so far.
	for i, e := range slices.Backward(entries) {
		// Newer versions may omit their Block.Sources lists and refer to this version for them.
		// Keep it as long as such a version is retained.
		hasSources := e.Number%allSourcesEvery == 0 && kept-e.Number < allSourcesEvery
		if versions.Replaced(entries, i, keepVersions) && !hasSources {
			keys = append(keys, Key(tenantID, e.Number))
		} else {
			kept = e.Number
		}
	}
	return keys
}
