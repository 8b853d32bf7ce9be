package fanout

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring"
)

// listTimeout is the timeout of a Tenants call. A query can wait for two consecutive calls, and both
// must end within lightweightTimeout.
const listTimeout = 4 * time.Second

// listRefreshInterval is the age at which queries update the list of a holder outside the shard, to
// find out whether that ingester still has samples. The age affects only the number of calls.
const listRefreshInterval = time.Minute

// errNoTenantList marks the failure of an ingester that is not known to hold the tenant of a query.
var errNoTenantList = errors.New("failed to list tenants")

// listKey identifies an ingester and its disk.
type listKey struct{ id, storageID string }

// tenantList is the local copy of one ingester's list of tenants. At most one Tenants call updates
// it at a time, and all queries that began before a call share that call.
type tenantList struct {
	mu      sync.Mutex
	version ingesterapi.TenantListVersion
	tenants map[string]listEntry
	// last is the last finished call, running is in progress, and next starts after running. Each
	// can be nil.
	last, running, next *listCall
}

// listEntry is the state of one tenant in a tenantList.
type listEntry struct {
	// empty is the tenant's coverage if the ingester has none of its samples, and nil otherwise.
	empty *ingesterapi.Coverage
	// received is when this process stored the entry.
	received time.Time
}

// listCall is one Tenants call.
type listCall struct {
	member ring.Member
	began  time.Time
	done   chan struct{} // closed after the list and the fields below have been updated

	unlisted ingesterapi.Coverage // of the tenants that are not in the list
	err      error
}

// listOf returns the tenant list of an ingester. A new list is empty.
func (f *Fanout) listOf(m ring.Member) *tenantList {
	key, r := listKey{m.ID, m.StorageID}, f.rings.Ring()
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.listsEpoch != r.Epoch() {
		f.listsEpoch = r.Epoch()
		maps.DeleteFunc(f.lists, func(k listKey, _ *tenantList) bool {
			current, ok := r.Get(k.id)
			return !ok || current.StorageID != k.storageID || !current.HoldsData()
		})
	}

	l := f.lists[key]
	if l == nil {
		l = &tenantList{tenants: map[string]listEntry{}}
		f.lists[key] = l
	}
	return l
}

// lookup reports whether a query that began at the given time must call the ingester. If not, empty is
// the tenant's coverage, or nil for an unlisted tenant. lookup also returns the error of the last call.
//
// A query ignores that a tenant is empty if the list changed after the query began. The query's Plan
// call may have counted a newer write, which the result cache expects in the result of Select.
func (l *tenantList) lookup(tenantID string, began time.Time) (
	holds bool, empty *ingesterapi.Coverage, lastErr error,
) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.last != nil {
		lastErr = l.last.err
	}
	entry, listed := l.tenants[tenantID]
	if listed && (entry.empty == nil || !entry.received.Before(began)) {
		return true, nil, lastErr
	}
	return false, entry.empty, lastErr
}

// refreshIfOld returns a new call to m if none has begun within listRefreshInterval, and nil otherwise.
// The caller must pass a new call to Fanout.updateList.
func (l *tenantList) refreshIfOld(m ring.Member) *listCall {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.running != nil || l.last != nil && time.Since(l.last.began) < listRefreshInterval {
		return nil
	}
	l.running = &listCall{member: m, began: time.Now(), done: make(chan struct{})}
	return l.running
}

// callAfter returns a call to m that begins after the given time, and schedules one if necessary.
// An earlier call could miss a tenant whose first sample was acknowledged before that time. If the
// second result is true, the caller must run Fanout.updateList.
func (l *tenantList) callAfter(m ring.Member, since time.Time) (_ *listCall, start bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.last != nil && l.last.err == nil && l.last.began.After(since):
		return l.last, false
	case l.running == nil:
		l.running = &listCall{member: m, began: time.Now(), done: make(chan struct{})}
		return l.running, true
	case l.running.began.After(since):
		return l.running, false
	case l.next == nil:
		l.next = &listCall{member: m, done: make(chan struct{})}
	}
	return l.next, false
}

// updateList executes call, and then all calls that are scheduled in the meantime. The calls do not
// use the context of a query, because other queries share them.
func (f *Fanout) updateList(l *tenantList, call *listCall) {
	for call != nil {
		ctx, cancel := context.WithTimeoutCause(f.lifetime, listTimeout, errTooSlow)
		changes, unlisted, err := f.members.Member(call.member).Tenants(ctx, l.version)
		cancel()
		f.metrics.listCalls.Inc()

		call.unlisted = unlisted
		if err != nil {
			call.err = errkind.New(errkind.Unavailable, "%w: %s", errNoTenantList, err.Error())
		}
		call = l.finish(changes)
	}
}

// finish applies the result of the running call, and returns the next call or nil. A failed call
// keeps the list, because it shows which tenants the unavailable ingester is known to hold.
func (l *tenantList) finish(changes ingesterapi.TenantList) *listCall {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.running.err == nil {
		if changes.Version.Generation != l.version.Generation {
			clear(l.tenants)
		}
		now := time.Now()
		for _, id := range changes.Added {
			entry := listEntry{received: now}
			if held, ok := changes.Empty[id]; ok {
				entry.empty = new(held)
			}
			l.tenants[id] = entry
		}
		l.version = changes.Version
	}
	close(l.running.done)

	l.last, l.running, l.next = l.running, l.next, nil
	if l.running != nil {
		l.running.began = time.Now()
	}
	return l.running
}
