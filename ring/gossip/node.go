// Package gossip maintains this process's membership in the cluster. It uses hashicorp/memberlist
// to exchange ring entries, each of which describes one member. Package ring defines the entries
// and uses them to assign series to ingesters. A member writes only its own entry, unless it is
// marking another member as removed.
//
// [New] creates a [Node], which represents this process. Once started, the node is in state JOINING
// until [Node.Activate] makes it ACTIVE. [Node.Ring] returns the current ring, and [Node.Update]
// changes the node's own entry. The node saves its identity and a copy of the ring on disk, so that
// it can detect replaced or rolled-back disks and duplicate instance IDs.
//
// A manifest is the versioned list of a tenant's blocks and series deletions in the bucket.
package gossip

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/ring"
)

const (
	// tickInterval is how often the node checks for due periodic work. Placement changes are
	// published immediately and do not wait for a tick.
	tickInterval = 250 * time.Millisecond
	// saveInterval is the minimum time between routine writes of the ring entries to disk. The
	// longer beatSaveInterval applies if only heartbeats have changed. After a restart, a saved
	// heartbeat may be outdated by that much, which the check for removing a crashed member
	// tolerates.
	saveInterval     = 5 * time.Second
	beatSaveInterval = 15 * time.Second
	// forgetInterval is how often the node checks whether unreachable members can be safely removed
	// from the ring.
	forgetInterval = time.Minute
	// streamTimeout is the timeout of gossip TCP connections.
	streamTimeout = 5 * time.Second
	leaveTimeout  = time.Second
)

// Instance describes this process to the cluster.
type Instance struct {
	// ID is the instance ID, which stays the same across restarts and disk replacements. Roles are
	// the components that the process runs.
	ID    string
	Roles []ring.Role
	// Zone is the availability zone, or "" if zones are not configured.
	Zone string
	// StorageID identifies the data directory.
	StorageID string
	// BootID identifies the current boot of the machine. It is set only for an ingester that can
	// lose unsynced samples in a power failure.
	BootID string
	// WasInRing is true if an ingester has used the data directory, so the state files of the node must exist.
	WasInRing bool
	// Address and HTTPAddress are the gRPC and HTTP listen addresses. An empty or unspecified host
	// is replaced by the advertised gossip host.
	Address, HTTPAddress string
	// Version and Features are announced as the fields of ring.Member with the same names.
	Version  string
	Features []version.Feature

	// Clock detects clock skew from the heartbeat times of other members. While it reports skew,
	// unreachable members are not removed from the ring automatically. It may be nil.
	Clock Clock
	// NewClusterID returns the ID for a new cluster that starts with this ingester. The ID comes
	// from the bucket, which all of the first ingesters share. It is nil for other members.
	NewClusterID func(ctx context.Context) (string, error)

	// Transport and LookupIP replace the network and the resolver of the machine if they are set.
	Transport memberlist.Transport
	LookupIP  func(ctx context.Context, network, host string) ([]net.IP, error)
}

// Node represents this process as a cluster member and holds its view of the ring. It is safe for
// concurrent use.
type Node struct {
	cfg           Config
	instance      Instance
	isIngester    bool // true for an ingester, which needs an ordinal
	claimsOrdinal bool // true for an ingester whose instance ID does not end in an ordinal
	dir           string
	now           func() time.Time
	log           *slog.Logger
	metrics       *metrics
	service       *service.Service
	// onManifest is called with manifest versions that other members announce. It may be nil.
	onManifest func(tenantID string, version uint64)

	ring  atomic.Pointer[ring.Ring]
	list  atomic.Pointer[memberlist.Memberlist] // nil until the service has started
	queue *queues
	name  string // memberlist node name, unique to this run
	nodes nodes
	// clusterID points to the cluster ID, which is "" while unknown. The pointer is never nil.
	clusterID atomic.Pointer[string]
	// writable is true if the member is past JOINING and its announcements are not suspended.
	writable atomic.Bool
	// lastJoin is the result of the latest join round. It is nil until the first round has
	// finished.
	lastJoin atomic.Pointer[joinResult]

	// cancel and running control the background goroutines. The stopping method waits for them.
	cancel  context.CancelFunc
	running sync.WaitGroup
	port    int    // gossip listen port, set by starting
	address string // advertised gossip address, set by starting
	// joined is closed when another member has been reached or the first join round has finished.
	joined             chan struct{}
	activationDeferred chan struct{} // closed to hand activation over to activateLater
	taskReady          chan struct{} // wakes runTasks
	rejoined           chan struct{} // wakes reactivate

	manifestMtx sync.Mutex
	manifests   map[string]uint64 // latest broadcast manifest version per tenant

	mtx          sync.Mutex
	table        *ring.Table
	member       ring.Member
	id           identity
	host         string // advertised host
	stopped      bool
	notAnnounced string // reason why announcements are suspended, or ""
	knownEpoch   uint64 // highest epoch of this data directory's earlier runs that is accounted for
	rollbacks    int    // number of disk rollbacks detected in this run
	founder      bool   // true if the cluster ID came from the bucket and no member has been met since
	leftCluster  string // ID of the cluster that this data directory has left, or ""
	// conflicting is an unresolved entry of another run or process with this instance ID.
	conflicting       *ring.Member
	replaced          map[string]ring.Entry // undelivered evidence of data loss; see noteReplaced
	peers             map[string]string
	callers           map[string]int // incoming connections per cluster ID while clusterID is unknown
	problems          map[string]problem
	changed           chan struct{} // closed at the next placement change
	urgent            bool          // a member that may hold samples has not been saved yet
	unsaved           bool          // the table has unsaved changes other than heartbeats
	unsavedHeartbeats bool          // the table has unsaved heartbeats
	unpublished       bool          // the table has changes that the published ring lacks
	savedCounter      uint64        // highest Counter of the current epoch that is on disk
	last              struct{ beat, save, forget, publish time.Time }
}

// New validates the configuration and returns a Node that stores its state files in dir. Until the
// node's Service is started, the node does no I/O and its ring is empty. The "now" argument is
// time.Now, except in tests.
func New(cfg Config, rings ring.Config, self Instance, dir string, now func() time.Time, log *slog.Logger,
	reg prometheus.Registerer,
) (*Node, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if self.ID == "" || self.StorageID == "" {
		return nil, errors.New(
			"cannot create ring member: the instance ID and the ID of the data directory must not be empty")
	}
	if self.LookupIP == nil {
		self.LookupIP = net.DefaultResolver.LookupIP
	}

	n := &Node{
		cfg:                cfg,
		instance:           self,
		dir:                dir,
		now:                now,
		log:                log,
		name:               self.ID + runSeparator + rand.Text()[:10],
		joined:             make(chan struct{}),
		activationDeferred: make(chan struct{}),
		taskReady:          make(chan struct{}, 1),
		rejoined:           make(chan struct{}, 1),
		table:              ring.NewTable(),
		peers:              map[string]string{},
		callers:            map[string]int{},
		manifests:          map[string]uint64{},
		replaced:           map[string]ring.Entry{},
		problems:           map[string]problem{},
		changed:            make(chan struct{}),
	}
	n.ring.Store(ring.New(rings, nil, now()))
	n.clusterID.Store(new(string))
	n.isIngester = slices.Contains(self.Roles, ring.RoleIngester)
	n.claimsOrdinal = n.isIngester && OrdinalFromID(self.ID) == ring.NoOrdinal
	n.queue = newQueues(n.size)
	n.metrics = newMetrics(reg, n)
	n.service = service.NewService("ring", service.Phases{
		Starting: n.starting, Running: nil, Stopping: n.stopping,
	})
	return n, nil
}

// Service returns the service that gossips with the other ring members. After the service starts,
// this member stays in the JOINING state until Activate is called.
func (n *Node) Service() *service.Service { return n.service }

// Ring returns this process's current view of the ring. It is never nil.
func (n *Node) Ring() *ring.Ring { return n.ring.Load() }

// Changed returns a channel that is closed when the assignment of series to ingesters next changes.
// To avoid missing a change, call Changed first and Node.Ring second.
func (n *Node) Changed() <-chan struct{} {
	n.mtx.Lock()
	defer n.mtx.Unlock()
	return n.changed
}

// Self returns this member's current ring entry.
func (n *Node) Self() ring.Member {
	n.mtx.Lock()
	defer n.mtx.Unlock()
	return n.member
}

// Update calls fn to modify this member's ring entry, and gossips the result. It does nothing
// unless the node's service is running.
//
// fn cannot change the fields that the node manages itself: Epoch, Counter, Fresh, LostBefore and
// the fields that identify the member.
func (n *Node) Update(fn func(m *ring.Member)) {
	n.mtx.Lock()
	defer n.mtx.Unlock()
	if n.member.ID == "" || n.stopped {
		return
	}

	m := n.member
	fn(&m)
	m.ID, m.StorageID, m.Registered = n.member.ID, n.member.StorageID, n.member.Registered
	m.Epoch, m.Counter, m.Fresh, m.LostBefore = n.member.Epoch, n.member.Counter, n.member.Fresh, n.member.LostBefore
	m.Address, m.HTTPAddress = withHost(m.Address, n.host), withHost(m.HTTPAddress, n.host)

	resumes := m.State == ring.Active && n.member.State == ring.ReadOnly
	n.member = m
	if resumes && !n.id.Served { // The cluster forgot this ingester while it was READ_ONLY.
		n.leaveActiveState()
	}
	n.announce()
}

// Identity returns a string that changes if this ring member gets a different data directory,
// instance ID or zone. See ring.Member.Identity.
func (n *Node) Identity() string {
	m := ring.Member{ID: n.instance.ID, Zone: n.instance.Zone, StorageID: n.instance.StorageID}
	return m.Identity()
}

// CheckWritable returns an error if this ingester must reject writes from other processes. That is
// the case while it is JOINING, or while another process owns its instance ID. Queriers would not
// read samples that it accepted in these states.
func (n *Node) CheckWritable() error {
	if n.writable.Load() {
		return nil
	}
	return errkind.New(errkind.Unavailable, "ingester %s is not accepting writes: %s", n.instance.ID, n.NotActive())
}

// Forgotten returns the IDs of the members that were removed from the ring after becoming
// unreachable.
func (n *Node) Forgotten() []string { return n.Ring().Forgotten() }

// Digest returns a hash of this member's view of the ring, which queriers use to detect that their
// own view is outdated. See ring.Ring.Digest.
func (n *Node) Digest() uint64 { return n.Ring().Digest() }

// LocalState returns the encoded ring table, which another member can pass to MergeRemoteState.
func (n *Node) LocalState() []byte { return (&delegate{n: n}).LocalState(false) }

// MergeRemoteState updates the local ring with the state that another member's LocalState method
// returned. It lets two members synchronize their rings if gossip between them does not work.
func (n *Node) MergeRemoteState(state []byte) {
	n.receive(state)
	n.mtx.Lock()
	defer n.mtx.Unlock()
	if n.unpublished {
		n.publish()
	}
}

// Isolated reports whether the ring has other ingesters and none of them has sent a heartbeat
// within the heartbeat timeout.
func (n *Node) Isolated() bool {
	r, now, hasPeers := n.Ring(), n.now(), false
	for _, m := range r.Ingesters() {
		if m.ID == n.instance.ID {
			continue
		}
		hasPeers = true
		if r.HeartbeatFresh(m, now) {
			return false
		}
	}
	return hasPeers
}

// staleHeartbeatAge is how long an ingester's heartbeats may be missing before it is contacted
// directly over gRPC. The ingester may be healthy even though gossip does not reach it. The value
// must be well below 30 minutes, after which an unreachable ingester may be removed from the ring
// automatically.
const staleHeartbeatAge = 5 * time.Minute

// StaleIngesters returns the writable ingesters whose last heartbeat arrived more than 5 minutes
// ago. The caller must try to synchronize the ring with them over gRPC.
//
// Such an ingester may be cut off from gossip but still accept writes. Without the synchronization,
// the cluster would remove it from the ring and overlook the samples that it accepted after its
// last heartbeat.
//
// The result also includes the ingesters to which gossip has not delivered evidence of data loss.
func (n *Node) StaleIngesters() (stale []ring.Member) {
	n.mtx.Lock()
	defer n.mtx.Unlock()
	since := n.now().Add(-staleHeartbeatAge).UnixMilli()
	for _, m := range n.Ring().Ingesters() {
		_, undelivered := n.replaced[m.ID]
		if undelivered || m.ID != n.instance.ID && m.Writable() && m.Seen < since {
			stale = append(stale, m)
		}
	}
	return stale
}

// starting loads the node's state files, opens the gossip listeners and announces the member as
// JOINING. It does not wait for other members.
func (n *Node) starting(ctx context.Context) error {
	if err := n.load(); err != nil {
		return err
	}
	conf, err := n.memberlistConfig()
	if err != nil {
		return err
	}

	runCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	n.cancel = cancel
	list, err := createMemberlist(runCtx, conf, n.metrics)
	if err != nil {
		cancel()
		return fmt.Errorf("start gossip on %s: %w", n.cfg.BindAddress, err)
	}

	n.port, n.address = conf.BindPort, net.JoinHostPort(conf.AdvertiseAddr, strconv.Itoa(conf.AdvertisePort))
	n.list.Store(list)
	n.mtx.Lock()
	n.announce()
	n.mtx.Unlock()
	n.log.Info("gossip started", "address", n.address, "instance", n.instance.ID, "epoch", n.Self().Epoch)

	for _, work := range []func(context.Context){n.tick, n.join, n.runTasks, n.activateLater, n.reactivate} {
		n.running.Go(func() { work(runCtx) })
	}
	return nil
}

// stopping saves the node's state and shuts down gossip. The node leaves the ring, unless it is an
// ingester that still has samples on its disk.
func (n *Node) stopping(error) error {
	list := n.list.Load()
	if list == nil {
		return nil
	}
	n.cancel()
	n.running.Wait()

	n.mtx.Lock()
	if n.notAnnounced == "" && n.member.State != ring.Left &&
		(!n.member.Has(ring.RoleIngester) || !n.member.HoldsData()) {
		n.member.State = ring.Left
		n.announce()
	}
	n.mtx.Unlock()

	err := n.saveTable()
	n.mtx.Lock()
	n.announce() // Announce the updated SavedCounter.
	n.stopped = true
	err = errors.Join(err, n.saveIdentity(func(id *identity) { id.BootID = "" }))
	n.mtx.Unlock()

	if leaveErr := list.Leave(leaveTimeout); leaveErr != nil { // Pending messages are sent while Leave waits.
		n.log.Debug("no member confirmed the leave message", "err", leaveErr)
	}
	return errors.Join(err, list.Shutdown())
}

// tick calls runDueTasks periodically until ctx ends.
func (n *Node) tick(ctx context.Context) {
	for range service.Ticks(ctx, service.Schedule{Interval: min(tickInterval, n.cfg.HeartbeatInterval)}) {
		n.runDueTasks()
	}
}

// runDueTasks performs each periodic task whose interval has passed: sending a heartbeat, updating
// the ring snapshot, removing dead members from the ring, and saving the ring entries to disk.
func (n *Node) runDueTasks() {
	now := n.now()
	n.mtx.Lock()
	beat := now.Sub(n.last.beat) >= n.beatInterval()
	n.mtx.Unlock()
	if beat {
		n.heartbeat()
	}

	n.mtx.Lock()
	// A large cluster has new heartbeats at every tick, and publishing costs time for each member.
	if n.unpublished && n.table.Len() <= maxSmallCluster || now.Sub(n.last.publish) >= time.Second {
		n.publish()
	}
	n.checkProblems(now)

	forget := now.Sub(n.last.forget) >= forgetInterval
	if forget {
		n.last.forget = now
		n.unsaved = n.table.Expire(now) > 0 || n.unsaved
		maps.DeleteFunc(n.peers, func(id, _ string) bool { // Drop the addresses of former members.
			m, ok := n.Ring().Get(id)
			return !ok || m.State == ring.Left
		})
	}

	n.clearLoss()
	sinceSave := now.Sub(n.last.save)
	save := n.urgent || n.unsaved && sinceSave >= saveInterval || n.unsavedHeartbeats && sinceSave >= beatSaveInterval
	n.mtx.Unlock()

	if forget {
		n.forgetProven(now)
	}
	if save {
		if err := n.saveTable(); err != nil {
			n.log.Error("saving the ring table (member list) to disk failed", "err", err)
		}
	}
}

// announce gossips this member's current state and a new heartbeat to the rest of the cluster. It
// sends nothing while an older process is using the same instance ID. The caller must hold n.mtx.
func (n *Node) announce() {
	n.last.beat = n.now()
	n.writable.Store(n.notAnnounced == "" && n.member.State != ring.Joining)
	if n.notAnnounced != "" || n.stopped {
		return
	}

	n.member.Counter++
	n.member.Unintroduced = n.isIngester && !n.id.Served && n.member.State == ring.Joining
	n.member.SavedCounter = n.savedCounter
	n.member.Heartbeat = n.last.beat.UnixMilli()
	n.member.Seen = n.member.Heartbeat
	n.member.Interval = n.stretchedInterval().Milliseconds()
	n.merge(ring.MemberEntry(n.member))
}

// merge applies ring entries, either received or created by this member, to the local copy of the
// ring. It gossips the entries that are new. A change that affects where series are stored is
// visible through Node.Ring immediately. The caller must hold n.mtx.
func (n *Node) merge(entries ...ring.Entry) {
	for _, e := range entries {
		old, known := n.table.Get(e.ID())
		now := n.now()
		if len(ring.Merge(n.table, now, e)) == 0 {
			continue
		}

		n.broadcast(e, !known || movesPlacement(&old, &e))
		if known {
			n.noteReplaced(&old, &e)
		}

		// If the previous heartbeat of a running member arrived in time, this one was not delayed for long.
		due := now.Add(-time.Duration(old.Member.Interval) * time.Millisecond)
		if n.instance.Clock != nil && e.ID() != n.instance.ID && n.nodes.live(&e.Member) &&
			n.Ring().HeartbeatFresh(old.Member, due) {
			n.instance.Clock.Observe("member "+e.ID(), time.UnixMilli(e.Member.Heartbeat), now, false)
		}

		n.unsavedHeartbeats, n.unpublished = true, true
		if !known || movesPlacement(&old, &e) {
			n.unsaved = true
			n.urgent = n.urgent || e.Member.HoldsData() && !(known && old.Member.HoldsData())
			n.publish()
		}
	}
}

// movesPlacement reports whether the new ring entry e of a member changes how writes or queries are
// routed, compared with its previous entry old. It returns false for a plain heartbeat. A new run
// counts even if it reuses an epoch, because the ring digest and sendReplaced depend on the run ID.
func movesPlacement(old, e *ring.Entry) bool {
	a, b := old.Member, e.Member
	return (old.Forgotten == nil) != (e.Forgotten == nil) || a.State != b.State || a.Epoch != b.Epoch ||
		a.Fresh != b.Fresh || a.Ordinal != b.Ordinal || a.Zone != b.Zone || a.Address != b.Address ||
		old.LostBefore() != e.LostBefore() || a.RunID != b.RunID
}

// publish rebuilds the ring snapshot that Node.Ring returns from the gossiped member entries. The
// caller must hold n.mtx.
func (n *Node) publish() {
	n.unpublished, n.last.publish = false, n.now()
	old := n.Ring()
	next := old.Next(n.markReachable(n.table.Entries()), n.last.publish)
	n.ring.Store(next)
	if old.Version() != next.Version() {
		close(n.changed)
		n.changed = make(chan struct{})
	}
	n.metrics.observe(n, next, n.last.publish)
}

// size returns the number of live memberlist nodes, including this one.
func (n *Node) size() int {
	list := n.list.Load()
	if list == nil {
		return 1
	}
	return list.NumMembers()
}
