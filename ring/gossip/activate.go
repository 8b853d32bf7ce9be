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
	// logAfter is how long a startup problem must last before it is logged.
	logAfter = 3 * time.Second
	// repeatAfter is the delay after which a member repeats its first ACTIVE announcement, in case
	// a member missed it.
	repeatAfter = time.Second
	// reactivateRetry is the delay between attempts of an ingester to become ACTIVE again after it
	// was removed from the ring. An attempt fails if the member's state cannot be written to disk.
	reactivateRetry = 5 * time.Second
)

// Activate changes this member's ring state from JOINING to ACTIVE. It blocks until the member has
// joined the cluster and, if it is an ingester, has claimed a position in the ring. While Activate
// blocks, NotActive returns the reason. Activate fails if ctx ends or a disk write fails.
//
// The first ingester of a new cluster cannot form a quorum alone. In that case, Activate returns
// early, and the ingester becomes ACTIVE in the background once a second member appears.
func (n *Node) Activate(ctx context.Context) error {
	select {
	case <-n.joined:
	case <-ctx.Done():
		return fmt.Errorf("interrupted while waiting to join the cluster: %w", context.Cause(ctx))
	}

	if err := n.takeClusterID(ctx); err != nil {
		return err
	}
	if err := n.claimOrdinal(ctx); err != nil {
		return err
	}

	if n.isFirst(ctx) {
		n.log.Info(
			"this instance is the first member of the cluster, waiting for another member before becoming ACTIVE " +
				"in the ring")
		close(n.activationDeferred)
		return nil
	}
	return n.becomeActive(ctx)
}

// isFirst reports whether this is the first ingester of a new cluster: it has never been ACTIVE,
// and none of the other members in its join list is reachable yet. Such an ingester must wait for
// another member before it accepts writes, because it cannot form a quorum alone.
func (n *Node) isFirst(ctx context.Context) bool {
	n.mtx.Lock()
	first := n.isIngester && !n.id.Served && n.Ring().Quorum() > 1 && n.activationBlocker() == ""
	n.setProblem(problemInactive, "", 0)
	n.mtx.Unlock()
	return first && n.size() < 2 && n.expectsPeers(ctx)
}

// activateLater marks the first member of a new cluster as ACTIVE in the ring, once a second member
// has joined. It runs in the background, so that the first member's startup does not block. On any
// other member, it only waits for ctx to be done.
func (n *Node) activateLater(ctx context.Context) {
	select {
	case <-n.activationDeferred:
	case <-ctx.Done():
		return
	}

	for n.size() < 2 {
		if service.Wait(ctx, n.cfg.GossipInterval) != nil {
			return
		}
	}

	err := n.claimOrdinal(ctx) // The other member may have claimed the same ordinal while it was alone.
	if err == nil {
		err = n.becomeActive(ctx)
	}
	if err != nil && ctx.Err() == nil {
		n.log.Error("ingester could not become ACTIVE in the ring and stays JOINING", "err", err)
	}
}

// leaveActiveState moves an ACTIVE ingester back to JOINING after the other members have removed it
// from the ring. The ingester must not accept writes until queriers know about it again, or its
// samples would be missing from queries. The caller must hold n.mtx, and must gossip the new state.
func (n *Node) leaveActiveState() {
	if !n.isIngester || n.member.State != ring.Active {
		return
	}
	n.member.State, n.id.Served = ring.Joining, false
	n.writable.Store(false)
	select {
	case n.rejoined <- struct{}{}:
	default:
	}
}

// reactivate runs until ctx ends. Whenever the other members have removed this ingester from the
// ring although it is running, reactivate rejoins the ring and makes the ingester ACTIVE again.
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
			n.log.Error("rejoining the ring failed, staying in state JOINING and retrying", "err", err)
			if service.Wait(ctx, reactivateRetry) != nil {
				return
			}
		}
	}
}

// becomeActive changes this member's state in the ring to ACTIVE, after waiting until all
// preconditions are met. A new ingester first makes itself known to the other members.
func (n *Node) becomeActive(ctx context.Context) error {
	for introduced := false; ; {
		reason := n.bootstrapBlocker()
		n.mtx.Lock()
		if reason = cmp.Or(reason, n.activationBlocker()); reason != "" {
			n.mtx.Unlock()
			if err := n.postpone(ctx, reason); err != nil {
				return err
			}
			continue
		}

		n.setProblem(problemInactive, "", 0)
		if introduced || !n.isIngester || n.id.Served {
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

// postpone records why this instance cannot become ACTIVE in the ring yet, and then waits for one
// gossip interval.
func (n *Node) postpone(ctx context.Context, reason string) error {
	n.mtx.Lock()
	n.setProblem(problemInactive, reason, logAfter)
	n.mtx.Unlock()
	if err := service.Wait(ctx, n.cfg.GossipInterval); err != nil {
		return fmt.Errorf("stopped waiting to become ACTIVE in the ring (delayed because: %s): %w", reason, err)
	}
	return nil
}

// NotActive returns the reason why this process is not yet a ready member of the ring, for example
// that it has not joined the cluster. It returns "" if the process is ready.
func (n *Node) NotActive() string {
	n.mtx.Lock()
	defer n.mtx.Unlock()
	if n.member.State != ring.Joining {
		if n.Cluster() == "" { // The member may have found a cluster that it cannot confirm as its own.
			return cmp.Or(n.notAnnounced, n.problems[problemCluster].text)
		}
		return n.notAnnounced
	}

	reason := cmp.Or(n.problems[problemInactive].text, n.activationBlocker())
	select {
	case <-n.activationDeferred:
		// The first member reports ready while it is alone, so that an orchestrator starts the next one.
		if len(n.nodes.all()) < 2 {
			return reason
		}
	default:
	}
	return cmp.Or(reason, "the member has not joined the cluster yet")
}

// activationBlocker returns the reason why the member must not be ACTIVE, or "" if there is none.
// The caller must hold n.mtx.
func (n *Node) activationBlocker() string {
	switch {
	case n.notAnnounced != "":
		return n.notAnnounced
	case n.conflicting != nil:
		return "checking a conflicting ring entry with the same instance ID"
	case n.member.State == ring.Joining && n.replicationFactorProblem(n.now()) != "":
		return n.replicationFactorProblem(n.now())
	case !n.isIngester:
		return ""
	case n.member.Ordinal < 0:
		return "the ingester has not claimed an ordinal (its number within its zone) yet"
	}
	if owner, ok := n.Ring().OrdinalOwner(n.member.Zone, n.member.Ordinal); ok && owner.ID != n.member.ID {
		return fmt.Sprintf("ordinal %d of zone %q belongs to %s at %s, which registered first; set a different "+
			"-ring.instance-id on one of the two ingesters", n.member.Ordinal, n.Ring().ZoneOf(n.member),
			owner.ID, owner.Address)
	}
	return ""
}

// saveActivated records on disk that this ring member may hold samples from now on, so that it is
// no longer treated as new and empty. If the "served" argument is true, it also records that the
// member has reached the ACTIVE state. The caller must hold n.mtx.
func (n *Node) saveActivated(served bool) error {
	err := n.saveIdentity(func(id *identity) {
		id.Activated, id.Served = true, id.Served || served
		if ordinal := n.member.Ordinal; n.claimsOrdinal {
			id.Claimed, id.ClaimedZone = &ordinal, n.member.Zone
		}
	})
	if err != nil {
		return fmt.Errorf("failed to set the ingester's ring state to ACTIVE: %w", err)
	}
	n.member.Fresh = false
	return nil
}

// activate changes this ring member's state to ACTIVE, saves the change, and gossips it to the
// other members. The caller must hold n.mtx.
func (n *Node) activate() error {
	if err := n.saveActivated(true); err != nil {
		return err
	}
	n.member.State = ring.Active
	n.announce()
	// Schedule an early heartbeat, because gossip occasionally misses a member.
	n.last.beat = n.last.beat.Add(repeatAfter - n.beatInterval())
	n.log.Info("member is ACTIVE", "zone", n.Ring().ZoneOf(n.member), "ordinal", n.member.Ordinal,
		"epoch", n.member.Epoch)
	return nil
}

const (
	// introduceMergeIntervals is the number of gossip intervals that a new ingester waits after it
	// has sent its ring entry to the other members, before it accepts writes. The wait is needed
	// because memberlist responds to a join before it merges the received state.
	introduceMergeIntervals = 2
	// introduceSaveDelay is how long a new ingester waits for the other members to write its ring
	// entry to disk before it accepts writes. The entry then survives a crash of all processes.
	introduceSaveDelay = time.Second
)

// introduce announces this new ingester to the other ring members. It must run before the ingester
// accepts writes, because a querier that is unaware of the ingester would miss its samples. It
// blocks until every possible read quorum includes an ingester that has received the announcement.
func (n *Node) introduce(ctx context.Context) error {
	informed := map[string]string{n.address: n.instance.ID} // instance IDs by gossip address
	tried := map[string]bool{}
	for {
		missing, untried := map[string]string{}, false
		for _, node := range n.nodes.all() {
			if address := node.Address(); informed[address] == "" {
				missing[address] = instanceOf(node.Name)
				untried = untried || !tried[address]
			}
		}
		noQuorumReason := n.unreachedQuorum(informed)
		switch {
		case noQuorumReason == "" && len(missing) == 0 && len(informed) == 1:
			return nil // There is no other member.
		// Do not wait for unreachable members. While this ingester waited for a crashed ingester,
		// writes would lack two replicas. A querier that missed the announcement notices from the
		// ring hash in query responses that its ring is outdated.
		case noQuorumReason == "" && !untried:
			if len(missing) > 0 {
				n.log.Warn("ingester becomes ACTIVE although some ring members could not be reached",
					"members", missing)
			}
			return service.Wait(ctx, max(introduceMergeIntervals*n.cfg.GossipInterval, introduceSaveDelay))
		}

		before := len(informed)
		n.joinAll(ctx, slices.Collect(maps.Keys(missing)), func(address string, err error) {
			tried[address] = true
			if err == nil {
				informed[address] = missing[address]
			}
		})
		if ctx.Err() == nil && (before < len(informed) || noQuorumReason == "") {
			continue
		}
		if err := n.postpone(ctx, noQuorumReason); err != nil {
			return err
		}
	}
}

// unreachedQuorum returns the reason why a query could still overlook this newly joined ingester.
// It returns "" once ingesters in enough zones know about the join.
//
// The "informed" argument holds the IDs of the ring members that know about the join, keyed by
// address.
func (n *Node) unreachedQuorum(informed map[string]string) string {
	n.mtx.Lock()
	defer n.mtx.Unlock()
	n.publish()

	informedIDs := slices.Collect(maps.Values(informed))
	// Check twice, with and without the ingesters that are new themselves. Otherwise new ingesters
	// on one side of a network partition could inform only each other, while queriers on the other
	// side reach a quorum of old ingesters that know none of them.
	for _, establishedOnly := range []bool{true, false} {
		if met, need := n.countWitnessZones(informedIDs, establishedOnly); met < need {
			return fmt.Sprintf("ingesters in %d zones know this ingester; %d zones are required so that every "+
				"query finds it", met, need)
		}
	}
	return ""
}

// countWitnessZones measures how widely this new ingester is known in the cluster. The first result
// is the number of zones in which at least one ingester has received this ingester's ring entry.
// The second is the number of such zones required before this ingester may accept writes.
//
// The "informed" argument lists the members that have received the entry. If establishedOnly is
// true, other new ingesters do not count. The caller must hold n.mtx.
func (n *Node) countWitnessZones(informed []string, establishedOnly bool) (met, need int) {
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
		if slices.Contains(informed, m.ID) {
			witnessed[r.ZoneOf(m)] = true
		}
	}

	// A query may skip one zone fewer than a quorum. Zones that its querier does not know count as skipped.
	return len(witnessed), r.Quorum() - max(0, r.RF()-len(zones))
}
