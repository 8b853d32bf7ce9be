package alertmanager

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/timecmp"
	"github.com/duramendb/duramen/ruler/alertmanager/state"
)

const (
	// Replicas is the number of rulers that hold a tenant.
	Replicas = 3
	// PeerTimeout bounds one request to another replica.
	PeerTimeout = 2 * time.Second

	// pageBytes limits the records in one message. See state.Store.Changes.
	pageBytes = 1 << 20
	// maxPages bounds an exchange with a replica whose state keeps changing.
	maxPages = 256

	// holdTime is the hold after a load or an isolation. Senders repeat their alerts within this time.
	holdTime = 5 * time.Minute
	// maxIsolation limits the hold of one isolation, because the other rulers may be gone for good.
	maxIsolation = time.Hour
)

// Placement describes the replicas of a tenant, as this ruler sees them.
type Placement struct {
	// Others holds the instance IDs of the other replicas.
	Others []string
	// Rank is 0 for the replica that sends first. It is Replicas if this ruler is not a replica.
	Rank int
	// Joined is true if this ruler is active in the ring.
	Joined bool
	// Degraded is true if any ruler is unreachable. Minority is true if at least half of them are.
	Degraded, Minority bool
}

// IsReplica reports whether this ruler is a replica.
func (p Placement) IsReplica() bool { return p.Rank < Replicas }

// Peers connects the replicas of tenants.
type Peers interface {
	Placement(tenantID string) Placement
	// Exchange calls Manager.Exchange on another ruler.
	Exchange(ctx context.Context, member string, request Request) (Response, error)
}

// Cursor is a position in the changes of one copy of a state.
type Cursor struct {
	Session  uint64 `json:"session"`
	Sequence uint64 `json:"sequence"`
}

// Request passes changes to another replica, and requests the changes that follow Cursor.
type Request struct {
	Tenant  string      `json:"tenant"`
	Changes state.State `json:"changes"`
	Cursor  Cursor      `json:"cursor"`
}

// Response holds the changes up to Cursor. If the request had another session, they start at the beginning.
type Response struct {
	Changes state.State `json:"changes"`
	Cursor  Cursor      `json:"cursor"`
	More    bool        `json:"more,omitempty"`
	// Marks holds the log keys of the notifications that no other replica may send now.
	Marks []string `json:"marks,omitempty"`
}

// replication is the part of a Tenant that concerns the other replicas.
type replication struct {
	links []*link
	// accepted counts the changes that originated on this replica.
	accepted uint64
	// unanswered is true if no other replica responded to the last exchange.
	unanswered               bool
	holdUntil, isolatedSince time.Time
}

// link records which changes have been exchanged with another replica.
type link struct {
	member string
	pulled Cursor
	pushed uint64
	ok     bool // true if the last exchange succeeded
}

// linkTo returns the link to a replica, and creates it if necessary. The caller must hold t.mu.
func (t *Tenant) linkTo(member string) *link {
	if i := slices.IndexFunc(t.links, func(l *link) bool { return l.member == member }); i >= 0 {
		return t.links[i]
	}
	t.links = append(t.links, &link{member: member})
	return t.links[len(t.links)-1]
}

// notePlacement extends the hold while this replica is isolated. The caller must hold t.mu.
func (t *Tenant) notePlacement(p Placement) {
	t.links = slices.DeleteFunc(t.links, func(l *link) bool { return !slices.Contains(p.Others, l.member) })
	if !p.Minority && (!t.unanswered || len(p.Others) == 0) {
		t.isolatedSince = time.Time{}
		return
	}
	if t.isolatedSince.IsZero() {
		t.isolatedSince = time.Now()
	}
	t.holdUntil = timecmp.Earlier(time.Now().Add(holdTime), t.isolatedSince.Add(maxIsolation))
}

// hold returns the end of the last hold on the wall clock. The caller must hold t.mu.
func (t *Tenant) hold() time.Time { return t.m.now().Add(time.Until(t.holdUntil)) }

// Exchange serves the request of another replica. It waits for neither the disk nor the bucket.
func (m *Manager) Exchange(request Request) (response Response, _ error) {
	t, err := m.acquire(request.Tenant)
	if err != nil {
		return response, err
	}
	defer t.Close()
	t.mu.Lock()
	defer t.mu.Unlock()

	if request.Cursor.Session != t.session {
		request.Cursor.Sequence = 0
		request.Changes.Complete = false // The earlier pages went to another copy.
	}
	response.Cursor.Session = t.session
	response.Changes, response.Cursor.Sequence = t.store.Changes(request.Cursor.Sequence, pageBytes)
	response.More = response.Cursor.Sequence < t.store.Sequence()
	t.mergeUnverified(request.Changes)
	if !response.More {
		response.Cursor.Sequence = t.store.Sequence() // The caller does not need its own changes.
	}
	if t.active != nil {
		response.Marks = t.active.marks()
	}
	return response, nil
}

// mergeUnverified adds records that the bucket may lack. The caller must hold t.mu.
func (t *Tenant) mergeUnverified(s state.State) {
	if c := t.merge(s); (c.Config || len(c.Silences) > 0) && t.verifyAt.IsZero() {
		t.verifyAt = time.Now().Add(verifyDelay) // The replica that accepted the change may fail to save it.
	}
}

// syncResult is the outcome of an exchange with all other replicas.
type syncResult struct {
	Placement

	responses, missing int
	marks              map[string]bool
}

// sync exchanges all changes with the other replicas.
func (t *Tenant) sync(ctx context.Context) syncResult {
	result := syncResult{Placement: t.m.peers.Placement(t.id), marks: map[string]bool{}}
	var calls sync.WaitGroup
	for _, member := range result.Others {
		calls.Go(func() {
			marks, err := t.syncWith(ctx, member)
			if err != nil && ctx.Err() == nil {
				t.m.peerFailed(t.id, member, err)
			}

			t.mu.Lock()
			defer t.mu.Unlock()
			t.linkTo(member).ok = err == nil
			if err == nil {
				result.responses++
			}
			for _, key := range marks {
				result.marks[key] = true
			}
		})
	}
	calls.Wait()
	result.missing = len(result.Others) - result.responses

	t.mu.Lock()
	defer t.mu.Unlock()
	if ctx.Err() == nil {
		t.unanswered = result.responses == 0
		t.notePlacement(result.Placement)
	}
	return result
}

// syncWith exchanges pages of changes with one replica until both are up to date, and returns its marks.
func (t *Tenant) syncWith(ctx context.Context, member string) (marks []string, _ error) {
	for range maxPages {
		t.mu.Lock()
		before := *t.linkTo(member)
		changes, last := t.store.Changes(before.pushed, pageBytes)
		pushedAll := last == t.store.Sequence()
		t.mu.Unlock()

		callCtx, cancel := context.WithTimeout(ctx, PeerTimeout)
		response, err := t.m.peers.Exchange(callCtx, member, Request{t.id, changes, before.pulled})
		cancel()
		if err != nil {
			return nil, err
		}

		t.mu.Lock()
		l, unchanged := t.linkTo(member), last == t.store.Sequence()
		t.mergeUnverified(response.Changes)
		if unchanged {
			last = t.store.Sequence() // The other replica does not need its own changes.
		}
		if l.pulled.Session != response.Cursor.Session {
			l.pulled, l.pushed = response.Cursor, 0
		}
		l.pulled.Sequence = max(l.pulled.Sequence, response.Cursor.Sequence)
		restarted := before.pushed > 0 && before.pulled.Session != response.Cursor.Session
		if !restarted {
			l.pushed = max(l.pushed, last)
		}
		t.mu.Unlock()

		if pushedAll && !restarted && !response.More {
			return response.Marks, nil
		}
	}
	return nil, errBusy
}

func (t *Tenant) push(ctx context.Context) { t.sync(ctx) }

// updateReplicas runs a push that is still scheduled.
func (t *Tenant) updateReplicas(ctx context.Context) {
	t.mu.Lock()
	scheduled := !t.pushJob.at.IsZero()
	t.mu.Unlock()
	if scheduled {
		t.push(ctx)
	}
}

// catchUp merges the changes of the other replicas. If a ruler is unreachable, it also reads the bucket,
// where the other side of a partition records its changes.
func (t *Tenant) catchUp(ctx context.Context) syncResult {
	result := t.sync(ctx)
	if result.Degraded || result.missing > 0 {
		t.refreshFromBucket(ctx)
	}
	return result
}

// Refresh merges the changes that other replicas have accepted, as far as they can be reached. It returns the
// errors of Manager.Open.
func (t *Tenant) Refresh(ctx context.Context) error {
	t.catchUp(ctx)
	t.mu.Lock()
	complete := t.store.Complete()
	t.mu.Unlock()
	if !complete {
		t.refreshFromBucket(ctx)
	}
	return t.checkNotDeleting()
}
