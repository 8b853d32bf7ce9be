package alertmanager

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/internal/timecmp"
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

// replicator exchanges the changes of a replica with the other replicas. replica.mu guards its fields.
type replicator struct {
	*replica

	storage *storage
	// session identifies this copy of the state, to which the sequence numbers of the store refer.
	session uint64

	links []*link
	// unanswered is true if no other replica responded to the last exchange.
	unanswered    bool
	isolatedSince time.Time
	pushJob       job
}

// link records which changes have been exchanged with another replica.
type link struct {
	member string
	pulled Cursor
	pushed uint64
	ok     bool // true if the last exchange succeeded
}

// linkTo returns the link to a replica, and creates it if necessary. The caller must hold r.mu.
func (r *replicator) linkTo(member string) *link {
	if i := slices.IndexFunc(r.links, func(l *link) bool { return l.member == member }); i >= 0 {
		return r.links[i]
	}
	r.links = append(r.links, &link{member: member})
	return r.links[len(r.links)-1]
}

// retryLinks schedules an exchange if any replica is new, or its last exchange failed. The caller must
// hold r.mu.
func (r *replicator) retryLinks(p Placement) {
	if slices.ContainsFunc(p.Others, func(member string) bool { return !r.linkTo(member).ok }) {
		r.pushJob.schedule(0)
	}
}

// notePlacement extends the hold while this replica is isolated. The caller must hold r.mu.
func (r *replicator) notePlacement(p Placement) {
	r.links = slices.DeleteFunc(r.links, func(l *link) bool { return !slices.Contains(p.Others, l.member) })
	if !p.Minority && (!r.unanswered || len(p.Others) == 0) {
		r.isolatedSince = time.Time{}
		return
	}
	if r.isolatedSince.IsZero() {
		r.isolatedSince = time.Now()
	}
	r.holdUntil = timecmp.Earlier(time.Now().Add(holdTime), r.isolatedSince.Add(maxIsolation))
}

// Exchange serves the request of another replica. It waits for neither the disk nor the bucket.
func (m *Manager) Exchange(request Request) (response Response, _ error) {
	t, err := m.acquire(request.Tenant)
	if err != nil {
		return response, err
	}
	defer t.Close()
	t.mu.Lock()
	defer t.mu.Unlock()
	response = t.replicator.serve(request)
	if t.sender.active != nil {
		response.Marks = t.sender.active.marks()
	}
	return response, nil
}

// serve merges the changes of a request, and returns those that follow its cursor. The caller must hold r.mu.
func (r *replicator) serve(request Request) (response Response) {
	if request.Cursor.Session != r.session {
		request.Cursor.Sequence = 0
		request.Changes.Complete = false // The earlier pages went to another copy.
	}
	response.Cursor.Session = r.session
	response.Changes, response.Cursor.Sequence = r.store.Changes(request.Cursor.Sequence, pageBytes)
	response.More = response.Cursor.Sequence < r.store.Sequence()
	r.storage.mergeUnverified(request.Changes)
	if !response.More {
		response.Cursor.Sequence = r.store.Sequence() // The caller does not need its own changes.
	}
	return response
}

// syncResult is the outcome of an exchange with all other replicas.
type syncResult struct {
	Placement

	responses, missing int
	marks              map[string]bool
}

// sync exchanges all changes with the other replicas.
func (r *replicator) sync(ctx context.Context) syncResult {
	result := syncResult{Placement: r.m.peers.Placement(r.id), marks: map[string]bool{}}
	var calls sync.WaitGroup
	for _, member := range result.Others {
		calls.Go(func() {
			marks, err := r.syncWith(ctx, member)
			if err != nil && ctx.Err() == nil {
				r.m.peerFailed(r.id, member, err)
			}

			r.mu.Lock()
			defer r.mu.Unlock()
			r.linkTo(member).ok = err == nil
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

	r.mu.Lock()
	defer r.mu.Unlock()
	if ctx.Err() == nil {
		r.unanswered = result.responses == 0
		r.notePlacement(result.Placement)
	}
	return result
}

// syncWith exchanges pages of changes with one replica until both are up to date, and returns its marks.
func (r *replicator) syncWith(ctx context.Context, member string) (marks []string, _ error) {
	for range maxPages {
		r.mu.Lock()
		before := *r.linkTo(member)
		changes, last := r.store.Changes(before.pushed, pageBytes)
		pushedAll := last == r.store.Sequence()
		r.mu.Unlock()

		callCtx, cancel := context.WithTimeout(ctx, PeerTimeout)
		response, err := r.m.peers.Exchange(callCtx, member, Request{r.id, changes, before.pulled})
		cancel()
		if err != nil {
			return nil, err
		}

		r.mu.Lock()
		l, unchanged := r.linkTo(member), last == r.store.Sequence()
		r.storage.mergeUnverified(response.Changes)
		if unchanged {
			last = r.store.Sequence() // The other replica does not need its own changes.
		}
		if l.pulled.Session != response.Cursor.Session {
			l.pulled, l.pushed = response.Cursor, 0
		}
		l.pulled.Sequence = max(l.pulled.Sequence, response.Cursor.Sequence)
		restarted := before.pushed > 0 && before.pulled.Session != response.Cursor.Session
		if !restarted {
			l.pushed = max(l.pushed, last)
		}
		r.mu.Unlock()

		if pushedAll && !restarted && !response.More {
			return response.Marks, nil
		}
	}
	return nil, errBusy
}

func (r *replicator) push(ctx context.Context) { r.sync(ctx) }

// updateReplicas runs a push that is still scheduled.
func (r *replicator) updateReplicas(ctx context.Context) {
	r.mu.Lock()
	scheduled := !r.pushJob.at.IsZero()
	r.mu.Unlock()
	if scheduled {
		r.push(ctx)
	}
}

// catchUp merges the changes of the other replicas. If a ruler is unreachable, it also reads the bucket,
// where the other side of a partition records its changes.
func (r *replicator) catchUp(ctx context.Context) syncResult {
	result := r.sync(ctx)
	if result.Degraded || result.missing > 0 {
		r.storage.refreshFromBucket(ctx)
	}
	return result
}
