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

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
)

// runSeparator stands between instance ID and life in the names that memberlist knows: each life has its own, so that
// an address that changed with a restart is no conflict, and the dead one is told from the living.
const runSeparator = "#"

// receiveOwnEntry handles an entry of this instance ID that came from another member, before it is merged. The caller holds the
// mutex.
//
// Usually it is the own entry. Otherwise it is from an earlier run whose epoch was lost with its disk, or from another process
// with the same ID. runTasks finds out which, because that takes a moment.
func (n *Node) receiveOwnEntry(e *ring.Entry) {
	if n.member.ID == "" {
		return
	}
	if e.Forgotten == nil && n.detectRollback(&e.Member) {
		return
	}
	n.learnProgress(&e.Member)
	own := ring.MemberEntry(n.member)
	beaten := ring.Newer(e, &own)
	if e.Forgotten != nil {
		if e.Epoch() == n.member.Epoch && !beaten {
			return // by somebody who had not heard of this member for a while
		}
		floor, cleared := n.member.Floor, n.id.ClearedEpoch
		n.learnFromOwnEntry(e)
		if beaten {
			n.log.Warn("this instance was forgotten by the cluster, rejoining", "epoch", e.Epoch())
			n.leaveActiveState()
			n.raiseEpoch(e.Epoch())
		} else if n.member.Floor != floor || n.id.ClearedEpoch != cleared {
			// The member has restarted since. If it did not announce the change, an echo of its last
			// announcement would look like another process, and would bring back a cleared loss.
			n.noteDisk(n.saveIdentity(func(*identity) {}))
			n.announce()
		}
		return
	}
	held := e.Member.StorageID != n.member.StorageID && e.Epoch() > max(n.id.LostEpoch, n.id.ClearedEpoch)
	if !beaten && !held {
		return
	}
	if f := n.conflicting; f != nil && (f.Epoch > e.Epoch() || f.Epoch == e.Epoch() && f.Counter >= e.Member.Counter) {
		return // it is being looked at
	}
	m := e.Member
	n.conflicting = &m
	n.wake()
}

// learnProgress has the entry of a ruler say how far an earlier run has evaluated rules, until this one says it: whoever takes over its
// groups meanwhile has to know. The caller holds the mutex.
func (n *Node) learnProgress(earlier *ring.Member) {
	if n.member.EvaluatedUpTo == 0 && n.member.Has(ring.RoleRuler) {
		n.member.EvaluatedUpTo = earlier.EvaluatedUpTo
	}
}

// learnFromOwnEntry takes over what an entry of this instance ID says of earlier runs that have ended. The caller holds the
// mutex.
func (n *Node) learnFromOwnEntry(e *ring.Entry) {
	m := &e.Member
	// Keep the old floor: this member may have returned with an empty disk, so older samples are only in the bucket.
	n.member.Floor = max(n.member.Floor, m.Floor)
	n.learnProgress(m)
	switch {
	case e.Forgotten != nil:
		n.member.Floor = max(n.member.Floor, e.Forgotten.Floor)
		// It was forgotten because all that it had is in the bucket, or because an operator gave up the rest.
		heardBefore := e.Epoch() <= n.id.ClearedEpoch // a loss that is noted now came later
		n.id.ClearedEpoch = max(n.id.ClearedEpoch, e.Epoch())
		n.id.Served = n.member.State == ring.Active // else it comes as a new one, of whom readers have to hear first
		if !heardBefore && n.id.LostEpoch <= n.id.ClearedEpoch {
			n.id.LostBefore, n.id.LostTailOnly = 0, false
		}
	case m.StorageID == n.member.StorageID:
		if m.Epoch <= n.knownEpoch {
			return
		}
		n.knownEpoch = m.Epoch // the file of the identity was lost, or set back
		n.id.addLoss(m.LostBefore, m.LostTailOnly)
		n.id.Activated = n.id.Activated || !m.Fresh
		if m.Registered > 0 {
			n.id.Registered = min(n.id.Registered, m.Registered)
		}
	case m.Epoch > max(n.id.ClearedEpoch, n.id.LostEpoch):
		n.id.LostEpoch = max(n.id.LostEpoch, m.Epoch)
		n.id.addLoss(m.LostBefore, m.LostTailOnly)
		if m.Has(ring.RoleIngester) && m.HoldsData() { // it may have taken samples since it said how far it had shipped
			n.addLossUntilNow("another disk was used under this instance ID, and may have samples that are not in the bucket", "other", m.StorageID)
		}
	}
}

// addLossUntilNow records that this disk may lack samples accepted under this ID until now, including those ahead of the clock.
// The caller holds the mutex and announces it.
func (n *Node) addLossUntilNow(why string, args ...any) {
	n.id.addLoss(n.now().Add(tenant.MaxFutureTolerance).UnixMilli(), false)
	n.log.Error("this disk may lack samples; queries rely on the other zones until these have shipped them", append(args, "why", why,
		"storage", n.member.StorageID, "before", time.UnixMilli(n.id.LostBefore).UTC())...)
}

// maxRollbacks bounds how often that is noted in one life. Two living processes with copies of one disk would go on for ever;
// resolveConflict decides between them.
const maxRollbacks = 3

// detectRollback records and announces that this disk was restored from a snapshot: another run of this storage announced an
// epoch that the disk does not know, or a newer state within the last epoch that it knows. Readers that notice earlier, by the
// digest, tell this member. The caller holds the mutex.
func (n *Node) detectRollback(m *ring.Member) bool {
	within := m.RunID == n.previous.RunID && m.Epoch == n.previous.Epoch && m.SavedCounter > n.previous.Counter
	if m.StorageID != n.member.StorageID || m.RunID == n.member.RunID || m.Fresh || n.knownEpoch == 0 || n.rollbacks == maxRollbacks ||
		m.Epoch <= n.knownEpoch && !within {
		return false
	}
	n.rollbacks++
	n.knownEpoch, n.previous.Counter = max(n.knownEpoch, m.Epoch), m.SavedCounter
	n.id.addLoss(m.LostBefore, m.LostTailOnly)
	n.addLossUntilNow("this disk was set back to an earlier state")
	n.raiseEpoch(m.Epoch)
	return true
}

// wake makes runTasks look for work.
func (n *Node) wake() {
	select {
	case n.taskReady <- struct{}{}:
	default:
	}
}

// duplicateCheckInterval is how often a rival is asked whether it is still there.
const duplicateCheckInterval = 5 * time.Second

// runTasks does what takes a conversation with other members, until ctx ends.
func (n *Node) runTasks(ctx context.Context) {
	ticker := time.NewTicker(duplicateCheckInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.taskReady:
		case <-ticker.C:
		}
		n.resolveConflict()
		n.sendReplaced()
	}
}

// resolveConflict decides about a foreign entry of this instance ID. It belongs to another process, which keeps the ID if its
// storage registered first, or to an earlier run, which is over.
func (n *Node) resolveConflict() {
	n.mtx.Lock()
	conflicting := n.conflicting
	_, disputed := n.problems[problemIdentity]
	n.mtx.Unlock()
	if conflicting == nil {
		if disputed && len(n.otherLives()) == 0 {
			n.mtx.Lock()
			defer n.mtx.Unlock()
			if n.conflicting == nil {
				n.setProblem(problemIdentity, "", 0) // the younger one is gone
			}
		}
		return
	}
	duplicate := n.findDuplicate()
	n.mtx.Lock()
	defer n.mtx.Unlock()
	if n.conflicting != conflicting {
		n.wake() // there is news meanwhile
		return
	}
	if duplicate != "" && keepsInstanceID(conflicting, &n.member) {
		n.notAnnounced = fmt.Sprintf("another process at %s has the instance ID %q and is older, so that this one keeps silent: "+
			"give one of them another -ring.instance-id", duplicate, n.instance.ID)
		n.setProblem(problemIdentity, n.notAnnounced, 0)
		n.announce() // to nobody; but no samples are taken any more
		return
	}
	n.conflicting = nil
	fault := ""
	if duplicate != "" {
		fault = fmt.Sprintf("another process at %s has the instance ID %q and is younger; it keeps silent", duplicate, n.instance.ID)
	}
	n.setProblem(problemIdentity, fault, 0)
	n.learnFromOwnEntry(&ring.Entry{Member: *conflicting})
	n.notAnnounced = ""
	n.raiseEpoch(conflicting.Epoch)
}

// keepsInstanceID reports which of two processes with one ID keeps it.
func keepsInstanceID(a, b *ring.Member) bool {
	return cmp.Or(cmp.Compare(a.Registered, b.Registered), cmp.Compare(a.StorageID, b.StorageID),
		cmp.Compare(a.Address, b.Address)) < 0
}

// pings is how often a rival is asked before its silence counts; one packet may be lost.
const pings = 3

// findDuplicate returns the address of another living process with this instance ID, or "".
func (n *Node) findDuplicate() string {
	for _, node := range n.otherLives() {
		for range pings {
			if _, err := n.list.Load().Ping(node.Name, &net.UDPAddr{IP: node.Addr, Port: int(node.Port)}); err == nil {
				return node.Address()
			}
		}
	}
	return ""
}

// otherLives are the processes with this instance ID, besides this one, that gossip takes for alive. One at this process' own
// address is over: a late answer to it must not be taken for a sign of life.
func (n *Node) otherLives() []memberlist.Node {
	return slices.DeleteFunc(n.nodes.all(), func(node memberlist.Node) bool {
		return node.Name == n.name || node.Address() == n.address || instanceOf(node.Name) != n.instance.ID
	})
}

// instanceOf is the instance ID in a name of memberlist.
func instanceOf(name string) string {
	if i := strings.LastIndex(name, runSeparator); i >= 0 {
		return name[:i]
	}
	return name
}

// noteReplaced keeps the entry of a storage that another one of the same instance has replaced, when the new one does not
// know of it: only then can it say what was lost. The caller holds the mutex.
func (n *Node) noteReplaced(old, e *ring.Entry) {
	a, b := &old.Member, &e.Member
	if old.Forgotten == nil && e.Forgotten == nil && e.ID() != n.instance.ID && a.StorageID != b.StorageID &&
		b.LostBefore == 0 && a.HoldsData() && a.Has(ring.RoleIngester) {
		n.replaced[e.ID()] = *old
		n.wake()
	}
}

// sendReplaced sends the entries of replaced storages to the instances, over TCP, because nobody else may have them any more.
// Those that do not arrive are sent again.
func (n *Node) sendReplaced() {
	n.mtx.Lock()
	waiting := n.replaced
	n.replaced = map[string]ring.Entry{}
	n.mtx.Unlock()
	for id, e := range waiting {
		sent := false
		for _, node := range n.nodes.all() {
			if instanceOf(node.Name) == id {
				sent = n.list.Load().SendReliable(&node, n.encode(message{Entries: []received{{Entry: e}}})) == nil || sent
			}
		}
		n.mtx.Lock()
		_, newer := n.replaced[id]
		if current, _ := n.table.Get(id); !sent && !newer && current.Forgotten == nil {
			n.replaced[id] = e
		}
		n.mtx.Unlock()
	}
}

// clearLoss removes LostBefore once the other zones have shipped what the lost disk held. It becomes the floor: below it the
// bucket is read, and neither this member nor the other zones. The caller holds the mutex.
func (n *Node) clearLoss() {
	if n.member.LostBefore == 0 || !n.Ring().LossCleared(n.member) {
		return
	}
	before := n.member.LostBefore
	if !n.noteDisk(n.saveIdentity(func(id *identity) { id.LostBefore, id.LostTailOnly = 0, false })) {
		return
	}
	n.log.Info("samples lost with an earlier disk were shipped by the other zones", "before", time.UnixMilli(before).UTC())
	n.member.Floor = max(n.member.Floor, before)
	n.announce()
}

// ReportLoss announces that samples below a time, in milliseconds, were accepted here and may be gone from this disk, as
// after damage of a write log. It is kept over restarts, and taken back when the other zones have brought those samples
// to the bucket. An earlier time than the one that is announced changes nothing, unless that
// was about a moment only. A loss at or below the floor is ignored, because it was settled before.
func (n *Node) ReportLoss(before int64) error {
	n.mtx.Lock()
	defer n.mtx.Unlock()
	known := before <= n.member.Floor || before <= n.member.LostBefore && !n.member.LostTailOnly
	if n.member.ID == "" || n.stopped || known {
		return nil
	}
	if err := n.saveIdentity(func(id *identity) { id.addLoss(before, false) }); err != nil {
		return err
	}
	n.announce()
	return nil
}
