package gossip

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
)

// runSeparator separates the two parts of a memberlist node name: the instance ID and an ID that
// changes on each restart. Because the name changes, memberlist sees no conflict if an instance
// restarts with a new address. A dead process can also be distinguished from its successor.
const runSeparator = "#"

// receiveOwnEntry handles gossip about this member's instance ID, before e is merged. The entry is usually
// an echo. It can also come from an earlier process, from Forget, or from a duplicate process. The caller
// must hold n.mtx.
func (n *Node) receiveOwnEntry(e *ring.Entry) {
	if n.member.ID == "" {
		return
	}
	n.learnProgress(&e.Member)
	if own := ring.MemberEntry(n.member); !ring.Newer(e, &own) {
		return
	}
	if f := n.conflicting; f != nil && !ring.Newer(e, new(ring.MemberEntry(*f))) {
		return // An entry that is at least as new is already being resolved.
	}
	// Telling an earlier process from a duplicate requires network probes, so leave it to runTasks.
	n.conflicting = new(e.Member)
	signal(n.taskReady)
}

// learnProgress copies the fields that outlive a process from an earlier entry of this instance. The
// caller must hold n.mtx.
func (n *Node) learnProgress(earlier *ring.Member) {
	// A ruler that takes over a rule group resumes from this time.
	if n.member.EvaluatedUpTo == 0 && n.member.Has(ring.RoleRuler) {
		n.member.EvaluatedUpTo = earlier.EvaluatedUpTo
	}
	if earlier.StorageID == n.member.StorageID && earlier.Registered > 0 { // The identity file may have been lost.
		n.id.Registered = min(n.id.Registered, earlier.Registered)
		n.member.Registered = n.id.Registered
	}
	// Neither an empty disk nor a successor may grant the time of the old HA leases again.
	n.member.LeasedUntil = max(n.member.LeasedUntil, earlier.LeasedUntil)
}

// signal wakes a loop without blocking.
func signal(wake chan<- struct{}) {
	select {
	case wake <- struct{}{}:
	default:
	}
}

// duplicateCheckInterval is how often the node checks whether another process with the same
// instance ID is still alive.
const duplicateCheckInterval = 5 * time.Second

// runTasks performs the background work that needs network requests to other members, until ctx
// ends.
func (n *Node) runTasks(ctx context.Context) {
	for range service.Ticks(ctx, service.Schedule{Interval: duplicateCheckInterval, Wake: n.taskReady}) {
		n.resolveConflict()
	}
}

// resolveConflict handles the case that another process has registered in the ring with this
// process's instance ID. If the other process has exited, this process takes over the ring entry.
// If both are running, keepsInstanceID decides. The losing process stays out of the ring.
func (n *Node) resolveConflict() {
	n.mtx.Lock()
	conflicting := n.conflicting
	_, disputed := n.problems[problemIdentity]
	n.mtx.Unlock()
	if conflicting == nil {
		if disputed && len(n.otherRuns()) == 0 {
			n.mtx.Lock()
			defer n.mtx.Unlock()
			if n.conflicting == nil {
				n.setProblem(problemIdentity, "", 0) // The duplicate process is gone.
			}
		}
		return
	}

	duplicate := n.FindDuplicate()
	n.mtx.Lock()
	defer n.mtx.Unlock()
	if n.conflicting != conflicting {
		signal(n.taskReady) // A newer conflicting entry has arrived.
		return
	}
	if duplicate != "" && n.keepsInstanceID(conflicting, &n.member) {
		n.notAnnounced = fmt.Sprintf("duplicate instance ID: another process at %s also uses %q, so this process "+
			"stays out of the ring; set a different -ring.instance-id on one of them", duplicate, n.instance.ID)
		n.setProblem(problemIdentity, n.notAnnounced, 0)
		n.announce() // This sends nothing, but stops accepting writes.
		return
	}

	n.conflicting = nil
	problem := ""
	if duplicate != "" {
		problem = fmt.Sprintf("duplicate instance ID: another process at %s also uses %q and stays out of the ring",
			duplicate, n.instance.ID)
	}
	n.setProblem(problemIdentity, problem, 0)
	n.notAnnounced = ""
	if err := n.takeEpoch(conflicting.Epoch); err != nil {
		n.setProblem(problemDisk, err.Error(), 0)
		return
	}
	n.setProblem(problemDisk, "", 0)
	n.announce()
}

// keepsInstanceID reports whether a keeps the instance ID that b also uses. The ID belongs to its disk in
// the membership record, or else to the member that registered earlier. The caller must hold n.mtx.
func (n *Node) keepsInstanceID(a, b *ring.Member) bool {
	if d := n.Ring().Record().Holder(a.ID); d != nil && (d.StorageID == a.StorageID) != (d.StorageID == b.StorageID) {
		return d.StorageID == a.StorageID
	}
	return cmp.Or(cmp.Compare(a.Registered, b.Registered), cmp.Compare(a.StorageID, b.StorageID),
		cmp.Compare(a.Address, b.Address)) < 0
}

// pings is how many times a member probes another process that uses the member's own instance ID
// before considering that process dead. One probe is not enough, because a packet may be lost.
const pings = 3

// FindDuplicate returns the address of another live process with this instance ID, or "" if none
// responds.
func (n *Node) FindDuplicate() string {
	for _, node := range n.otherRuns() {
		for range pings {
			if _, err := n.list.Load().Ping(node.Name, &net.UDPAddr{IP: node.Addr, Port: int(node.Port)}); err == nil {
				return node.Address()
			}
		}
	}
	return ""
}

// otherRuns returns the other live memberlist nodes that use the same instance ID as this process.
// It ignores nodes that have the same address as this process. Such a node is an earlier process
// that has exited, although memberlist may still consider it alive.
func (n *Node) otherRuns() []memberlist.Node {
	return slices.DeleteFunc(n.nodes.all(), func(node memberlist.Node) bool {
		return node.Name == n.name || node.Address() == n.address || instanceOf(node.Name) != n.instance.ID
	})
}

// instanceOf returns the instance ID part of a memberlist node name.
func instanceOf(name string) string {
	if i := strings.LastIndex(name, runSeparator); i >= 0 {
		return name[:i]
	}
	return name
}
