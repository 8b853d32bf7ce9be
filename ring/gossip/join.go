package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
)

const (
	// minBackoff and maxBackoff bound the delay between join attempts until the member has joined
	// and is ACTIVE.
	minBackoff = 100 * time.Millisecond
	maxBackoff = time.Second
	// parallelJoins is the number of concurrent join attempts, so that an unresponsive address does
	// not delay the rest.
	parallelJoins = 8
	// maxPeers limits the number of remembered peer addresses that are tried in addition to the
	// join list.
	maxPeers = 100
	// resolveTimeout is the timeout of one DNS lookup.
	resolveTimeout = 2 * time.Second
)

// join runs until ctx is done, and periodically tries to connect to missing ring members, so that a
// partitioned cluster merges again. It normally waits for the rejoin interval between attempts.
// While this member is alone or not ACTIVE, it uses a short backoff instead.
func (n *Node) join(ctx context.Context) {
	backoff, joined := minBackoff, sync.OnceFunc(func() {
		n.mtx.Lock()
		defer n.mtx.Unlock()
		n.publish()
		close(n.joined)
	})

	for announced := n.Cluster(); ; {
		// Members that were reached with another ID have dropped the messages in between.
		changed := announced != n.Cluster()
		if changed {
			announced = n.Cluster()
			n.announceCluster()
		}
		result := n.joinMissing(ctx, changed, joined)
		if n.chooseCluster(result) {
			continue
		}
		n.lastJoin.Store(result)
		joined()
		n.checkAlone(ctx)
		n.rememberPeers()

		pause := n.cfg.RejoinInterval
		if n.size() > 1 && n.Cluster() != "" && n.Self().State != ring.Joining {
			backoff = minBackoff
		} else {
			pause, backoff = min(backoff, pause), min(2*backoff, maxBackoff)
		}
		if service.WaitOrWake(ctx, pause, n.clusterChanged) != nil {
			return
		}
	}
}

// checkAlone records a problem if no other member in the join list is reachable. Either the cluster
// is still starting, or an address, the cluster label or an encryption key is wrong.
func (n *Node) checkAlone(ctx context.Context) {
	problem := ""
	if n.size() < 2 && n.expectsPeers(ctx) {
		problem = fmt.Sprintf("no member responds at -memberlist.join (%s); check the addresses, "+
			"-memberlist.cluster-label and the encryption keys, and that the other members are running",
			strings.Join(n.cfg.Join, ", "))
	}
	n.mtx.Lock()
	defer n.mtx.Unlock()
	if _, wrongCluster := n.problems[problemCluster]; wrongCluster { // The cluster ID problem is more specific.
		problem = ""
	}
	n.setProblem(problemIsolated, problem, logAfter)
}

// joinResult summarizes one round of attempts to reach the addresses in the join list.
type joinResult struct {
	total     int            // number of addresses plus names that failed to resolve
	byCluster map[string]int // number of addresses per cluster ID
	missing   []string       // addresses and names that did not respond
	// otherProtocol is the highest address of a member with another protocol version, or "". otherRelease
	// describes the release of that member.
	otherProtocol, otherRelease string
}

// joinMissing connects to peers that are not yet in this member's gossip cluster. It tries the
// configured join addresses and the addresses saved by earlier runs. It calls the given callback
// when it has reached another member. If all is true, it also connects to the current members.
func (n *Node) joinMissing(ctx context.Context, all bool, joined func()) *joinResult {
	own := n.Cluster()
	seen := map[string]bool{}
	// Skip the current gossip members. While the cluster ID is unknown, connect to all addresses.
	if own != "" && !all {
		for _, node := range n.nodes.all() {
			seen[node.Address()] = true
		}
	}

	listed, unresolved := n.joinList(ctx)
	result := &joinResult{total: len(listed) + len(unresolved), byCluster: map[string]int{}, missing: unresolved}
	var unseen []string
	n.mtx.Lock()
	former := slices.Sorted(maps.Values(n.peers)) // last known addresses of the ring members
	n.mtx.Unlock()
	for i, address := range append(listed, former[:min(len(former), maxPeers)]...) {
		switch {
		case !seen[address] && !n.isSelf(address):
			unseen = append(unseen, address)
			seen[address] = true
		case i < len(listed):
			result.byCluster[own]++
		}
	}

	n.joinAll(ctx, unseen, func(address string, err error) {
		cluster, responded := own, true
		if err != nil {
			cluster, responded = clusterFromJoinError(err)
		} else if n.size() > 1 {
			joined()
		}
		release, otherProtocol := releaseFromJoinError(err)
		switch {
		case otherProtocol:
			if address > result.otherProtocol {
				result.otherProtocol, result.otherRelease = address, cmp.Or(release, n.lastKnownRelease(address))
			}
		case !slices.Contains(listed, address):
		case responded:
			result.byCluster[cluster]++
		default:
			result.missing = append(result.missing, address)
		}
	})
	slices.Sort(result.missing) // Keep the problem text stable, because every change is logged.
	return result
}

// joinAll exchanges the full gossip state with the peer at each address, contacting a limited
// number of peers at a time. It calls onResult after each attempt, but never concurrently.
func (n *Node) joinAll(ctx context.Context, addresses []string, onResult func(address string, err error)) {
	var group errgroup.Group
	group.SetLimit(parallelJoins)
	var mtx sync.Mutex
	for _, address := range addresses {
		if ctx.Err() != nil {
			break
		}
		group.Go(func() error {
			_, err := n.list.Load().Join([]string{address})
			if err != nil {
				n.log.Debug("joining a member failed", "address", address, "err", err)
			}
			mtx.Lock()
			defer mtx.Unlock()
			onResult(address, err)
			return nil
		})
	}
	_ = group.Wait() // the functions return nil
}

// joinList resolves the configured names of the members to join, and returns their addresses. The
// unresolved result lists the names whose DNS lookup failed. A name that does not exist, such as
// that of a pod that is not created yet, is skipped and does not count as a failure.
func (n *Node) joinList(ctx context.Context) (addresses, unresolved []string) {
	for _, name := range n.cfg.Join {
		resolved, err := n.resolveAll(ctx, name)
		if err != nil {
			n.log.Debug("resolving a join address failed", "address", name, "err", err)
			var dns *net.DNSError
			if !errors.As(err, &dns) || !dns.IsNotFound {
				unresolved = append(unresolved, name)
			}
		}
		addresses = append(addresses, resolved...)
	}
	slices.Sort(addresses)
	return slices.Compact(addresses), unresolved
}

// resolveAll resolves host:port to an IP:port address for each IP of the host.
func (n *Node) resolveAll(ctx context.Context, name string) ([]string, error) {
	host, port, err := splitAddress(name)
	if err != nil {
		return nil, err
	}
	if ip := net.ParseIP(host); ip != nil {
		return []string{net.JoinHostPort(ip.String(), strconv.Itoa(port))}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	ips, err := n.instance.LookupIP(ctx, "ip", host)
	if err != nil {
		return nil, fmt.Errorf("resolve %s: %w", host, err)
	}
	addresses := make([]string, 0, len(ips))
	for _, ip := range ips {
		addresses = append(addresses, net.JoinHostPort(ip.String(), strconv.Itoa(port)))
	}
	return addresses, nil
}

// rememberPeers records the gossip addresses of the current ring members, so that they can be
// reached even if the configured join addresses are out of date.
func (n *Node) rememberPeers() {
	members := n.nodes.all()
	n.mtx.Lock()
	defer n.mtx.Unlock()
	for _, node := range members {
		id, at := instanceOf(node.Name), node.Address()
		if node.Name == n.name || n.peers[id] == at {
			continue
		}
		n.peers[id], n.unsaved = at, true
	}
}

// expectsPeers reports whether the memberlist.join setting lists an address other than this
// process's own. A DNS name that does not resolve counts as another address.
func (n *Node) expectsPeers(ctx context.Context) bool {
	for _, name := range n.cfg.Join {
		addresses, err := n.resolveAll(ctx, name)
		if err != nil || slices.ContainsFunc(addresses, func(a string) bool { return !n.isSelf(a) }) {
			return true
		}
	}
	return false
}

// isSelf reports whether address refers to this member. That is true for the advertised address,
// and for a loopback address on which the member listens.
func (n *Node) isSelf(address string) bool {
	if address == n.address {
		return true
	}
	host, port, err := splitAddress(address)
	bound, _, _ := splitAddress(n.cfg.BindAddress)
	ip, at := net.ParseIP(host), net.ParseIP(bound)
	// The name localhost also resolves to the loopback address of the other IP version.
	sameHost := at.Equal(ip) || at.IsLoopback() && (at.To4() == nil) != (ip.To4() == nil)
	return err == nil && port == n.port && ip.IsLoopback() && (bound == "" || at.IsUnspecified() || sameHost)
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
