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
	"log/slog"
	"net"
	"slices"
	"sync"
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

// process holds the settings and dependencies that all parts of a Node share. It does not change after New.
type process struct {
	cfg        Config
	instance   Instance
	isIngester bool
	now        func() time.Time
	log        *slog.Logger
	metrics    *metrics
}

// Node represents this process as a cluster member and holds its view of the ring. It is safe for
// concurrent use.
//
// Each part owns its state and its lock, and uses only the parts that are listed before it.
type Node struct {
	*process
	*transport
	*clusterIdentity
	*problemSet
	*manifestRelay
	*memberTable
	*joiner

	service *service.Service
	// cancel and running control the background goroutines. The stopping method waits for them.
	cancel  context.CancelFunc
	running sync.WaitGroup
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

	p := &process{
		cfg: cfg, instance: self, isIngester: slices.Contains(self.Roles, ring.RoleIngester), now: now, log: log,
	}
	network := &transport{process: p, name: self.ID + runSeparator + rand.Text()[:10], streamTimeout: streamTimeout}
	cluster := &clusterIdentity{process: p, clusterChanged: make(chan struct{}, 1)}
	problems := &problemSet{process: p, byKind: map[string]problem{}}
	queue := newQueues(network.size)
	members := &memberTable{
		process: p, network: network, cluster: cluster, problems: problems, queue: queue,
		factor: rings.ClusterFactor(), dir: dir, table: ring.NewTable(), peers: map[string]string{},
		taskReady: make(chan struct{}, 1), changed: make(chan struct{}),
	}
	n := &Node{
		process: p, transport: network, clusterIdentity: cluster, problemSet: problems, memberTable: members,
		manifestRelay: &manifestRelay{cluster: cluster, pending: queue.manifests, versions: map[string]uint64{}},
		joiner: &joiner{
			process: p, network: network, cluster: cluster, problems: problems, members: members,
			joined: make(chan struct{}), callers: map[string]int{},
		},
	}
	n.ring.Store(ring.New(rings, nil, nil, now()))
	n.clusterID.Store(new(string))
	n.metrics = newMetrics(reg, n)
	n.service = service.NewService("ring", service.Phases{
		Starting: n.starting, Running: nil, Stopping: n.stopping,
	})
	return n, nil
}

// Service returns the service that gossips with the other ring members. After the service starts,
// this member stays in the JOINING state until Activate is called.
func (n *Node) Service() *service.Service { return n.service }

// Identity returns a string that changes if this ring member gets a different data directory,
// instance ID or zone. See ring.Member.Identity.
func (n *Node) Identity() string {
	m := ring.Member{ID: n.instance.ID, Zone: n.instance.Zone, StorageID: n.instance.StorageID}
	return m.Identity()
}

// MergeRemoteState updates the local ring with the state that another member's LocalState method
// returned. It lets two members synchronize their rings if gossip between them does not work.
func (n *Node) MergeRemoteState(state []byte) {
	n.receive(state)
	n.publishChanges()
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
	conf, err := n.memberlistConfig(&delegate{n: n})
	if err != nil {
		return err
	}
	n.setHost(conf.AdvertiseAddr)

	runCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	n.cancel = cancel
	if err := n.open(runCtx, conf); err != nil {
		cancel()
		return err
	}
	n.announceStart()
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

	n.announceStop()
	err := n.saveTable()
	if leaveErr := list.Leave(leaveTimeout); leaveErr != nil { // Pending messages are sent while Leave waits.
		n.log.Debug("no member confirmed the leave message", "err", leaveErr)
	}
	return errors.Join(err, list.Shutdown())
}
