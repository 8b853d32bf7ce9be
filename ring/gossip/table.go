package gossip

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/record"
)

// memberTable holds the ring entries, including the entry of this process, and the membership record. It
// publishes them as a ring.Ring. It is safe for concurrent use.
type memberTable struct {
	*process

	network  *transport
	cluster  *clusterIdentity
	problems *problemSet
	queue    *queues
	factor   int // the configured replication factor
	dir      string

	ring atomic.Pointer[ring.Ring]
	// suspended is true while notAnnounced is set.
	suspended atomic.Bool
	taskReady chan struct{} // wakes runTasks

	mtx          sync.Mutex
	table        *ring.Table
	member       ring.Member
	id           identity
	host         string // advertised host
	stopped      bool
	notAnnounced string         // reason why announcements are suspended, or ""
	tableCluster string         // ID of the cluster to which table belongs, or ""
	record       *record.Record // nil if none is known
	pendingSince time.Time      // since when the record has had pending changes, or zero
	// conflicting is an unresolved entry of another run or process with this instance ID.
	conflicting       *ring.Member
	peers             map[string]string // last known gossip address by instance ID
	changed           chan struct{}     // see Changed
	unsaved           bool              // the table has unsaved changes other than heartbeats
	unsavedHeartbeats bool              // the table has unsaved heartbeats
	newReports        bool              // the table has reports that the published ring lacks
	unpublished       bool              // the table has changes that the published ring lacks
	last              struct{ beat, save, expire, publish time.Time }
}

// Ring returns this process's current view of the ring. It is never nil.
func (t *memberTable) Ring() *ring.Ring { return t.ring.Load() }

// Changed returns a channel that is closed at the next change of the placement, the membership record
// or the report of an ingester. To avoid missing a change, call Changed first and Node.Ring second.
func (t *memberTable) Changed() <-chan struct{} {
	t.mtx.Lock()
	defer t.mtx.Unlock()
	return t.changed
}

// Self returns this member's current ring entry.
func (t *memberTable) Self() ring.Member {
	t.mtx.Lock()
	defer t.mtx.Unlock()
	return t.member
}

// Update calls fn to modify this member's ring entry, and gossips the result. It does nothing
// unless the node's service is running.
//
// fn cannot change the fields that the node manages itself: Epoch, Counter and
// the fields that identify the member.
func (t *memberTable) Update(fn func(m *ring.Member)) {
	t.mtx.Lock()
	defer t.mtx.Unlock()
	if t.member.ID == "" || t.stopped {
		return
	}

	m := t.member
	fn(&m)
	m.ID, m.StorageID, m.Registered = t.member.ID, t.member.StorageID, t.member.Registered
	m.Epoch, m.Counter = t.member.Epoch, t.member.Counter
	m.Address, m.HTTPAddress = withHost(m.Address, t.host), withHost(m.HTTPAddress, t.host)

	changed := m.State != t.member.State || m.Report != t.member.Report
	t.member = m
	t.announce()
	if changed { // Schedule an early heartbeat, because gossip occasionally misses a member.
		t.last.beat = t.last.beat.Add(repeatAfter - t.beatInterval())
	}
}

// Suspended reports whether this process stays out of the ring, because another process has its instance ID.
func (t *memberTable) Suspended() bool { return t.suspended.Load() }

// Forget marks the entry of a dead member as LEFT. It rejects an ingester, which only the membership record
// can remove. If the member still runs, it announces itself again.
func (t *memberTable) Forget(id string) error {
	t.mtx.Lock()
	defer t.mtx.Unlock()
	t.publish()
	switch m, ok := t.Ring().Get(id); {
	case !ok || m.State == ring.Left:
		return errkind.New(errkind.NotFound, "member %q not found in the ring", id)
	case id == t.instance.ID || t.Ring().Alive(m, t.now()) || m.Has(ring.RoleIngester):
		return errkind.New(errkind.Unprocessable, "member %q is alive; stop it first, then remove it from the ring", id)
	default:
		t.log.Warn("member forgotten (removed from the ring) on operator request", "member", id)
		m.State = ring.Left
		m.Counter++
		t.merge(ring.MemberEntry(m))
		return nil
	}
}

// SetRecord adopts a membership record that comes from the bucket or the local disk, together with its
// cluster ID. It ignores an outdated record. The caller must not modify rec afterwards.
func (t *memberTable) SetRecord(rec *record.Record) {
	t.mtx.Lock()
	defer t.mtx.Unlock()
	if rec.Cluster != t.cluster.Cluster() {
		t.setCluster(rec.Cluster)
	}
	t.mergeRecord(rec)
}

// mergeRecord adopts rec, which may be nil, if it is a newer record of this cluster. The caller must hold t.mtx.
func (t *memberTable) mergeRecord(rec *record.Record) {
	if rec == nil || rec.Cluster != t.cluster.Cluster() || t.record != nil && rec.Epoch <= t.record.Epoch {
		return
	}
	if rec.Validate() != nil {
		t.metrics.dropped.WithLabelValues(reasonMalformed).Inc()
		return
	}
	t.record, t.unsaved = rec, true
	t.publish()
}

// switchCluster calls setCluster, unless the cluster ID is no longer the given old one.
func (t *memberTable) switchCluster(old, id string) {
	t.mtx.Lock()
	defer t.mtx.Unlock()
	if t.cluster.Cluster() == old {
		t.setCluster(id)
	}
}

// setCluster makes this member part of the cluster with the given ID. If it belonged to a different
// cluster before, it discards the members that it knew. The caller must hold t.mtx.
func (t *memberTable) setCluster(id string) {
	if t.tableCluster != "" && t.tableCluster != id {
		t.table, t.peers = ring.NewTable(), map[string]string{}
	}
	t.tableCluster, t.record = id, nil
	t.cluster.clusterID.Store(&id)
	t.log.Info("cluster ID adopted", "cluster", id)
	t.unsaved = true
	t.announce()
	t.publish()
	signal(t.cluster.clusterChanged)
}

// setHost fills in the advertised host in this member's gRPC and HTTP addresses.
func (t *memberTable) setHost(host string) {
	t.mtx.Lock()
	defer t.mtx.Unlock()
	t.host = host
	t.member.Address, t.member.HTTPAddress = withHost(t.instance.Address, host), withHost(t.instance.HTTPAddress, host)
}

func (t *memberTable) announceStart() {
	t.mtx.Lock()
	defer t.mtx.Unlock()
	t.announce()
}

// announceStop sends the last entry of this process.
func (t *memberTable) announceStop() {
	t.mtx.Lock()
	defer t.mtx.Unlock()
	if !t.isIngester || t.record.Find(t.instance.StorageID) == nil {
		t.member.State = ring.Left
	}
	t.announce()
	t.stopped = true
}

// tick calls runDueTasks periodically until ctx ends.
func (t *memberTable) tick(ctx context.Context) {
	for range service.Ticks(ctx, service.Schedule{Interval: min(tickInterval, t.cfg.HeartbeatInterval)}) {
		t.runDueTasks()
	}
}

// runDueTasks performs each periodic task whose interval has passed: sending a heartbeat, updating
// the ring snapshot, removing expired entries, and saving the ring entries to disk.
func (t *memberTable) runDueTasks() {
	now := t.now()
	t.mtx.Lock()
	// A clock that was set back must not pause the periodic tasks.
	due := func(last time.Time, interval time.Duration) bool { return now.Sub(last).Abs() >= interval }
	if due(t.last.beat, t.beatInterval()) {
		t.announce()
	}

	// A large cluster has new heartbeats at every tick, and publishing costs time for each member.
	if t.unpublished && t.table.Len() <= maxSmallCluster || due(t.last.publish, time.Second) {
		t.publish()
	}
	t.checkProblems(now)

	if due(t.last.expire, expireInterval) {
		t.last.expire = now
		t.unsaved = t.table.Expire(now) > 0 || t.unsaved
		maps.DeleteFunc(t.peers, func(id, _ string) bool { // Drop the addresses of former members.
			m, ok := t.Ring().Get(id)
			return !ok || m.State == ring.Left
		})
	}

	save := t.unsaved && due(t.last.save, saveInterval) || t.unsavedHeartbeats && due(t.last.save, beatSaveInterval)
	t.mtx.Unlock()

	if save {
		if err := t.saveTable(); err != nil {
			t.log.Error("saving the ring table (member list) to disk failed", "err", err)
		}
	}
}

// announce gossips this member's current state and a new heartbeat to the rest of the cluster. It
// sends nothing while an older process is using the same instance ID. The caller must hold t.mtx.
func (t *memberTable) announce() {
	t.last.beat = t.now()
	t.suspended.Store(t.notAnnounced != "")
	if t.notAnnounced != "" || t.stopped {
		return
	}

	t.member.Counter++
	t.member.Heartbeat = t.last.beat.UnixMilli()
	t.member.Seen = t.member.Heartbeat
	t.member.Interval = t.stretchedInterval().Milliseconds()
	t.merge(ring.MemberEntry(t.member))
}

// merge applies ring entries, either received or created by this member, to the local copy of the
// ring. It gossips the entries that are new. A change that affects where series are stored is
// visible through Node.Ring immediately. The caller must hold t.mtx.
func (t *memberTable) merge(entries ...ring.Entry) {
	for _, e := range entries {
		old, known := t.table.Get(e.ID())
		now := t.now()
		if len(ring.Merge(t.table, now, e)) == 0 {
			continue
		}

		reported := old.Member.Report != e.Member.Report
		t.newReports = t.newReports || reported
		t.broadcast(e, !known || reported || movesPlacement(&old, &e))

		// If the previous heartbeat of a running member arrived in time, this one was not delayed for long.
		due := now.Add(-time.Duration(old.Member.Interval) * time.Millisecond)
		if t.instance.Clock != nil && e.ID() != t.instance.ID && t.network.nodes.live(&e.Member) &&
			t.Ring().HeartbeatFresh(old.Member, due) {
			t.instance.Clock.Observe("member "+e.ID(), time.UnixMilli(e.Member.Heartbeat), now, false)
		}

		t.unsavedHeartbeats, t.unpublished = true, true
		if !known || movesPlacement(&old, &e) {
			t.unsaved = true
			t.publish()
		}
	}
}

// movesPlacement reports whether the new ring entry e of a member changes how writes or queries are
// routed, compared with its previous entry old. It returns false for a plain heartbeat.
func movesPlacement(old, e *ring.Entry) bool {
	a, b := old.Member, e.Member
	return a.State != b.State || a.Epoch != b.Epoch || a.Address != b.Address || a.RunID != b.RunID
}

func (t *memberTable) publishNow() {
	t.mtx.Lock()
	defer t.mtx.Unlock()
	t.publish()
}

// publishChanges publishes the ring if the table has changed.
func (t *memberTable) publishChanges() {
	t.mtx.Lock()
	defer t.mtx.Unlock()
	if t.unpublished {
		t.publish()
	}
}

// publish rebuilds the ring snapshot that Node.Ring returns from the gossiped member entries. The
// caller must hold t.mtx.
func (t *memberTable) publish() {
	t.unpublished, t.last.publish = false, t.now()
	old := t.Ring()
	next := old.Next(t.record, t.markReachable(t.table.Entries()), t.last.publish)
	t.ring.Store(next)
	if old.Version() != next.Version() || old.Epoch() != next.Epoch() || t.newReports {
		t.newReports = false
		close(t.changed)
		t.changed = make(chan struct{})
	}
	t.metrics.observe(t.network, next, t.last.publish)
}
