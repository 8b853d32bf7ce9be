package fanout

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/ring"
)

// listTimeout is the timeout of a Tenants call. A query can wait for two consecutive calls, and both
// must end within lightweightTimeout.
const listTimeout = 4 * time.Second

// errNoTenantList marks the failure of an ingester that is not known to hold the tenant of a query.
var errNoTenantList = errors.New("failed to list tenants")

// listKey identifies an ingester and its disk.
type listKey struct{ id, storageID string }

// tenantList is the local copy of one ingester's list of tenants. At most one Tenants call updates
// it at a time, and all queries that began before a call share that call.
type tenantList struct {
	mu      sync.Mutex
	version ingesterapi.TenantListVersion
	tenants map[string]bool
	// last is the last finished call, running is in progress, and next starts after running. Each
	// can be nil.
	last, running, next *listCall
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
		l = &tenantList{tenants: map[string]bool{}}
		f.lists[key] = l
	}
	return l
}

// lookup reports whether the list contains the tenant. It also returns the error of the last call.
func (l *tenantList) lookup(tenantID string) (listed bool, lastErr error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.last != nil {
		lastErr = l.last.err
	}
	return l.tenants[tenantID], lastErr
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
		for _, id := range changes.Added {
			l.tenants[id] = true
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
