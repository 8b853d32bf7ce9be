package rulestore

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/versions"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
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
			next, err = s.write(ctx, old, groups, &reserved)
			if errors.Is(err, versions.ErrRetry) {
				continue
			}
			if err != nil {
				return fmt.Errorf("failed to update the stored rule groups of tenant %s: %w", tenantID, err)
			}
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
	if limit := s.limits.For(tenantID).MaxRuleGroupsPerTenant; limit > 0 && len(next) > limit && len(next) > len(old) {
		return errkind.New(errkind.Unprocessable,
			"tenant %s would have %d rule groups, which exceeds the limit of %d (max_rule_groups_per_tenant); %s",
			tenantID, len(next), limit, tenant.RaiseHint)
	}

	limit := s.limits.For(tenantID).MaxRulesPerRuleGroup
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

// write stores the given rule groups as the successor of old. After versions.ErrRetry, the caller must
// repeat the change.
func (s *Store) write(ctx context.Context, old *Set, groups []Group, reserved *memaccount.Charge) (_ *Set, err error) {
	stored := versions.Result[*Set]{Outcome: versions.Failed}
	defer func() { s.metrics.countWrite(stored.Outcome) }()

	next := &Set{Tenant: old.Tenant, Version: old.Version + 1, Groups: groups, writeID: rand.Text(), after: old.writeID}
	working := s.accounts.NewCharge(old.Tenant, memaccount.Requests)
	defer working.Release()
	o := object{WriteID: next.writeID, After: next.after, Set: *next}
	if o.Groups, err = s.withStoredText(ctx, old, groups, &working); err != nil {
		return nil, err
	}
	data, err := encode(ctx, o)
	if err != nil {
		return nil, err
	}
	working.Force(int64(cap(data)))

	log := s.versionLog(next.Tenant, omit)
	stored, err = log.Append(ctx, versions.Write[*Set]{
		Number: next.Version, Data: data,
		Is:      func(other *Set) bool { return other.writeID == next.writeID },
		Compare: func(newest *Set) (versions.Relation, error) { return descent(ctx, log, next, newest) },
	})
	if err != nil {
		s.metrics.countRead(err)
		if stored.Other != nil {
			s.NoteVersion(next.Tenant, next.Version)
		}
		if stored.Outcome == versions.Outdated {
			s.log.Warn("rule group update did not take effect because another process stored newer updates first, "+
				"retrying", "tenant", next.Tenant, "version", next.Version, "err", err)
		}
		return nil, err
	}

	s.remember(next, reserved)
	s.noteListed(next, versions.Newest(stored.Versions))
	for _, fn := range s.onChange {
		fn(next.Tenant, next.Version)
	}
	if err := log.Prune(ctx, stored.Versions); err != nil { // The next write tries again.
		s.log.Warn("failed to delete old versions of the tenant's rules from the bucket", "tenant", next.Tenant,
			"err", err)
	}
	return next, nil
}

// descent reports whether newest descends from written. A change of rules need not be idempotent, so the
// groups do not tell. But each version names its predecessor, and each writer builds on the newest
// listed version, so the direct successor of written decides.
func descent(ctx context.Context, log versions.Log[*Set], written, newest *Set) (_ versions.Relation, err error) {
	successor := newest
	if newest.Version > written.Version+1 {
		successor, err = log.Read(ctx, written.Version+1)
	}
	switch {
	case err == nil && successor.after == written.writeID:
		return versions.Includes, nil
	case err == nil || errors.Is(err, versions.ErrAbsent):
		return versions.Unrelated, nil
	}
	return versions.Lacks, err
}

// Purge permanently deletes all rules of a tenant. Rules are stored as numbered versions, and Purge
// leaves one empty version so that the numbering continues if the tenant is used again. Purge is
// idempotent, and several processes may call it concurrently.
func (s *Store) Purge(ctx context.Context, tenantID string) error {
	for {
		corrupt := false
		newest, list, err := s.versionLog(tenantID, omit).Latest(ctx, func(v versions.Version) (*Set, error) {
			if v.Number == 0 {
				return &Set{}, nil
			}
			set, err := s.readObject(ctx, tenantID, v.Number, omit)
			if corrupt = errkind.Of(err) == errkind.Corrupt; corrupt { // A corrupt version is purged like any other.
				return &Set{Tenant: tenantID, Version: v.Number}, nil
			}
			return set, err
		})
		if err != nil || len(list) == 0 {
			return err
		}
		if corrupt || len(newest.Groups) > 0 {
			_, err := s.write(ctx, newest, nil, &memaccount.Charge{})
			if err != nil && !errors.Is(err, versions.ErrRetry) {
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
