package rulestore

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/chunkstore/bucket/versions"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/memaccount"
	"github.com/duramendb/duramen/tenant"
)

// Update changes the rule groups of a tenant. It stores them as a new version, and returns once
// that version is visible to all readers. Updates that arrive during a write are batched into the
// next version.
//
// The change callback receives a copy of the current groups and returns the new groups. It is
// called again if another writer stores a version first. If the callback fails, Update returns its
// error unchanged.
//
// An errkind.Unprocessable error means that a limit was exceeded. An errkind.Gone error means that
// the tenant is being deleted. After an errkind.Unavailable error, or if ctx was canceled, the
// change may or may not have been applied.
func (s *Store) Update(ctx context.Context, tenantID string, change func([]Group) ([]Group, error)) (*Set, error) {
	return s.submit(ctx, tenantID, &request{change: change})
}

// submit implements Update.
func (s *Store) submit(ctx context.Context, tenantID string, r *request) (*Set, error) {
	if err := tenant.ValidateID(tenantID); err != nil {
		return nil, err
	}

	r.done = make(chan error, 1)
	q, leave := s.enqueue(tenantID, r)
	defer leave()
	select {
	case err := <-r.done:
		return r.set, err
	case q.lock <- struct{}{}:
	case <-ctx.Done():
		return nil, fmt.Errorf("stopped waiting for an update of the rules of tenant %s: %w", tenantID, ctx.Err())
	}
	defer func() { <-q.lock }()
	select {
	case err := <-r.done: // The previous lock holder has applied this change.
		return r.set, err
	default:
	}

	batch := s.take(q)
	err := s.applyBatch(ctx, tenantID, batch)
	// Only this caller was canceled, so another waiting caller takes over the batch.
	if err != nil && ctx.Err() != nil {
		s.requeue(q, slices.DeleteFunc(batch, func(other *request) bool { return other == r }))
		return nil, err
	}
	for _, served := range batch {
		served.done <- cmp.Or(served.err, err)
	}
	err = <-r.done
	return r.set, err
}

// applyBatch applies several updates to a tenant's rules and stores the result as one new version.
// If another writer stores a version first, applyBatch starts over.
//
// The result or error of each update is recorded in the corresponding element of batch. If
// applyBatch itself returns an error, that error applies to every update that has no error of its
// own.
func (s *Store) applyBatch(ctx context.Context, tenantID string, batch []*request) error {
	reserved := s.accounts.NewCharge(tenantID, memaccount.Rules)
	defer reserved.Release()
	for {
		reserved.Release()
		old, err := s.newest(ctx, tenantID)
		if err == nil {
			err = tenantdeletion.CheckNotDeleting(ctx, s.bkt, tenantID)
		}
		if err != nil {
			return fmt.Errorf("failed to update the stored rules of tenant %s: %w", tenantID, err)
		}

		groups, err := s.applyChanges(ctx, old, batch, &reserved)
		if err != nil {
			return err
		}

		next := old
		unchanged := slices.EqualFunc(groups, old.Groups, func(a, b Group) bool { return reflect.DeepEqual(a, b) })
		needsVersion := old.Version == 0 && slices.ContainsFunc(batch, func(r *request) bool { return r.needsVersion })
		if !unchanged || needsVersion {
			if err := s.admitTenant(ctx, old); err != nil {
				return err
			}
			if next, err = s.write(ctx, old, groups, &reserved); err != nil {
				s.metrics.writes.WithLabelValues(outcomeFailed).Inc()
				return fmt.Errorf("failed to update the stored rule groups of tenant %s: %w", tenantID, err)
			}
		}
		if next == nil {
			continue
		}

		for _, r := range batch {
			if r.err == nil {
				r.set = next
			}
		}
		return nil
	}
}

// applyChanges returns the groups that result from the valid changes of a batch. It records the errors of the
// other changes in their requests.
func (s *Store) applyChanges(
	ctx context.Context, old *Set, batch []*request, reserved *memaccount.Charge,
) ([]Group, error) {
	groups, changedAt := old.Groups, s.now().UnixMilli()
	for _, r := range batch {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		var next []Group
		if next, r.err = r.change(slices.Clone(groups)); r.err == nil {
			r.err = s.checkLimits(old.Tenant, groups, next)
		}
		if r.err == nil {
			r.err = s.reserveGrowth(old.Tenant, groups, next, reserved)
		}
		if r.err == nil {
			groups = revise(groups, next, changedAt)
		}
	}
	return groups, nil
}

// maxTenants limits the number of tenants that have stored rules. Every ruler keeps the rules of all
// tenants in memory, and a client that may choose its tenant ID could otherwise add tenants forever.
// The value equals the default of ingester.max_tenants.
const maxTenants = 20_000

// admitTenant returns an error if the tenant of set has never stored rules, and too many other
// tenants have. Concurrent updates can exceed the limit slightly.
func (s *Store) admitTenant(ctx context.Context, set *Set) error {
	if set.Version > 0 {
		return nil
	}
	tenants := 0
	if err := s.bkt.List(ctx, Prefix, false, func(bucket.Object) error { tenants++; return nil }); err != nil {
		return errkind.Transient(fmt.Errorf("failed to count the tenants with rules: %w", err))
	}
	if tenants >= s.maxTenants {
		s.log.Warn("rules of a new tenant rejected, too many tenants have rules", "tenant", set.Tenant)
		return errkind.New(errkind.Unprocessable, "tenant %s cannot store rules, because the fixed limit of %d "+
			"tenants with rules is reached; the operator must delete the rules of unused tenants through the API, "+
			"and then remove their directories from %s in the bucket", set.Tenant, s.maxTenants, Prefix)
	}
	return nil
}

// DeleteTenant removes all rule groups of a tenant. The tenant can store new groups immediately
// afterwards. DeleteTenant always leaves a version, because rulers keep their local copy of rules
// that have none.
func (s *Store) DeleteTenant(ctx context.Context, tenantID string) error {
	removeAll := func([]Group) ([]Group, error) { return nil, nil }
	_, err := s.submit(ctx, tenantID, &request{change: removeAll, needsVersion: true})
	return err
}

// checkLimits returns an error if an update would give a tenant too many rule groups, or a group
// too many rules. Only increases are rejected, so a tenant that already exceeds a limit can still
// edit and remove rules.
func (s *Store) checkLimits(tenantID string, old, next []Group) error {
	if limit := s.limits.MaxRuleGroupsPerTenant(tenantID); limit > 0 && len(next) > limit && len(next) > len(old) {
		return errkind.New(errkind.Unprocessable,
			"tenant %s would have %d rule groups, which exceeds the limit of %d (max_rule_groups_per_tenant); %s",
			tenantID, len(next), limit, tenant.RaiseHint)
	}

	limit := s.limits.MaxRulesPerRuleGroup(tenantID)
	for i := range next {
		g := &next[i]
		if limit <= 0 || len(g.Rules) <= limit {
			continue
		}
		if at := find(old, g.Namespace, g.Name); at < 0 || len(old[at].Rules) < len(g.Rules) {
			return errkind.New(errkind.Unprocessable, "rule group %q would have %d rules, but the limit for tenant "+
				"%s is %d (max_rules_per_rule_group); %s", g.Name, len(g.Rules), tenantID, limit, tenant.RaiseHint)
		}
	}
	return nil
}

// write stores the given rule groups in the bucket as a new version of a tenant's rules. The new
// version number is old.Version+1. If another writer has used that number first, write returns
// (nil, nil), and the caller must retry the change.
func (s *Store) write(ctx context.Context, old *Set, groups []Group, reserved *memaccount.Charge) (*Set, error) {
	next := &Set{Tenant: old.Tenant, Version: old.Version + 1, Groups: groups, writeID: rand.Text()}
	working := s.accounts.NewCharge(old.Tenant, memaccount.Requests)
	defer working.Release()
	o := object{WriteID: next.writeID, After: old.writeID, Set: *next}
	var err error
	if o.Groups, err = s.withStoredText(ctx, old, groups, &working); err != nil {
		return nil, err
	}
	data, err := encode(ctx, o)
	if err != nil {
		return nil, err
	}
	working.Force(int64(cap(data)))

	if putErr := s.bkt.PutIfAbsent(ctx, versions.Key(tenantPrefix(next.Tenant), next.Version), data); putErr != nil {
		// The upload may have succeeded even though it returned a conflict, an error or no
		// response.
		existing, err := s.readObject(ctx, next.Tenant, next.Version, omit)
		switch {
		// The version existed and has been pruned, so old is long outdated.
		case errors.Is(err, bucket.ErrNotFound) && errors.Is(putErr, bucket.ErrExists):
			return nil, nil //nolint:nilnil // a nil Set requests a retry
		case errors.Is(err, bucket.ErrNotFound):
			return nil, errkind.Transient(putErr)
		case err != nil:
			return nil, fmt.Errorf("failed to check whether the rules were saved: %w (upload error: %w)", err, putErr)
		case existing.WriteID != next.writeID:
			s.metrics.writes.WithLabelValues(outcomeConflict).Inc()
			s.NoteVersion(existing.Tenant, existing.Version)
			return nil, nil //nolint:nilnil // a nil Set requests a retry
		}
	}

	list, err := versions.List(ctx, s.bkt, tenantPrefix(next.Tenant))
	if err != nil {
		return nil, err
	}
	if len(list) > 0 && list[len(list)-1].Number > next.Version {
		if follows, err := s.isFollowed(ctx, next); err != nil || !follows {
			return nil, err
		}
	}

	s.metrics.writes.WithLabelValues(outcomeSuccess).Inc()
	s.remember(next, reserved)
	if len(list) > 0 {
		s.noteListed(next, list[len(list)-1])
	}
	for _, fn := range s.onChange {
		fn(next.Tenant, next.Version)
	}
	s.prune(ctx, next.Tenant, list)
	return next, nil
}

// isFollowed reports whether a rule update that this process has just written (the "set" argument)
// took effect, given that newer updates already exist. Each update is stored as a numbered version.
// It took effect if the next version was built on it. Otherwise, isFollowed deletes the update from
// the bucket.
func (s *Store) isFollowed(ctx context.Context, set *Set) (bool, error) {
	// An update can be lost if this process pauses for a long time before it writes version N.
	// Meanwhile, another process may write its own version N, write newer versions, and delete
	// version N again. The late write then succeeds, but no newer version includes it.
	successor, err := s.readObject(ctx, set.Tenant, set.Version+1, omit)
	if err == nil && successor.After == set.writeID {
		return true, nil
	}
	if err != nil && !errors.Is(err, bucket.ErrNotFound) {
		return false, err
	}

	s.metrics.writes.WithLabelValues(outcomeOutdated).Inc()
	err = s.bkt.Delete(ctx, versions.Key(tenantPrefix(set.Tenant), set.Version))
	s.log.Warn("rule group update did not take effect because another process stored newer updates first, retrying",
		"tenant", set.Tenant, "version", set.Version, "err", err)
	return false, nil // If the deletion failed, the version is harmless because it is never the latest.
}

// keepVersions is the number of latest versions of a tenant's rules that are never pruned. If the
// latest version is corrupt, an operator can delete it to fall back to the previous version.
const keepVersions = 3

// prune deletes the obsolete versions of a tenant's rules. A failure is logged, and the next write
// tries again.
func (s *Store) prune(ctx context.Context, tenantID string, list []versions.Version) {
	var old []string
	for i, v := range list {
		if versions.Replaced(list, i, keepVersions) {
			old = append(old, versions.Key(tenantPrefix(tenantID), v.Number))
		}
	}
	if len(old) == 0 {
		return
	}
	if err := s.bkt.Delete(ctx, old...); err != nil {
		s.log.Warn("failed to delete old versions of the tenant's rules from the bucket", "tenant", tenantID,
			"versions", len(old), "err", err)
	}
}

// Purge permanently deletes all rules of a tenant. Rules are stored as numbered versions, and Purge
// leaves one empty version so that the numbering continues if the tenant is used again. Purge is
// idempotent, and several processes may call it concurrently.
func (s *Store) Purge(ctx context.Context, tenantID string) error {
	for {
		list, err := versions.List(ctx, s.bkt, tenantPrefix(tenantID))
		if err != nil || len(list) == 0 {
			return err
		}

		newest := &Set{Tenant: tenantID, Version: list[len(list)-1].Number}
		o, err := s.readObject(ctx, tenantID, newest.Version, omit)
		switch {
		case errors.Is(err, bucket.ErrNotFound):
			continue
		case err == nil:
			newest = &o.Set
		case errkind.Of(err) != errkind.Corrupt: // A corrupt version is purged like any other.
			return err
		}
		if err != nil || len(newest.Groups) > 0 {
			if _, err := s.write(ctx, newest, nil, &memaccount.Charge{}); err != nil {
				return fmt.Errorf("failed to purge rules of tenant %s: %w", tenantID, err)
			}
			continue
		}

		var old []string
		for _, v := range list[:len(list)-1] {
			old = append(old, versions.Key(tenantPrefix(tenantID), v.Number))
		}
		if len(old) == 0 {
			return nil
		}
		return errkind.Transient(s.bkt.Delete(ctx, old...))
	}
}

// request is one pending call to Update.
type request struct {
	change func([]Group) ([]Group, error)
	// needsVersion requests a first version of the tenant's rules even if it has no groups.
	needsVersion bool

	done chan error // receives the result; capacity 1
	// set and err are the outcome of the change. They are written by the caller that applies the
	// batch.
	set *Set
	err error
}

// queue holds the changes to one tenant's rules that this process has yet to write to the bucket.
type queue struct {
	lock    chan struct{} // held by the caller that writes the current batch
	waiting []*request    // waiting and users are guarded by Store.mu
	users   int
}

// enqueue adds r to the tenant's queue of pending changes to its rule groups. The caller must call
// the returned function when it has finished with the queue.
func (s *Store) enqueue(tenantID string, r *request) (q *queue, leave func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if q = s.queues[tenantID]; q == nil {
		q = &queue{lock: make(chan struct{}, 1)}
		s.queues[tenantID] = q
	}
	q.users++
	q.waiting = append(q.waiting, r)
	return q, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		q.waiting = slices.DeleteFunc(q.waiting, func(other *request) bool { return other == r })
		if q.users--; q.users == 0 {
			delete(s.queues, tenantID)
		}
	}
}

// take empties the queue q and returns the rule change requests that were waiting in it.
func (s *Store) take(q *queue) []*request {
	s.mu.Lock()
	defer s.mu.Unlock()
	batch := q.waiting
	q.waiting = nil
	return batch
}

// requeue puts batch back at the front of q.
func (s *Store) requeue(q *queue, batch []*request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	q.waiting = append(batch, q.waiting...)
}
