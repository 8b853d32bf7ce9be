package gossip

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/ring"
)

// transport connects this process to the other members through memberlist. It knows which processes are alive,
// but nothing about ring entries. It is safe for concurrent use.
type transport struct {
	*process

	name          string                                // memberlist node name, unique to this run
	streamTimeout time.Duration                         // of TCP connections
	list          atomic.Pointer[memberlist.Memberlist] // nil until the service has started
	nodes         nodes
	// open sets these fields.
	port    int    // gossip listen port
	address string // advertised gossip address
}

// open starts memberlist. Outgoing connections are closed when ctx ends.
func (t *transport) open(ctx context.Context, conf *memberlist.Config) error {
	list, err := createMemberlist(ctx, conf, t.metrics)
	if err != nil {
		return fmt.Errorf("start gossip on %s: %w", t.cfg.BindAddress, err)
	}
	t.port, t.address = conf.BindPort, net.JoinHostPort(conf.AdvertiseAddr, strconv.Itoa(conf.AdvertisePort))
	t.list.Store(list)
	return nil
}

// size returns the number of live memberlist nodes, including this one.
func (t *transport) size() int {
	list := t.list.Load()
	if list == nil {
		return 1
	}
	return list.NumMembers()
}

// joinAll exchanges the full gossip state with the peer at each address, contacting a limited
// number of peers at a time. It calls onResult after each attempt, but never concurrently.
func (t *transport) joinAll(ctx context.Context, addresses []string, onResult func(address string, err error)) {
	var group errgroup.Group
	group.SetLimit(parallelJoins)
	var mtx sync.Mutex
	for _, address := range addresses {
		if ctx.Err() != nil {
			break
		}
		group.Go(func() error {
			_, err := t.list.Load().Join([]string{address})
			if err != nil {
				t.log.Debug("joining a member failed", "address", address, "err", err)
			}
			mtx.Lock()
			defer mtx.Unlock()
			onResult(address, err)
			return nil
		})
	}
	_ = group.Wait() // the functions return nil
}

// isSelf reports whether address refers to this member. That is true for the advertised address,
// and for a loopback address on which the member listens.
func (t *transport) isSelf(address string) bool {
	if address == t.address {
		return true
	}
	host, port, err := splitAddress(address)
	bound, _, _ := splitAddress(t.cfg.BindAddress)
	ip, at := net.ParseIP(host), net.ParseIP(bound)
	// The name localhost also resolves to the loopback address of the other IP version.
	sameHost := at.Equal(ip) || at.IsLoopback() && (at.To4() == nil) != (ip.To4() == nil)
	return err == nil && port == t.port && ip.IsLoopback() && (bound == "" || at.IsUnspecified() || sameHost)
}

// announceCluster broadcasts the current cluster ID as memberlist node metadata.
func (t *transport) announceCluster() {
	if err := t.list.Load().UpdateNode(updateTimeout); err != nil {
		t.log.Debug("broadcasting the cluster ID to other members failed", "err", err)
	}
}

// pings is how many times a member probes another process that uses the member's own instance ID
// before considering that process dead. One probe is not enough, because a packet may be lost.
const pings = 3

// FindDuplicate returns the address of another live process with this instance ID, or "" if none
// responds.
func (t *transport) FindDuplicate() string {
	for _, node := range t.otherRuns() {
		for range pings {
			if _, err := t.list.Load().Ping(node.Name, &net.UDPAddr{IP: node.Addr, Port: int(node.Port)}); err == nil {
				return node.Address()
			}
		}
	}
	return ""
}

// otherRuns returns the other live memberlist nodes that use the same instance ID as this process.
// It ignores nodes that have the same address as this process. Such a node is an earlier process
// that has exited, although memberlist may still consider it alive.
func (t *transport) otherRuns() []memberlist.Node {
	return slices.DeleteFunc(t.nodes.all(), func(node memberlist.Node) bool {
		return node.Name == t.name || node.Address() == t.address || instanceOf(node.Name) != t.instance.ID
	})
}

// instanceOf returns the instance ID part of a memberlist node name.
func instanceOf(name string) string {
	if i := strings.LastIndex(name, runSeparator); i >= 0 {
		return name[:i]
	}
	return name
}

// nodes tracks the live memberlist nodes, including the local node. It implements
// memberlist.EventDelegate and is safe for concurrent use. Reading memberlist's own list instead
// would be a data race, because memberlist modifies a node when the node's metadata changes.
type nodes struct {
	mtx    sync.Mutex // No other lock is acquired while mtx is held.
	byName map[string]memberlist.Node
}

func (s *nodes) NotifyJoin(node *memberlist.Node) {
	s.mtx.Lock()
	defer s.mtx.Unlock()
	if s.byName == nil {
		s.byName = map[string]memberlist.Node{}
	}
	s.byName[node.Name] = memberlist.Node{
		Name: node.Name, Addr: slices.Clone(node.Addr), Port: node.Port, PMax: node.PMax,
	}
}

func (s *nodes) NotifyUpdate(node *memberlist.Node) { s.NotifyJoin(node) }

func (s *nodes) NotifyLeave(node *memberlist.Node) {
	s.mtx.Lock()
	defer s.mtx.Unlock()
	delete(s.byName, node.Name)
}

// live reports whether memberlist considers the process of ring member m alive.
func (s *nodes) live(m *ring.Member) bool {
	_, ok := s.of(m)
	return ok
}

// of returns the memberlist node of the process of ring member m, or false if it is not alive.
func (s *nodes) of(m *ring.Member) (memberlist.Node, bool) {
	s.mtx.Lock()
	defer s.mtx.Unlock()
	node, ok := s.byName[m.ID+runSeparator+m.RunID]
	return node, ok
}

// all returns the live nodes in a new slice.
func (s *nodes) all() []memberlist.Node {
	s.mtx.Lock()
	defer s.mtx.Unlock()
	return slices.Collect(maps.Values(s.byName))
}
