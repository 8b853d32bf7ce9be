// Package gossip maintains this process's membership in the cluster. It uses hashicorp/memberlist
// to exchange ring entries, each of which describes one member. Package ring defines the entries
// and uses them to assign series to ingesters. A member writes only its own entry, unless it is
// marking another member as removed.
//
// [New] creates a [Node], which represents this process. Once started, the node is in state JOINING.
// [Node.Ring] returns the current ring, and [Node.Update] changes the node's own entry. The node also
// passes on the membership record, which only package ingester/membership changes.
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

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/record"
)

const (
	// tickInterval is how often the node checks for due periodic work. Placement changes are
	// published immediately and do not wait for a tick.
	tickInterval = 250 * time.Millisecond
	// saveInterval is the minimum time between routine writes of the ring entries to disk. The
	// longer beatSaveInterval applies if only heartbeats have changed.
	saveInterval     = 5 * time.Second
	beatSaveInterval = 15 * time.Second
	// expireInterval is how often the node removes expired entries.
	expireInterval = time.Minute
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
	// Record is the membership record that an ingester has stored, or nil.
	Record *record.Record
	// Address and HTTPAddress are the gRPC and HTTP listen addresses. An empty or unspecified host
	// is replaced by the advertised gossip host.
	Address, HTTPAddress string
	// Version is the release, which is only displayed. The node rejects members with another Protocol.
	Version  string
	Protocol int

	// Clock detects clock skew from the heartbeat times of other members. It may be nil.
	Clock Clock

	// Transport and LookupIP replace the network and the resolver of the machine if they are set.
	Transport memberlist.Transport
	LookupIP  func(ctx context.Context, network, host string) ([]net.IP, error)
}

// Node represents this process as a cluster member and holds its view of the ring. It is safe for
// concurrent use.
type Node struct {
	cfg        Config
	instance   Instance
	isIngester bool
	factor     int // the configured replication factor
	dir        string
	now        func() time.Time
	log        *slog.Logger
	metrics    *metrics
	service    *service.Service
	// onManifest is called with manifest versions that other members announce. It may be nil.
	onManifest func(tenantID string, version uint64)

	ring  atomic.Pointer[ring.Ring]
	list  atomic.Pointer[memberlist.Memberlist] // nil until the service has started
	queue *queues
	name  string // memberlist node name, unique to this run
	nodes nodes
	// clusterID points to the cluster ID, which is "" while unknown. The pointer is never nil.
	clusterID atomic.Pointer[string]
	// suspended is true while notAnnounced is set.
	suspended atomic.Bool
	// lastJoin is the result of the latest join round. It is nil until the first round has
	// finished.
	lastJoin atomic.Pointer[joinResult]

	// cancel and running control the background goroutines. The stopping method waits for them.
	cancel  context.CancelFunc
	running sync.WaitGroup
	port    int    // gossip listen port, set by starting
	address string // advertised gossip address, set by starting
	// joined is closed when another member has been reached or the first join round has finished.
	joined         chan struct{}
	taskReady      chan struct{} // wakes runTasks
	clusterChanged chan struct{} // wakes join

	manifestMtx sync.Mutex
	manifests   map[string]uint64 // latest broadcast manifest version per tenant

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
	peers             map[string]string
	callers           map[string]int // incoming connections per cluster ID while clusterID is unknown
	problems          map[string]problem
	changed           chan struct{} // see Changed
	unsaved           bool          // the table has unsaved changes other than heartbeats
	unsavedHeartbeats bool          // the table has unsaved heartbeats
	newReports        bool          // the table has reports that the published ring lacks
	unpublished       bool          // the table has changes that the published ring lacks
	last              struct{ beat, save, expire, publish time.Time }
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
		cfg:            cfg,
		instance:       self,
		factor:         rings.ClusterFactor(),
		dir:            dir,
		now:            now,
		log:            log,
		name:           self.ID + runSeparator + rand.Text()[:10],
		joined:         make(chan struct{}),
		taskReady:      make(chan struct{}, 1),
		clusterChanged: make(chan struct{}, 1),
		table:          ring.NewTable(),
		peers:          map[string]string{},
		callers:        map[string]int{},
		manifests:      map[string]uint64{},
		problems:       map[string]problem{},
		changed:        make(chan struct{}),
	}
	n.ring.Store(ring.New(rings, nil, nil, now()))
	n.clusterID.Store(new(string))
	n.isIngester = slices.Contains(self.Roles, ring.RoleIngester)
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

// Changed returns a channel that is closed at the next change of the placement, the membership record
// or the report of an ingester. To avoid missing a change, call Changed first and Node.Ring second.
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
// fn cannot change the fields that the node manages itself: Epoch, Counter and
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
	m.Epoch, m.Counter = n.member.Epoch, n.member.Counter
	m.Address, m.HTTPAddress = withHost(m.Address, n.host), withHost(m.HTTPAddress, n.host)

	changed := m.State != n.member.State || m.Report != n.member.Report
	n.member = m
	n.announce()
	if changed { // Schedule an early heartbeat, because gossip occasionally misses a member.
		n.last.beat = n.last.beat.Add(repeatAfter - n.beatInterval())
	}
}

// Identity returns a string that changes if this ring member gets a different data directory,
// instance ID or zone. See ring.Member.Identity.
func (n *Node) Identity() string {
	m := ring.Member{ID: n.instance.ID, Zone: n.instance.Zone, StorageID: n.instance.StorageID}
	return m.Identity()
}

// Suspended reports whether this process stays out of the ring, because another process has its instance ID.
func (n *Node) Suspended() bool { return n.suspended.Load() }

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

	for _, work := range []func(context.Context){n.tick, n.join, n.runTasks} {
		n.running.Go(func() { work(runCtx) })
	}
	return nil
}

// stopping saves the node's state and shuts down gossip. The node leaves the ring, unless it is an
// ingester whose disk is in the membership record.
func (n *Node) stopping(error) error {
	list := n.list.Load()
	if list == nil {
		return nil
	}
	n.cancel()
	n.running.Wait()

	n.mtx.Lock()
	if !n.isIngester || n.record.Find(n.instance.StorageID) == nil {
		n.member.State = ring.Left
	}
	n.announce()
	n.stopped = true
	n.mtx.Unlock()

	err := n.saveTable()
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
// the ring snapshot, removing expired entries, and saving the ring entries to disk.
func (n *Node) runDueTasks() {
	now := n.now()
	n.mtx.Lock()
	// A clock that was set back must not pause the periodic tasks.
	due := func(last time.Time, interval time.Duration) bool { return now.Sub(last).Abs() >= interval }
	if due(n.last.beat, n.beatInterval()) {
		n.announce()
	}

	// A large cluster has new heartbeats at every tick, and publishing costs time for each member.
	if n.unpublished && n.table.Len() <= maxSmallCluster || due(n.last.publish, time.Second) {
		n.publish()
	}
	n.checkProblems(now)

	if due(n.last.expire, expireInterval) {
		n.last.expire = now
		n.unsaved = n.table.Expire(now) > 0 || n.unsaved
		maps.DeleteFunc(n.peers, func(id, _ string) bool { // Drop the addresses of former members.
			m, ok := n.Ring().Get(id)
			return !ok || m.State == ring.Left
		})
	}

	save := n.unsaved && due(n.last.save, saveInterval) || n.unsavedHeartbeats && due(n.last.save, beatSaveInterval)
	n.mtx.Unlock()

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
	n.suspended.Store(n.notAnnounced != "")
	if n.notAnnounced != "" || n.stopped {
		return
	}

	n.member.Counter++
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

		reported := old.Member.Report != e.Member.Report
		n.newReports = n.newReports || reported
		n.broadcast(e, !known || reported || movesPlacement(&old, &e))

		// If the previous heartbeat of a running member arrived in time, this one was not delayed for long.
		due := now.Add(-time.Duration(old.Member.Interval) * time.Millisecond)
		if n.instance.Clock != nil && e.ID() != n.instance.ID && n.nodes.live(&e.Member) &&
			n.Ring().HeartbeatFresh(old.Member, due) {
			n.instance.Clock.Observe("member "+e.ID(), time.UnixMilli(e.Member.Heartbeat), now, false)
		}

		n.unsavedHeartbeats, n.unpublished = true, true
		if !known || movesPlacement(&old, &e) {
			n.unsaved = true
			n.publish()
		}
	}
}

// movesPlacement reports whether the new ring entry e of a member changes how writes or queries are
// routed, compared with its previous entry old. It returns false for a plain heartbeat.
func movesPlacement(old, e *ring.Entry) bool {
	a, b := old.Member, e.Member
	return a.State != b.State || a.Epoch != b.Epoch || a.Address != b.Address || a.RunID != b.RunID
}

// publish rebuilds the ring snapshot that Node.Ring returns from the gossiped member entries. The
// caller must hold n.mtx.
func (n *Node) publish() {
	n.unpublished, n.last.publish = false, n.now()
	old := n.Ring()
	next := old.Next(n.record, n.markReachable(n.table.Entries()), n.last.publish)
	n.ring.Store(next)
	if old.Version() != next.Version() || old.Epoch() != next.Epoch() || n.newReports {
		n.newReports = false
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
