package gossip

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
)

// runSeparator separates the two parts of a memberlist node name: the instance ID and an ID that
// changes on each restart. Because the name changes, memberlist sees no conflict if an instance
// restarts with a new address. A dead process can also be distinguished from its successor.
const runSeparator = "#"

// receiveOwnEntry handles gossip about this member's instance ID, before e is merged. The entry is usually
// an echo. It can also come from an earlier process, from Forget, or from a duplicate process. The caller
// must hold t.mtx.
func (t *memberTable) receiveOwnEntry(e *ring.Entry) {
	if t.member.ID == "" {
		return
	}
	t.learnProgress(&e.Member)
	if own := ring.MemberEntry(t.member); !ring.Newer(e, &own) {
		return
	}
	if f := t.conflicting; f != nil && !ring.Newer(e, new(ring.MemberEntry(*f))) {
		return // An entry that is at least as new is already being resolved.
	}
	// Telling an earlier process from a duplicate requires network probes, so leave it to runTasks.
	t.conflicting = new(e.Member)
	signal(t.taskReady)
}

// learnProgress copies the fields that outlive a process from an earlier entry of this instance. The
// caller must hold t.mtx.
func (t *memberTable) learnProgress(earlier *ring.Member) {
	// A ruler that takes over a rule group resumes from this time.
	if t.member.EvaluatedUpTo == 0 && t.member.Has(ring.RoleRuler) {
		t.member.EvaluatedUpTo = earlier.EvaluatedUpTo
	}
	if earlier.StorageID == t.member.StorageID && earlier.Registered > 0 { // The identity file may have been lost.
		t.id.Registered = min(t.id.Registered, earlier.Registered)
		t.member.Registered = t.id.Registered
	}
	// Neither an empty disk nor a successor may grant the time of the old HA leases again.
	t.member.LeasedUntil = max(t.member.LeasedUntil, earlier.LeasedUntil)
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
func (t *memberTable) runTasks(ctx context.Context) {
	for range service.Ticks(ctx, service.Schedule{Interval: duplicateCheckInterval, Wake: t.taskReady}) {
		t.resolveConflict()
	}
}

// resolveConflict handles the case that another process has registered in the ring with this
// process's instance ID. If the other process has exited, this process takes over the ring entry.
// If both are running, keepsInstanceID decides. The losing process stays out of the ring.
func (t *memberTable) resolveConflict() {
	t.mtx.Lock()
	conflicting := t.conflicting
	disputed := t.problems.problemText(problemIdentity) != ""
	t.mtx.Unlock()
	if conflicting == nil {
		if disputed && len(t.network.otherRuns()) == 0 {
			t.mtx.Lock()
			defer t.mtx.Unlock()
			if t.conflicting == nil {
				t.problems.setProblem(problemIdentity, "", 0) // The duplicate process is gone.
			}
		}
		return
	}

	duplicate := t.network.FindDuplicate()
	t.mtx.Lock()
	defer t.mtx.Unlock()
	if t.conflicting != conflicting {
		signal(t.taskReady) // A newer conflicting entry has arrived.
		return
	}
	if duplicate != "" && t.keepsInstanceID(conflicting, &t.member) {
		t.notAnnounced = fmt.Sprintf("duplicate instance ID: another process at %s also uses %q, so this process "+
			"stays out of the ring; set a different -ring.instance-id on one of them", duplicate, t.instance.ID)
		t.problems.setProblem(problemIdentity, t.notAnnounced, 0)
		t.announce() // This sends nothing, but stops accepting writes.
		return
	}

	t.conflicting = nil
	problem := ""
	if duplicate != "" {
		problem = fmt.Sprintf("duplicate instance ID: another process at %s also uses %q and stays out of the ring",
			duplicate, t.instance.ID)
	}
	t.problems.setProblem(problemIdentity, problem, 0)
	t.notAnnounced = ""
	if err := t.takeEpoch(conflicting.Epoch); err != nil {
		t.problems.setProblem(problemDisk, err.Error(), 0)
		return
	}
	t.problems.setProblem(problemDisk, "", 0)
	t.announce()
}

// keepsInstanceID reports whether a keeps the instance ID that b also uses. The ID belongs to its disk in
// the membership record, or else to the member that registered earlier. The caller must hold t.mtx.
func (t *memberTable) keepsInstanceID(a, b *ring.Member) bool {
	if d := t.Ring().Record().Holder(a.ID); d != nil && (d.StorageID == a.StorageID) != (d.StorageID == b.StorageID) {
		return d.StorageID == a.StorageID
	}
	return cmp.Or(cmp.Compare(a.Registered, b.Registered), cmp.Compare(a.StorageID, b.StorageID),
		cmp.Compare(a.Address, b.Address)) < 0
}
