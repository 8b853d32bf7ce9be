package manifest

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/duramendb/duramen/bucket/versions"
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
	c, err := o.cache.acquire(tenantID)
	if err != nil {
		return err
	}
	defer o.cache.release(c)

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
		base := c.current.Load() // If base is outdated, commit detects it.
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

		results, entries, err := o.commit(ctx, c, d, edits, results)
		if !errors.Is(err, versions.ErrRetry) {
			return results, entries, err
		}
		if listed {
			return nil, nil, newLostRace(base, time.Since(began))
		}
	}
}

// commit stores the draft d, whose edits had the results "first", and caches the newest version. It returns
// the final result of each edit, and the versions in the bucket. See versions.Log.Append for the errors.
func (o *Owner) commit(
	ctx context.Context, c *tenantState, d *draft, edits []edit, first []error,
) ([]error, []Version, error) {
	began, results := o.now(), first
	stored, err := o.create(ctx, c, d.finish(), func(newest *Manifest) (versions.Relation, error) {
		// A finished tenant deletion removes all earlier versions, so a version based on one of
		// them must be removed too.
		if newest.tenantDeletionFinished() && !d.base.tenantDeletionFinished() {
			return versions.Unrelated, nil
		}

		replay := newest.draft(0, "") // This draft changes only if the newest version lacks the edits.
		results = replay.applyAll(edits)
		for i := range results {
			replay.changed = replay.changed || results[i] != nil && first[i] == nil
		}
		if replay.changed {
			return versions.Lacks, nil
		}
		return versions.Includes, nil
	})
	if err != nil {
		return nil, nil, err
	}

	newest := cmp.Or(stored.Other, d.next)
	c.current.Store(newest)
	o.markNewest(c, newest, began)
	o.metrics.added.Add(float64(d.added))
	o.metrics.removed.WithLabelValues(removedReplaced).Add(float64(d.replaced))
	o.metrics.removed.WithLabelValues(removedDropped).Add(float64(d.dropped))
	o.notifyChange(newest)
	o.copyRecords(ctx, d.base.records(), newest)
	return results, stored.Versions, nil
}

// create appends next to the tenant's versions. If another writer has taken the number, create caches the
// version of that writer. See versions.Write for compare. The caller must hold the tenant's lock.
func (o *Owner) create(
	ctx context.Context, c *tenantState, next *Manifest, compare func(newest *Manifest) (versions.Relation, error),
) (r versions.Result[*Manifest], _ error) {
	data, err := Encode(next)
	if err != nil {
		return r, err
	}

	r, err = o.versionLog(c.tenant).Append(ctx,
		versions.Write[*Manifest]{Number: next.Version, Data: data, Is: next.sameWrite, Compare: compare})
	o.metrics.swaps.WithLabelValues(string(r.Outcome)).Inc()
	if err == nil {
		return r, nil
	}

	c.confirmed = time.Time{} // More versions may follow, so the next lookup must list them.
	if r.Outcome == versions.Outdated {
		o.log.Warn("discarded an update of the tenant's manifest (block list) because newer versions already exist",
			"tenant", c.tenant, "version", next.Version, "err", err)
	}
	if r.Other != nil {
		return r, cmp.Or(o.accept(ctx, c, r.Other), err)
	}
	return r, o.invalidateIfCorrupt(c, err)
}

// sameWrite reports whether m and other are the same stored version.
func (m *Manifest) sameWrite(other *Manifest) bool { return m.SwapID == other.SwapID }

// prune deletes old versions of the tenant's manifest from the bucket once no reader can need them. A
// failure is only logged, because the next manifest write prunes again.
func (o *Owner) prune(ctx context.Context, tenantID string, entries []Version) {
	// The timestamps of a filesystem bucket come from the local clock.
	if len(entries) <= keepVersions || !o.clockCheck.Trusts(o.now()) {
		return
	}
	if err := o.versionLog(tenantID).Prune(ctx, entries); err != nil {
		o.log.Warn("failed to delete old versions of the tenant's block manifest", "tenant", tenantID, "err", err)
	}
}
