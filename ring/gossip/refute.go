package gossip

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
)

// runSeparator separates the two parts of a memberlist node name: the instance ID and an ID that
// changes on each restart. Because the name changes, memberlist sees no conflict if an instance
// restarts with a new address. A dead process can also be distinguished from its successor.
const runSeparator = "#"

// receiveOwnEntry handles gossip about this member itself. It is called before the ring entry e is
// merged into the local ring. The caller must hold n.mtx.
//
// The entry is one of the following:
//   - An echo of this member's own gossip, which is the usual case.
//   - A tombstone. The member was removed from the ring and must rejoin.
//   - An entry that this instance sent before it lost its disk.
//   - An entry from another process that uses the same instance ID.
func (n *Node) receiveOwnEntry(e *ring.Entry) {
	if n.member.ID == "" {
		return
	}
	if e.Forgotten == nil && n.detectRollback(&e.Member) {
		return
	}

	n.learnProgress(&e.Member)
	own := ring.MemberEntry(n.member)
	superseded := ring.Newer(e, &own)
	if e.Forgotten != nil {
		if e.Epoch() == n.member.Epoch && !superseded {
			return // The tombstone is based on an outdated announcement of this member.
		}
		floor, cleared := n.member.Floor, n.id.ClearedEpoch
		n.learnFromOwnEntry(e)
		if superseded {
			n.log.Warn("other members removed this instance from the ring, rejoining",
				"epoch", e.Epoch())
			n.leaveActiveState()
			n.raiseEpoch(e.Epoch())
		} else if n.member.Floor != floor || n.id.ClearedEpoch != cleared || n.id.LostBefore != n.member.LostBefore {
			// The member has restarted since. If it did not announce the change, an echo of its last
			// announcement would look like another process, and would bring back a cleared loss.
			n.recordDiskResult(n.saveIdentity(func(*identity) {}))
			n.announce()
		}
		return
	}

	unknownDisk := e.Member.StorageID != n.member.StorageID && e.Epoch() > max(n.id.LostEpoch, n.id.ClearedEpoch)
	if !superseded && !unknownDisk {
		return
	}
	if f := n.conflicting; f != nil && (f.Epoch > e.Epoch() || f.Epoch == e.Epoch() && f.Counter >= e.Member.Counter) {
		return // An entry that is at least as new is already being resolved.
	}
	// Telling a lost disk from a duplicate ID requires network probes, so leave it to runTasks.
	m := e.Member
	n.conflicting = &m
	n.wake()
}

// learnProgress restores, after a restart, the time up to which this ruler has evaluated its rules.
// It copies that time from the ruler's earlier ring entry. A ruler that takes over one of the rule
// groups resumes from that time. The caller must hold n.mtx.
func (n *Node) learnProgress(earlier *ring.Member) {
	// Use the ring entry from before the restart only if this process has not reported a time yet.
	if n.member.EvaluatedUpTo == 0 && n.member.Has(ring.RoleRuler) {
		n.member.EvaluatedUpTo = earlier.EvaluatedUpTo
	}
}

// learnFromOwnEntry restores this instance's state after a restart from e, the entry that the ring
// still holds for the instance. If e shows that the instance used a different disk before, samples
// that may be only on that disk are recorded as lost. The caller must hold n.mtx.
func (n *Node) learnFromOwnEntry(e *ring.Entry) {
	// The restored state consists of any known data loss, the time up to which rules have been
	// evaluated, and the floor (the time before which samples are only in the bucket).
	m := &e.Member
	// Keep the old floor: this member may have returned with an empty disk, so older samples are only in the bucket.
	n.member.Floor = max(n.member.Floor, m.Floor)
	// Keep the end of the old HA leases too, so that neither an empty disk nor a successor grants that time again.
	n.member.LeasedUntil = max(n.member.LeasedUntil, e.LeasedUntil())
	n.learnProgress(m)
	switch {
	case e.Forgotten != nil:
		// The entry is a tombstone, which marks the instance as removed.
		n.member.Floor = max(n.member.Floor, e.Forgotten.Floor)
		// The member was forgotten because all of its samples are in the bucket, or because an
		// operator accepted the loss.
		alreadyApplied := e.Epoch() <= n.id.ClearedEpoch // If so, any recorded loss happened after the tombstone.
		n.id.ClearedEpoch = max(n.id.ClearedEpoch, e.Epoch())
		// A member that is not ACTIVE must introduce itself again like a new member.
		n.id.Served = n.member.State == ring.Active
		if !alreadyApplied && n.id.LostEpoch <= n.id.ClearedEpoch {
			n.id.LostBefore, n.id.SoftLoss = 0, false
		}
		if e.LostBefore() > n.member.Floor { // This member's next entry replaces the tombstone.
			n.id.addLoss(e.LostBefore(), true)
		}
	case m.StorageID == n.member.StorageID:
		if m.Epoch <= n.knownEpoch {
			return
		}
		n.knownEpoch = m.Epoch // The identity file was lost or rolled back.
		n.id.addLoss(m.LostBefore, m.SoftLoss)
		n.id.Activated = n.id.Activated || !m.Fresh
		if m.Registered > 0 {
			n.id.Registered = min(n.id.Registered, m.Registered)
		}
	case m.Epoch > max(n.id.ClearedEpoch, n.id.LostEpoch):
		n.id.LostEpoch = max(n.id.LostEpoch, m.Epoch)
		n.id.addLoss(m.LostBefore, m.SoftLoss)
		// The other disk may have accepted samples after its last announced upload progress.
		if m.Has(ring.RoleIngester) && m.HoldsData() {
			n.addLossUntilNow("another disk was used under this instance ID and may hold samples that are not "+
				"in the bucket", "other", m.StorageID)
		}
	}
}

// addLossUntilNow records that this ingester's disk may have lost any of the samples accepted so
// far, including samples with future timestamps. Queries then read the affected time range from
// other zones. The caller must hold n.mtx, and must gossip the change to the other ring members.
func (n *Node) addLossUntilNow(reason string, args ...any) {
	n.id.addLoss(n.now().Add(tenant.MaxFutureTolerance).UnixMilli(), false)
	n.log.Error(
		"this ingester's disk may be missing samples; queries read the affected time range from other zones until "+
			"those samples are uploaded to the bucket",
		append(args, "reason", reason, "storage", n.member.StorageID, "before",
			time.UnixMilli(n.id.LostBefore).UTC())...)
}

// maxRollbacks keeps two processes with the same instance ID from overwriting each other's ring
// entry forever. If the cluster has a newer version of a process's own entry, the process first
// assumes that its disk was restored from a snapshot, and overwrites the entry. If this happens
// more than maxRollbacks times, the process assumes a duplicate ID instead.
const maxRollbacks = 3

// detectRollback reports whether the local disk was restored from an older snapshot. If so, it
// records the data loss and informs the cluster. The argument m is this instance's own ring entry,
// as another member remembers it. The caller must hold n.mtx.
func (n *Node) detectRollback(m *ring.Member) bool {
	// The disk was restored if m comes from an earlier process on the same disk, but is newer than
	// the last entry that the disk has recorded. If a querier notices the mismatch first, it sends
	// the entry to this member.
	otherRunOfDisk := m.StorageID == n.member.StorageID && m.RunID != n.member.RunID && !m.Fresh
	aheadOfDisk := m.Epoch > n.knownEpoch || n.id.Runs.lacks(m)
	if !otherRunOfDisk || !aheadOfDisk || n.knownEpoch == 0 || n.rollbacks == maxRollbacks {
		return false
	}

	n.rollbacks++
	n.knownEpoch = max(n.knownEpoch, m.Epoch)
	n.id.Runs = nil // This report covers all earlier runs, although peers know different entries of them.
	if n.isIngester || m.Has(ring.RoleIngester) {
		n.id.addLoss(m.LostBefore, m.SoftLoss)
		n.addLossUntilNow("the disk was rolled back to an earlier state")
	}
	n.raiseEpoch(m.Epoch)
	return true
}

// wake triggers an iteration of runTasks.
func (n *Node) wake() {
	select {
	case n.taskReady <- struct{}{}:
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
		n.sendReplaced()
	}
}

// resolveConflict handles the case that another process has registered in the ring with this
// process's instance ID. If the other process has exited, this process takes over the ring entry.
// If both are running, the ID goes to the process whose data directory was used in the ring first.
// The losing process stays out of the ring.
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

	duplicate := n.findDuplicate()
	n.mtx.Lock()
	defer n.mtx.Unlock()
	if n.conflicting != conflicting {
		n.wake() // A newer conflicting entry has arrived.
		return
	}
	if duplicate != "" && keepsInstanceID(conflicting, &n.member) {
		n.notAnnounced = fmt.Sprintf("duplicate instance ID: an older process at %s also uses %q, so this process "+
			"stays out of the ring; set a different -ring.instance-id on one of them", duplicate, n.instance.ID)
		n.setProblem(problemIdentity, n.notAnnounced, 0)
		n.announce() // This sends nothing, but stops accepting writes.
		return
	}

	n.conflicting = nil
	problem := ""
	if duplicate != "" {
		problem = fmt.Sprintf("duplicate instance ID: a newer process at %s also uses %q and stays out of the ring",
			duplicate, n.instance.ID)
	}
	n.setProblem(problemIdentity, problem, 0)
	n.learnFromOwnEntry(&ring.Entry{Member: *conflicting})
	n.notAnnounced = ""
	n.raiseEpoch(conflicting.Epoch)
}

// keepsInstanceID resolves a conflict between two ring members that use the same instance ID. It
// reports whether the first member keeps the ID. The member that registered earlier wins.
func keepsInstanceID(a, b *ring.Member) bool {
	return cmp.Or(cmp.Compare(a.Registered, b.Registered), cmp.Compare(a.StorageID, b.StorageID),
		cmp.Compare(a.Address, b.Address)) < 0
}

// pings is how many times a member probes another process that uses the member's own instance ID
// before considering that process dead. One probe is not enough, because a packet may be lost.
const pings = 3

// findDuplicate returns the address of another live process with this instance ID, or "" if none
// responds.
func (n *Node) findDuplicate() string {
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

// noteReplaced is called when the ring entry e replaces the entry old. It checks whether the two
// entries show that another ingester has restarted with a new or rolled-back disk. That ingester
// detects its loss only if it receives the old entry, so noteReplaced keeps the old entry until
// sendReplaced has delivered it. The caller must hold n.mtx.
func (n *Node) noteReplaced(old, e *ring.Entry) {
	a, b := &old.Member, &e.Member
	if e.Forgotten != nil || e.ID() == n.instance.ID {
		return
	}
	if old.Forgotten != nil && old.LostBefore() > max(b.LostBefore, b.Floor) {
		n.replaced[e.ID()] = *old // The ingester has returned without receiving the tombstone and its loss.
		n.wake()
	}
	if !a.HoldsData() || !a.Has(ring.RoleIngester) {
		return
	}

	newDisk := a.StorageID != b.StorageID && b.LostBefore == 0
	// A false positive is harmless, because the ingester checks the old entry against its disk.
	rolledBack := a.StorageID == b.StorageID && a.RunID != b.RunID &&
		(a.RunID != b.PreviousRunID || a.Epoch == b.Epoch || a.SavedCounter > b.PreviousCounter)
	// Further restarts of the ingester must not displace undelivered evidence.
	_, pending := n.replaced[e.ID()]
	if newDisk || rolledBack && !pending {
		n.replaced[e.ID()] = *old
		n.wake()
	}
}

// sendReplaced sends each entry that noteReplaced has kept to the current process of its ingester.
// Failed deliveries are retried by the next call.
func (n *Node) sendReplaced() {
	n.mtx.Lock()
	waiting := maps.Clone(n.replaced)
	n.mtx.Unlock()
	for id, e := range waiting {
		if current, inRing := n.Ring().Get(id); inRing {
			// The address of an earlier run may now belong to another member.
			node, live := n.nodes.of(&current)
			// Use TCP, because this node may hold the last copy of the entry.
			msg := n.encode(message{Entries: []receivedEntry{{Entry: e}}})
			if !live || n.list.Load().SendReliable(&node, msg) != nil {
				continue
			}
		}
		n.mtx.Lock()
		if pending := n.replaced[id]; !ring.Newer(&pending, &e) {
			delete(n.replaced, id)
			n.unsaved = true
		}
		n.mtx.Unlock()
	}
}

// clearLoss makes an ingester that lost samples usable for queries again. Such an ingester reports
// the loss in its ring entry (LostBefore), so that queries avoid its zone. clearLoss resets that
// field once the other zones have uploaded their replicas of the lost samples to the bucket. The
// caller must hold n.mtx.
func (n *Node) clearLoss() {
	if n.member.LostBefore == 0 || !n.Ring().LossCleared(n.member) {
		return
	}
	before := n.member.LostBefore
	if !n.recordDiskResult(n.saveIdentity(func(id *identity) { id.LostBefore, id.SoftLoss = 0, false })) {
		return
	}
	n.log.Info(
		"queries can use this ingester again: other zones have uploaded replicas of the samples that this "+
			"ingester lost",
		"before", time.UnixMilli(before).UTC())
	n.member.Floor = max(n.member.Floor, before)
	n.announce()
}

// ReportLoss notifies the cluster that this ingester may have lost samples older than the given
// time (in Unix milliseconds), for example because of WAL corruption. Queries then read those
// samples from the replicas in other zones, until the replicas have uploaded them to the bucket.
// The report persists across restarts.
func (n *Node) ReportLoss(before int64) error { return n.reportLoss(before, false) }

// ReportSoftLoss is like ReportLoss, for a soft loss of any sample that was accepted so far.
func (n *Node) ReportSoftLoss() error {
	return n.reportLoss(n.now().Add(tenant.MaxFutureTolerance).UnixMilli(), true)
}

func (n *Node) reportLoss(before int64, soft bool) error {
	n.mtx.Lock()
	defer n.mtx.Unlock()
	// There is nothing to report if the range is already read from the bucket or is already
	// reported as lost. An earlier soft loss is not sufficient.
	known := before <= n.member.Floor || before <= n.member.LostBefore && !n.member.SoftLoss
	if n.member.ID == "" || n.stopped || known {
		return nil
	}
	if err := n.saveIdentity(func(id *identity) { id.addLoss(before, soft) }); err != nil {
		return err
	}
	n.announce()
	return nil
}
