package gossip

import (
	"errors"
	"fmt"
	"strings"

	"github.com/duramendb/duramen/internal/version"
)

// otherProtocolPrefix precedes the remote member's release in the error that rejects it. The release must be
// parsed from the text, because memberlist does not wrap the error.
const otherProtocolPrefix = "remote member has another protocol version, and runs release "

// nodeMeta is what a member announces about itself before any of its messages is accepted.
type nodeMeta struct {
	protocol         int
	cluster, release string // Releases without a protocol version announce only the cluster.
}

// NodeMeta implements memberlist.Delegate.
func (d *delegate) NodeMeta(int) []byte { return []byte(d.n.ClusterTag() + " " + d.n.instance.Version) }

func parseNodeMeta(data []byte) (m nodeMeta) {
	tag, release, _ := strings.Cut(string(data), " ")
	if m.protocol, m.cluster = version.ParseClusterTag(tag); m.protocol < 0 {
		m.cluster = string(data)
	} else {
		m.release = release
	}
	return m
}

// checkProtocol returns an error if a remote member has another protocol version, and may belong
// to this cluster. The members of other clusters are left to checkSameCluster, because an address that
// has moved to another cluster must not block an upgrade.
func (c *clusterIdentity) checkProtocol(peer nodeMeta) error {
	own := c.Cluster()
	mayBeOwnCluster := own == "" || peer.cluster == "" || peer.cluster == own
	if peer.protocol != c.instance.Protocol && mayBeOwnCluster {
		return fmt.Errorf("%s%q", otherProtocolPrefix, peer.release)
	}
	return nil
}

// releaseFromJoinError returns the release of a member that checkProtocol has rejected, or "" if the member did not
// announce it. ok is false for any other error, and for nil.
func releaseFromJoinError(err error) (release string, ok bool) {
	_, rest, ok := strings.Cut(fmt.Sprint(err), otherProtocolPrefix)
	_, _ = fmt.Sscanf(rest, "%q", &release) // The release is only displayed.
	return release, ok
}

// CheckProtocols returns an error before the first attempt to reach the other members, and while one of
// them has another protocol version.
func (j *joiner) CheckProtocols() error {
	result := j.lastJoin.Load()
	if result == nil {
		return errors.New("waiting for the first attempt to reach the addresses in -memberlist.join")
	}
	return result.protocolProblem()
}

func (r *joinResult) protocolProblem() error {
	if r.otherProtocol == "" {
		return nil
	}
	return fmt.Errorf("the member at %s runs release %s, which has another protocol version and cannot share a "+
		"cluster with this release; stop all members, and then start them with one release. See "+
		"docs/how-to/upgrade.md", r.otherProtocol, r.otherRelease)
}
