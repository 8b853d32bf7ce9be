package gossip

import (
	"errors"
	"fmt"
	"strings"
)

// errOtherProtocol rejects a member of this cluster that has another protocol version.
var errOtherProtocol = errors.New("remote member has another protocol version")

// checkProtocol returns errOtherProtocol if a remote member has another protocol version, and may belong
// to this cluster. The members of other clusters are left to checkSameCluster, because an address that
// has moved to another cluster must not block an upgrade.
func (n *Node) checkProtocol(protocol int, cluster string) error {
	own := n.Cluster()
	mayBeOwnCluster := own == "" || cluster == "" || cluster == own
	if protocol != n.instance.Protocol && mayBeOwnCluster {
		return errOtherProtocol
	}
	return nil
}

// isOtherProtocol reports whether a join failed with errOtherProtocol. memberlist does not wrap the error.
func isOtherProtocol(err error) bool {
	return err != nil && strings.Contains(err.Error(), errOtherProtocol.Error())
}

// CheckProtocols returns an error before the first attempt to reach the other members, and while one of
// them has another protocol version.
func (n *Node) CheckProtocols() error {
	result := n.lastJoin.Load()
	if result == nil {
		return errors.New("waiting for the first attempt to reach the addresses in -memberlist.join")
	}
	return result.protocolProblem()
}

func (r *joinResult) protocolProblem() error {
	if r.otherProtocol == "" {
		return nil
	}
	return fmt.Errorf("the member at %s runs a release with another protocol version, which cannot share a cluster "+
		"with this release; stop all members, and then start them with one release. See docs/how-to/upgrade.md",
		r.otherProtocol)
}
