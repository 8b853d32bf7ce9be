// Package gossip owns how members of a cluster tell one another of themselves: the shell around package ring, on stock
// memberlist. It decides nothing about placement, and never writes another member's entry, except the tombstone of one
// that is forgotten. Read package ring next for what the entries mean, then docs/protocol.md for what is on the wire and
// on disk.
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
	"github.com/duramendb/duramen/ring"
)

const (
	// tickInterval is how often the node looks whether something is due. News that moves placement does not wait for it.
	tickInterval = 250 * time.Millisecond
	// saveInterval is how often the table is written to disk at most; beatSaveInterval when only heartbeats are new. The
	// proof that lets a crashed member be forgotten allows for its last heartbeat to be that much older than the truth.
	saveInterval     = 5 * time.Second
	beatSaveInterval = 15 * time.Second
	// forgetInterval is how often members that do not answer are looked at.
	forgetInterval = time.Minute
	// streamTimeout is how long a member may take to answer a connection.
	streamTimeout = 5 * time.Second
	leaveTimeout  = time.Second
)

// Instance describes this process to the cluster.
type Instance struct {
	// ID names the instance over restarts and new disks. Roles are what it does.
	ID    string
	Roles []ring.Role
	// Zone is "" when none is configured.
	Zone string
	// StorageID names the data directory.
	StorageID string
	// BootID names the run of the machine, for an ingester that may lose the last moment in a power cut; "" for others.
	BootID string
	// Address and HTTPAddress are those of the listeners. A host that is missing or stands for all addresses is replaced
	// by the one that is advertised for gossip.
	Address, HTTPAddress string
	Version              string
}

// Node is this process as a member of the cluster, and what it knows of the others. It is safe for concurrent use.
type Node struct {
	cfg      Config
	instance Instance
	ingests  bool // it is an ingester, and needs an ordinal
	claims   bool // which its ID does not say
	dir      string
	now      func() time.Time
	log      *slog.Logger
	metrics  *metrics
	service  *service.Service
	// onManifest is told of manifest versions that others have written; nil for none.
	onManifest func(tenantID string, version uint64)
	// transport is nil but in tests.
	transport memberlist.Transport

	ring  atomic.Pointer[ring.Ring]
	list  atomic.Pointer[memberlist.Memberlist] // nil before Starting
	queue *queues
	name  string // of this life in memberlist
	nodes nodes
	// clusterID is the identity of the cluster, "" while none is known; never nil.
	clusterID atomic.Pointer[string]
	// writable says that the member is ACTIVE, or was, and announces itself.
	writable atomic.Bool
	// lastJoin is what the last round of joining has led to; nil before the first is over.
	lastJoin atomic.Pointer[joinResult]

	// The goroutines of Starting, which Stopping waits for.
	cancel  context.CancelFunc
	running sync.WaitGroup
	port    int    // that is listened on, set by Starting
	address string // advertised for gossip, set by Starting
	// joined is closed when the first round of joining is over.
	joined    chan struct{}
	later     chan struct{} // closed when activateLater is to go on
	taskReady chan struct{} // wakes runTasks
	rejoined  chan struct{} // wakes reactivate

	manifestMtx sync.Mutex
	manifests   map[string]uint64 // the newest version of each tenant that others were told of

	mtx               sync.Mutex
	table             *ring.Table
	member            ring.Member
	id                identity
	host              string // advertised
	stopped           bool
	notAnnounced      string      // why the own entry is not announced; "" when it is
	previous          ring.Member // the own entry that the disk has of the life before this one
	knownEpoch        uint64      // the newest epoch that the disk knew of when this life began
	rollbacks         int         // how often another life of this storage was met that it did not know of
	founder           bool        // the identity is that of the bucket, and nobody was met since
	leftCluster       string      // the cluster that this storage has left, "" for none
	conflicting       *ring.Member
	replaced          map[string]ring.Entry // entries of earlier storages, which the instances are to be told of
	peers             map[string]string
	callers           map[string]int // how often members of each cluster have turned to this one while it knew none
	problems          map[string]problem
	changed           chan struct{} // closed at the next change of placement
	urgent            bool          // a member that may hold samples is not saved yet
	unsaved           bool          // changes
	unsavedHeartbeats bool          // heartbeats that are not saved
	unpublished       bool          // not yet published
	savedCounter      uint64        // the newest own Counter of this epoch that is on disk
	last              struct{ beat, save, forget, publish time.Time }
}

// New checks what it is given. Nothing happens before Service is started, and Ring is empty until then. dir is for the
// node's own files, now is time.Now but in tests.
func New(cfg Config, rings ring.Config, self Instance, dir string, now func() time.Time, log *slog.Logger,
	reg prometheus.Registerer,
) (*Node, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if self.ID == "" || self.StorageID == "" {
		return nil, errors.New("a member of a cluster needs an instance ID and a storage ID")
	}
	n := &Node{
		cfg: cfg, instance: self, dir: dir, now: now, log: log,
		name:   self.ID + runSeparator + rand.Text()[:10],
		joined: make(chan struct{}), later: make(chan struct{}), taskReady: make(chan struct{}, 1),
		rejoined: make(chan struct{}, 1),
		table:    ring.NewTable(), peers: map[string]string{}, callers: map[string]int{}, manifests: map[string]uint64{},
		replaced: map[string]ring.Entry{}, problems: map[string]problem{}, changed: make(chan struct{}),
	}
	n.ring.Store(ring.New(rings, nil, now()))
	n.clusterID.Store(new(string))
	n.ingests = slices.Contains(self.Roles, ring.RoleIngester)
	n.claims = n.ingests && OrdinalFromID(self.ID) == ring.NoOrdinal
	n.queue = newQueues(n.size)
	n.metrics = newMetrics(reg, n)
	n.service = service.NewService("ring", service.Phases{
		Starting: n.starting, Running: nil, Stopping: n.stopping,
	})
	return n, nil
}

// Service returns the node's life. Started, it gossips as a JOINING member; see Activate.
func (n *Node) Service() *service.Service { return n.service }

// Ring returns the cluster as it is known here now. It is never nil.
func (n *Node) Ring() *ring.Ring { return n.ring.Load() }

// Changed returns a channel that is closed at the next change of placement. Ask for it before reading the ring.
func (n *Node) Changed() <-chan struct{} {
	n.mtx.Lock()
	defer n.mtx.Unlock()
	return n.changed
}

// Self returns the own entry as it was last announced.
func (n *Node) Self() ring.Member {
	n.mtx.Lock()
	defer n.mtx.Unlock()
	return n.member
}

// Update changes the own entry and announces it. Identity, epoch and counter are not fn's to change. Before the service
// is started it is without effect.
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

// Identity names the samples that this member may hold, as ring.Member.Identity does.
func (n *Node) Identity() string {
	m := ring.Member{ID: n.instance.ID, Zone: n.instance.Zone, StorageID: n.instance.StorageID}
	return m.Identity()
}

// CheckWritable returns why writes of other processes are refused, nil when they are accepted. A member that is not ACTIVE
// would accept samples that no reader looks for here; so would one whose instance ID belongs to another process.
func (n *Node) CheckWritable() error {
	if n.writable.Load() {
		return nil
	}
	return errkind.New(errkind.Unavailable, "ingester %s takes no samples: %s", n.instance.ID, n.NotActive())
}

// Forgotten returns the IDs of the forgotten members, as ring.Ring.Forgotten does.
func (n *Node) Forgotten() []string { return n.Ring().Forgotten() }

// Digest is that of the ring.
func (n *Node) Digest() uint64 { return n.Ring().Digest() }

// LocalState returns all that is known of the members, for MergeRemoteState of another member of the cluster.
func (n *Node) LocalState() []byte { return (&delegate{n: n}).LocalState(false) }

// MergeRemoteState takes the LocalState of another member, as a full exchange of gossip does, for one that gossip does not reach.
func (n *Node) MergeRemoteState(state []byte) {
	n.receive(state)
	n.mtx.Lock()
	defer n.mtx.Unlock()
	if n.unpublished {
		n.publish()
	}
}

// Isolated reports that there are other ingesters, and that none was heard of within the heartbeat timeout.
func (n *Node) Isolated() bool {
	r, now, others := n.Ring(), n.now(), false
	for _, m := range r.Ingesters() {
		if m.ID == n.instance.ID {
			continue
		}
		if others = true; r.HeartbeatFresh(m, now) {
			return false
		}
	}
	return others
}

// longSilence is the age of the last heartbeat above which LongSilent returns an ingester. It must
// be well below the 30 minutes of silence that the proof for forgetting an ingester takes at least.
const longSilence = 5 * time.Minute

// LongSilent returns the writable ingesters whose last heartbeat arrived more than 5 minutes ago.
//
// The caller must try to exchange the ring with them. An ingester that is cut off from gossip alone
// still accepts writes. The cluster would otherwise forget it, on the assumption that it has accepted
// nothing since its last heartbeat.
func (n *Node) LongSilent() (silent []ring.Member) {
	since := n.now().Add(-longSilence).UnixMilli()
	for _, m := range n.Ring().Ingesters() {
		if m.ID != n.instance.ID && m.Writable() && m.Seen < since {
			silent = append(silent, m)
		}
	}
	return silent
}

// starting reads the node's files, opens its listeners, and begins to gossip as JOINING. It does not wait for others.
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
	list, err := createMemberlist(runCtx, conf)
	if err != nil {
		cancel()
		return fmt.Errorf("start gossip on %s: %w", n.cfg.BindAddress, err)
	}
	n.port, n.address = conf.BindPort, net.JoinHostPort(conf.AdvertiseAddr, strconv.Itoa(conf.AdvertisePort))
	n.list.Store(list)
	n.mtx.Lock()
	n.announce()
	n.mtx.Unlock()
	n.log.Info("gossiping", "address", n.address, "instance", n.instance.ID, "epoch", n.Self().Epoch)

	for _, work := range []func(context.Context){n.tick, n.join, n.runTasks, n.activateLater, n.reactivate} {
		n.running.Go(func() { work(runCtx) })
	}
	return nil
}

// stopping announces the end and stops the gossip. A member without samples becomes LEFT; an ingester keeps its entry, because
// its samples stay on disk.
func (n *Node) stopping(error) error {
	list := n.list.Load()
	if list == nil {
		return nil
	}
	n.cancel()
	n.running.Wait()
	n.mtx.Lock()
	if n.notAnnounced == "" && n.member.State != ring.Left && (!n.member.Has(ring.RoleIngester) || !n.member.HoldsData()) {
		n.member.State = ring.Left
		n.announce()
	}
	n.mtx.Unlock()
	err := n.saveTable()
	n.mtx.Lock()
	n.announce() // that it is saved
	n.stopped = true
	err = errors.Join(err, n.saveIdentity(func(id *identity) { id.BootID = "" }))
	n.mtx.Unlock()
	if leaveErr := list.Leave(leaveTimeout); leaveErr != nil { // meanwhile the last news goes out
		n.log.Debug("leave was not confirmed", "err", leaveErr)
	}
	return errors.Join(err, list.Shutdown())
}

// tick does what is due, until ctx ends.
func (n *Node) tick(ctx context.Context) {
	ticker := time.NewTicker(min(tickInterval, n.cfg.HeartbeatInterval))
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		n.due()
	}
}

func (n *Node) due() {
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
		maps.DeleteFunc(n.peers, func(id, _ string) bool { // of processes that are no longer members
			m, ok := n.Ring().Get(id)
			return !ok || m.State == ring.Left
		})
	}
	n.clearLoss()
	save := n.urgent || n.unsaved && now.Sub(n.last.save) >= saveInterval || n.unsavedHeartbeats && now.Sub(n.last.save) >= beatSaveInterval
	n.mtx.Unlock()
	if forget {
		n.forgetProven(now)
	}
	if save {
		if err := n.saveTable(); err != nil {
			n.log.Error("list of members not saved", "err", err)
		}
	}
}

// announce makes the own entry news. The caller holds the mutex.
func (n *Node) announce() {
	n.last.beat = n.now()
	n.writable.Store(n.notAnnounced == "" && n.member.State != ring.Joining)
	if n.notAnnounced != "" || n.stopped {
		return
	}
	n.member.Counter++
	n.member.Unintroduced = n.ingests && !n.id.Served && n.member.State == ring.Joining
	n.member.SavedCounter = n.savedCounter
	n.member.Heartbeat = n.last.beat.UnixMilli()
	n.member.Seen = n.member.Heartbeat
	n.member.Interval = n.stretchedInterval().Milliseconds()
	n.merge(ring.MemberEntry(n.member))
}

// merge takes entries into the table and passes on what is news. The caller holds the mutex.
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
		if n.cfg.Clock != nil && e.ID() != n.instance.ID && n.nodes.live(&e.Member) && n.Ring().HeartbeatFresh(old.Member, due) {
			n.cfg.Clock.Observe("member "+e.ID(), time.UnixMilli(e.Member.Heartbeat), now, false)
		}
		n.unsavedHeartbeats, n.unpublished = true, true
		if !known || movesPlacement(&old, &e) {
			n.unsaved = true
			n.urgent = n.urgent || e.Member.HoldsData() && !(known && old.Member.HoldsData())
			n.publish()
		}
	}
}

// movesPlacement reports whether the news is more than a heartbeat.
func movesPlacement(old, e *ring.Entry) bool {
	a, b := old.Member, e.Member
	return (old.Forgotten == nil) != (e.Forgotten == nil) || a.State != b.State || a.Epoch != b.Epoch ||
		a.Fresh != b.Fresh || a.Ordinal != b.Ordinal || a.Zone != b.Zone || a.Address != b.Address || a.LostBefore != b.LostBefore
}

// publish makes the table the ring that callers see. The caller holds the mutex.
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

// size is how many members memberlist sees, this one included.
func (n *Node) size() int {
	list := n.list.Load()
	if list == nil {
		return 1
	}
	return list.NumMembers()
}
