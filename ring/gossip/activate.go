package gossip

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
)

const (
	// logAfter is how long a startup problem must last before it is logged.
	logAfter = 3 * time.Second
	// repeatAfter is the delay after which a member repeats the announcement of a change, in case a
	// member missed it.
	repeatAfter = time.Second
)

// Activate blocks until this member has tried to reach the cluster, and may use its instance ID.
// NotActive returns the reason meanwhile. Activate then makes the member ACTIVE, unless it is an
// ingester, whose state depends on the membership record. It fails only if ctx ends.
func (n *Node) Activate(ctx context.Context) error {
	select {
	case <-n.joined:
	case <-ctx.Done():
		return fmt.Errorf("interrupted while waiting to join the cluster: %w", context.Cause(ctx))
	}

	for reason := n.delayReason(); reason != ""; reason = n.delayReason() {
		if err := service.Wait(ctx, n.cfg.GossipInterval); err != nil {
			return fmt.Errorf("stopped waiting to become ACTIVE in the ring (delayed because: %s): %w", reason, err)
		}
	}
	if !n.isIngester {
		n.Update(func(m *ring.Member) { m.State = ring.Active })
	}
	return nil
}

// NotActive returns the reason why this process is not yet a ready member of the ring, for example
// that it has not joined the cluster. It returns "" if the process is ready.
func (t *memberTable) NotActive() string {
	t.mtx.Lock()
	defer t.mtx.Unlock()
	switch {
	case t.member.State == ring.Joining:
		return cmp.Or(t.activationBlocker(), t.problems.problemText(ProblemInactive),
			"the member has not joined the cluster yet")
	case t.cluster.Cluster() == "": // The member may have found a cluster that it cannot confirm as its own.
		return cmp.Or(t.notAnnounced, t.problems.problemText(problemCluster))
	default:
		return t.notAnnounced
	}
}

// delayReason is like activationBlocker, but takes the lock.
func (t *memberTable) delayReason() string {
	t.mtx.Lock()
	defer t.mtx.Unlock()
	return t.activationBlocker()
}

// activationBlocker returns the reason why the member must not be ACTIVE, or "" if there is none.
// The caller must hold t.mtx.
func (t *memberTable) activationBlocker() string {
	if t.conflicting != nil {
		return cmp.Or(t.notAnnounced, "checking a conflicting ring entry with the same instance ID")
	}
	return t.notAnnounced
}

// CheckWritable returns an error with the reason if this ingester is not ready for writes.
func (n *Node) CheckWritable() error {
	if reason := n.NotActive(); reason != "" {
		return errkind.New(errkind.Unavailable, "ingester %s is not accepting writes: %s", n.instance.ID, reason)
	}
	return nil
}
