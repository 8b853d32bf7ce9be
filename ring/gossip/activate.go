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

	for {
		n.mtx.Lock()
		reason := n.activationBlocker()
		n.mtx.Unlock()
		if reason == "" {
			break
		}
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
func (n *Node) NotActive() string {
	n.mtx.Lock()
	defer n.mtx.Unlock()
	switch {
	case n.member.State == ring.Joining:
		return cmp.Or(n.activationBlocker(), n.problems[ProblemInactive].text,
			"the member has not joined the cluster yet")
	case n.Cluster() == "": // The member may have found a cluster that it cannot confirm as its own.
		return cmp.Or(n.notAnnounced, n.problems[problemCluster].text)
	default:
		return n.notAnnounced
	}
}

// activationBlocker returns the reason why the member must not be ACTIVE, or "" if there is none.
// The caller must hold n.mtx.
func (n *Node) activationBlocker() string {
	if n.conflicting != nil {
		return cmp.Or(n.notAnnounced, "checking a conflicting ring entry with the same instance ID")
	}
	return n.notAnnounced
}

// CheckWritable returns an error with the reason if this ingester is not ready for writes.
func (n *Node) CheckWritable() error {
	if reason := n.NotActive(); reason != "" {
		return errkind.New(errkind.Unavailable, "ingester %s is not accepting writes: %s", n.instance.ID, reason)
	}
	return nil
}
