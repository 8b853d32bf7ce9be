package gossip

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
)

const (
	// logAfter is how long the member may wait before the log says why it is not ACTIVE.
	logAfter = 3 * time.Second
	// repeatAfter is when a member says again that it is ACTIVE, for those whom the news did not reach.
	repeatAfter = time.Second
	// reactivateRetry is the pause after a disk error has kept a forgotten ingester from becoming ACTIVE.
	reactivateRetry = 5 * time.Second
)

// Activate makes a JOINING member ACTIVE, when it has met the others and its ordinal is settled. Until then it waits;
// NotActive says for what. For the first member of a cluster it returns before, and the member becomes ACTIVE when it meets
// another one. It returns ctx's error when that ends first, or an error of the disk.
func (n *Node) Activate(ctx context.Context) error {
	select {
	case <-n.joined:
	case <-ctx.Done():
		return fmt.Errorf("join the cluster: %w", context.Cause(ctx))
	}
	if err := n.takeClusterID(ctx); err != nil {
		return err
	}
	if err := n.claimOrdinal(ctx); err != nil {
		return err
	}
	if n.isFirst(ctx) {
		n.log.Info("first member of the cluster: it is ACTIVE once it has met another one")
		close(n.later)
		return nil
	}
	return n.becomeActive(ctx)
}

// isFirst reports whether this new ingester is alone while others are expected. Alone it cannot reach a quorum, and the others
// must know of it before it can.
func (n *Node) isFirst(ctx context.Context) bool {
	n.mtx.Lock()
	first := n.ingests && !n.id.Served && n.Ring().Quorum() > 1 && n.obstacle() == ""
	n.setProblem(problemInactive, "", 0)
	n.mtx.Unlock()
	return first && n.size() < 2 && n.awaitsOthers(ctx)
}

// activateLater goes on with Activate for a member that was the first, until ctx ends.
func (n *Node) activateLater(ctx context.Context) {
	select {
	case <-n.later:
	case <-ctx.Done():
		return
	}
	for n.size() < 2 {
		if service.Wait(ctx, n.cfg.GossipInterval) != nil {
			return
		}
	}
	err := n.claimOrdinal(ctx) // the other one may have been alone, too
	if err == nil {
		err = n.becomeActive(ctx)
	}
	if err != nil && ctx.Err() == nil {
		n.log.Error("member stays JOINING", "err", err)
	}
}

// leaveActiveState returns an ACTIVE ingester to JOINING after the cluster has forgotten it.
// Queriers no longer read from it, so it must introduce itself again before it accepts writes. The
// caller holds the mutex and announces the change.
func (n *Node) leaveActiveState() {
	if !n.ingests || n.member.State != ring.Active {
		return
	}
	n.member.State, n.id.Served = ring.Joining, false
	n.writable.Store(false)
	select {
	case n.rejoined <- struct{}{}:
	default:
	}
}

// reactivate makes the member ACTIVE again after each leaveActiveState, until ctx ends.
func (n *Node) reactivate(ctx context.Context) {
	for {
		select {
		case <-n.rejoined:
		case <-ctx.Done():
			return
		}
		for {
			err := n.becomeActive(ctx)
			if err == nil || ctx.Err() != nil {
				break
			}
			n.log.Error("member stays JOINING, retrying", "err", err)
			if service.Wait(ctx, reactivateRetry) != nil {
				return
			}
		}
	}
}

func (n *Node) becomeActive(ctx context.Context) error {
	for introduced := false; ; {
		reason := n.bootstrapObstacle()
		n.mtx.Lock()
		if reason = cmp.Or(reason, n.obstacle()); reason != "" {
			n.mtx.Unlock()
			if err := n.postpone(ctx, reason); err != nil {
				return err
			}
			continue
		}
		n.setProblem(problemInactive, "", 0)
		if introduced || !n.ingests || n.id.Served {
			err := n.activate()
			n.mtx.Unlock()
			return err
		}
		err := n.saveActivated(false)
		n.announce()
		n.mtx.Unlock()
		if err == nil {
			err = n.introduce(ctx)
		}
		if err != nil {
			return err
		}
		introduced = true
	}
}

// postpone notes why the member is not ACTIVE yet, and waits a little.
func (n *Node) postpone(ctx context.Context, reason string) error {
	n.mtx.Lock()
	n.setProblem(problemInactive, reason, logAfter)
	n.mtx.Unlock()
	if err := service.Wait(ctx, n.cfg.GossipInterval); err != nil {
		return fmt.Errorf("become ACTIVE: %s: %w", reason, err)
	}
	return nil
}

// NotActive says why Activate waits, or why the member is not as it should be; "" when all is well.
func (n *Node) NotActive() string {
	n.mtx.Lock()
	defer n.mtx.Unlock()
	if n.member.State != ring.Joining {
		if n.Cluster() == "" { // it has met one, and does not know whether that is its own
			return cmp.Or(n.notAnnounced, n.problems[problemCluster].text)
		}
		return n.notAnnounced
	}
	reason := cmp.Or(n.problems[problemInactive].text, n.obstacle())
	select {
	case <-n.later:
		// The first member reports ready while it is alone, so that an orchestrator starts the next one.
		if len(n.nodes.all()) < 2 {
			return reason
		}
	default:
	}
	return cmp.Or(reason, "it has not joined the cluster yet")
}

// obstacle is what keeps the member from being ACTIVE, or "". The caller holds the mutex.
func (n *Node) obstacle() string {
	switch {
	case n.notAnnounced != "":
		return n.notAnnounced
	case n.conflicting != nil:
		return "an entry of the same instance ID is being looked at"
	case n.member.State == ring.Joining && n.replicationFactorProblem(n.now()) != "":
		return n.replicationFactorProblem(n.now())
	case !n.ingests:
		return ""
	case n.member.Ordinal < 0:
		return "no ordinal is claimed yet"
	}
	if owner, ok := n.Ring().OrdinalOwner(n.member.Zone, n.member.Ordinal); ok && owner.ID != n.member.ID {
		return fmt.Sprintf("ordinal %d of zone %q belongs to %s at %s, which registered first: give one of them another "+
			"-ring.instance-id", n.member.Ordinal, n.Ring().ZoneOf(n.member), owner.ID, owner.Address)
	}
	return ""
}

// saveActivated notes on disk that this storage may hold samples from now on, and has it said; served that it is ACTIVE. The
// caller holds the mutex.
func (n *Node) saveActivated(served bool) error {
	err := n.saveIdentity(func(id *identity) {
		id.Activated, id.Served = true, id.Served || served
		if ordinal := n.member.Ordinal; n.claims {
			id.Claimed, id.ClaimedZone = &ordinal, n.member.Zone
		}
	})
	if err != nil {
		return fmt.Errorf("become ACTIVE: %w", err)
	}
	n.member.Fresh = false
	return nil
}

// activate announces ACTIVE. The caller holds the mutex.
func (n *Node) activate() error {
	if err := n.saveActivated(true); err != nil {
		return err
	}
	n.member.State = ring.Active
	n.announce()
	n.last.beat = n.last.beat.Add(repeatAfter - n.beatInterval()) // now and then a packet misses somebody
	n.log.Info("member is ACTIVE", "zone", n.Ring().ZoneOf(n.member), "ordinal", n.member.Ordinal, "epoch", n.member.Epoch)
	return nil
}

const (
	// introduceSettles is how many intervals of gossip the last one whom it told has to take notice: a member answers
	// before it merges what it was told.
	introduceSettles = 2
	// introduceSaves is how long it has to write it to disk, so that the end of all processes does not make it forgotten.
	introduceSaves = time.Second
)

// introduce sends this member's entry to every member that gossip considers alive. It returns when
// every read quorum includes an ingester that has received the entry.
//
// A new ingester may receive writes as soon as one distributor sees it ACTIVE. A querier that does not know it would take the
// rest of its zone for complete and miss acknowledged samples. A querier that was unreachable during the introduction
// learns of the new ingester from the ring digest in the responses of the others. So introduce does not wait for
// unreachable members: while it waited for a crashed ingester, writes would lack two replicas.
func (n *Node) introduce(ctx context.Context) error {
	told := map[string]string{n.address: n.instance.ID} // instances by address
	tried := map[string]bool{}
	for {
		missing, untried := map[string]string{}, false
		for _, node := range n.nodes.all() {
			if address := node.Address(); told[address] == "" {
				missing[address] = instanceOf(node.Name)
				untried = untried || !tried[address]
			}
		}
		few := n.unreachedQuorum(told)
		switch {
		case few == "" && len(missing) == 0 && len(told) == 1:
			return nil // There is no other member.
		case few == "" && !untried:
			if len(missing) > 0 {
				n.log.Warn("this member was not announced to all others before it becomes ACTIVE", "members", missing)
			}
			return service.Wait(ctx, max(introduceSettles*n.cfg.GossipInterval, introduceSaves))
		}

		before := len(told)
		n.joinAll(ctx, slices.Collect(maps.Keys(missing)), func(address string, err error) {
			tried[address] = true
			if err == nil {
				told[address] = missing[address]
			}
		})
		if ctx.Err() == nil && (before < len(told) || few == "") {
			continue
		}
		if err := n.postpone(ctx, few); err != nil {
			return err
		}
	}
}

// unreachedQuorum returns why a query could miss this ingester although the members in told know of
// it. It returns "" if every read quorum includes one of those members.
//
// The condition must hold twice: among all ingesters, and among the established ones alone. Without
// the second check, new ingesters on one side of a partition would vouch for each other, while
// queriers on the other side still reach a quorum of old ingesters that have heard of none of them.
func (n *Node) unreachedQuorum(told map[string]string) string {
	n.mtx.Lock()
	defer n.mtx.Unlock()
	n.publish()

	toldIDs := slices.Collect(maps.Values(told))
	for _, establishedOnly := range []bool{true, false} {
		if met, need := n.countWitnessZones(toldIDs, establishedOnly); met < need {
			return fmt.Sprintf("ingesters in %d zones know this ingester; %d zones are required so that every "+
				"query finds it", met, need)
		}
	}
	return ""
}

// countWitnessZones returns the number of zones with an ingester in told, and the number that is
// required. The caller holds the mutex.
func (n *Node) countWitnessZones(told []string, establishedOnly bool) (met, need int) {
	r := n.Ring()
	zones, witnessed := map[string]bool{}, map[string]bool{}
	if n.id.LostEpoch > n.id.ClearedEpoch {
		zones[r.ZoneOf(n.member)] = true // Queriers may still find the ingester that this one replaces.
	}
	for _, m := range r.Ingesters() {
		// An ingester that replaces a lost disk counts as established. Otherwise a cluster that has
		// lost all of its disks could not start.
		established := !m.Unintroduced || m.LostBefore > 0
		if m.ID == n.instance.ID || !m.HoldsData() || establishedOnly && !established {
			continue
		}
		zones[r.ZoneOf(m)] = true
		if slices.Contains(told, m.ID) {
			witnessed[r.ZoneOf(m)] = true
		}
	}

	// A query may skip one zone fewer than a quorum. Zones that its querier does not know count as skipped.
	return len(witnessed), r.Quorum() - max(0, r.RF()-len(zones))
}
