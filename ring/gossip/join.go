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
	"sync/atomic"
	"time"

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

// joiner connects this process to the members in the join list, and finds the cluster to which they belong. It is
// safe for concurrent use.
type joiner struct {
	*process

	network  *transport
	cluster  *clusterIdentity
	problems *problemSet
	members  *memberTable

	// joined is closed when another member has been reached or the first join round has finished.
	joined chan struct{}
	// lastJoin is the result of the latest join round. It is nil until the first round has finished.
	lastJoin atomic.Pointer[joinResult]

	callersMtx sync.Mutex
	callers    map[string]int // incoming connections per cluster ID while the own ID is unknown
}

// join runs until ctx is done, and periodically tries to connect to missing ring members, so that a
// partitioned cluster merges again. It normally waits for the rejoin interval between attempts.
// While this member is alone or not ACTIVE, it uses a short backoff instead.
func (j *joiner) join(ctx context.Context) {
	backoff, joined := minBackoff, sync.OnceFunc(func() {
		j.members.publishNow()
		close(j.joined)
	})

	for announced := j.cluster.Cluster(); ; {
		// Members that were reached with another ID have dropped the messages in between.
		changed := announced != j.cluster.Cluster()
		if changed {
			announced = j.cluster.Cluster()
			j.network.announceCluster()
		}
		result := j.joinMissing(ctx, changed, joined)
		if j.chooseCluster(result) {
			continue
		}
		j.lastJoin.Store(result)
		joined()
		j.checkAlone(ctx)
		j.members.rememberPeers()

		pause := j.cfg.RejoinInterval
		if j.network.size() > 1 && j.cluster.Cluster() != "" && j.members.Self().State != ring.Joining {
			backoff = minBackoff
		} else {
			pause, backoff = min(backoff, pause), min(2*backoff, maxBackoff)
		}
		if service.WaitOrWake(ctx, pause, j.cluster.clusterChanged) != nil {
			return
		}
	}
}

// checkAlone records a problem if no other member in the join list is reachable. Either the cluster
// is still starting, or an address, the cluster label or an encryption key is wrong.
func (j *joiner) checkAlone(ctx context.Context) {
	problem := ""
	if j.network.size() < 2 && j.expectsPeers(ctx) {
		problem = fmt.Sprintf("no member responds at -memberlist.join (%s); check the addresses, "+
			"-memberlist.cluster-label and the encryption keys, and that the other members are running",
			strings.Join(j.cfg.Join, ", "))
	}
	if j.problems.problemText(problemCluster) != "" { // The cluster ID problem is more specific.
		problem = ""
	}
	j.problems.setProblem(problemIsolated, problem, logAfter)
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
func (j *joiner) joinMissing(ctx context.Context, all bool, joined func()) *joinResult {
	own := j.cluster.Cluster()
	seen := map[string]bool{}
	// Skip the current gossip members. While the cluster ID is unknown, connect to all addresses.
	if own != "" && !all {
		for _, node := range j.network.nodes.all() {
			seen[node.Address()] = true
		}
	}

	listed, unresolved := j.joinList(ctx)
	result := &joinResult{total: len(listed) + len(unresolved), byCluster: map[string]int{}, missing: unresolved}
	var unseen []string
	former := slices.Sorted(maps.Values(j.members.knownPeers()))
	for i, address := range append(listed, former[:min(len(former), maxPeers)]...) {
		switch {
		case !seen[address] && !j.network.isSelf(address):
			unseen = append(unseen, address)
			seen[address] = true
		case i < len(listed):
			result.byCluster[own]++
		}
	}

	j.network.joinAll(ctx, unseen, func(address string, err error) {
		cluster, responded := own, true
		if err != nil {
			cluster, responded = clusterFromJoinError(err)
		} else if j.network.size() > 1 {
			joined()
		}
		release, otherProtocol := releaseFromJoinError(err)
		switch {
		case otherProtocol:
			if address > result.otherProtocol {
				result.otherProtocol = address
				result.otherRelease = cmp.Or(release, j.members.lastKnownRelease(address))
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

// joinList resolves the configured names of the members to join, and returns their addresses. The
// unresolved result lists the names whose DNS lookup failed. A name that does not exist, such as
// that of a pod that is not created yet, is skipped and does not count as a failure.
func (j *joiner) joinList(ctx context.Context) (addresses, unresolved []string) {
	for _, name := range j.cfg.Join {
		resolved, err := j.resolveAll(ctx, name)
		if err != nil {
			j.log.Debug("resolving a join address failed", "address", name, "err", err)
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
func (j *joiner) resolveAll(ctx context.Context, name string) ([]string, error) {
	host, port, err := splitAddress(name)
	if err != nil {
		return nil, err
	}
	if ip := net.ParseIP(host); ip != nil {
		return []string{net.JoinHostPort(ip.String(), strconv.Itoa(port))}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	ips, err := j.instance.LookupIP(ctx, "ip", host)
	if err != nil {
		return nil, fmt.Errorf("resolve %s: %w", host, err)
	}
	addresses := make([]string, 0, len(ips))
	for _, ip := range ips {
		addresses = append(addresses, net.JoinHostPort(ip.String(), strconv.Itoa(port)))
	}
	return addresses, nil
}

// expectsPeers reports whether the memberlist.join setting lists an address other than this
// process's own. A DNS name that does not resolve counts as another address.
func (j *joiner) expectsPeers(ctx context.Context) bool {
	for _, name := range j.cfg.Join {
		addresses, err := j.resolveAll(ctx, name)
		if err != nil || slices.ContainsFunc(addresses, func(a string) bool { return !j.network.isSelf(a) }) {
			return true
		}
	}
	return false
}
