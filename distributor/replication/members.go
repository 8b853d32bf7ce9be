package replication

import (
	"context"
	"slices"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring"
)

// RingProvider provides the current ring. Its Ring method never returns nil.
type RingProvider interface{ Ring() *ring.Ring }

// PeerProvider returns the client for a ring member. The Replicator reuses a client until the
// member's address or identity changes.
type PeerProvider interface{ Peer(m ring.Member) Peer }

// Peer is a client for a local or remote ingester.
type Peer interface {
	// Send sends a batch without blocking. It calls done exactly once, possibly before Send
	// returns. The caller must not modify the batch until done is called. The result is only valid
	// during the call of done. If the deadline of ctx expires, done is called with an error.
	Send(ctx context.Context, tenantID string, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error))
}

// Shards provides the size of the shuffle shard of each tenant.
type Shards interface {
	// ShardSize returns the number of ingesters that a tenant's series are
	// distributed across. 0 means all ingesters.
	ShardSize(tenantID string) int
}

// snapshot is an immutable list of the ingesters in one version of the ring.
//
// Each ingester has a number that does not change when other ingesters join or leave. The
// Replicator's series cache identifies ingesters by these numbers, so cached data stays valid when
// the ring changes. After an ingester has left, its number may be reused.
type snapshot struct {
	ring    *ring.Ring
	members []*member // indexed by member number; nil if the number is unused
	numbers []uint32  // member numbers, indexed by ring slot
}

// member is one ingester in a ring snapshot.
type member struct {
	id       string
	epoch    uint64 // ring.Member.Epoch
	zone     string
	address  string
	identity string // ring.Member.Identity
	number   uint32
	// run identifies one process lifetime of the member. It increases with each restart, and
	// differs between members that have had the same number.
	run  uint32
	peer Peer
	// inflight counts the bytes of this run's subrequests that await a response. It is shared
	// across snapshots.
	inflight *atomic.Int64
	sends    prometheus.Counter
	fails    prometheus.Counter
}

// snapshot returns an immutable list of the ingesters that are currently in the ring. The list is
// cached, and is rebuilt when the ring changes.
func (r *Replicator) snapshot() *snapshot {
	if v := r.current.Load(); v != nil && v.ring.Version() == r.rings.Ring().Version() {
		return v
	}

	r.snapshotMu.Lock()
	defer r.snapshotMu.Unlock()
	if old, latest := r.current.Load(), r.rings.Ring(); old == nil || old.ring.Version() != latest.Version() {
		r.current.Store(r.newSnapshot(old, latest))
	}
	return r.current.Load()
}

// newSnapshot builds the list of ingesters for a new version of the ring. An ingester that was in
// the previous snapshot keeps its index in the list, because the series cache refers to ingesters
// by index. The previous snapshot may be nil. The caller must hold r.snapshotMu.
func (r *Replicator) newSnapshot(old *snapshot, latest *ring.Ring) *snapshot {
	v, ingesters := &snapshot{ring: latest}, latest.Ingesters()
	if old != nil {
		v.members = slices.Clone(old.members)
	}
	for number, previous := range v.members {
		if previous != nil && !slices.ContainsFunc(ingesters, func(m ring.Member) bool { return m.ID == previous.id }) {
			v.members[number] = nil
			r.metrics.sends.DeleteLabelValues(previous.id)
			r.metrics.fails.DeleteLabelValues(previous.id)
		}
	}

	for _, m := range ingesters {
		next := &member{
			id: m.ID, epoch: m.Epoch, zone: latest.ZoneOf(m), address: m.Address, identity: m.Identity(),
			sends: r.metrics.sends.WithLabelValues(m.ID), fails: r.metrics.fails.WithLabelValues(m.ID),
		}
		number := slices.IndexFunc(v.members, func(was *member) bool { return was != nil && was.id == m.ID })
		if number >= 0 && v.members[number].epoch == m.Epoch {
			next.run, next.inflight = v.members[number].run, v.members[number].inflight
		} else {
			r.lastRun++
			next.run, next.inflight = r.lastRun, &atomic.Int64{}
		}

		// Reuse the peer if possible. A new peer would open its own stream, on which batches could
		// overtake the batches that are in flight on the old stream.
		if number >= 0 && v.members[number].address == next.address && v.members[number].identity == next.identity {
			next.peer = v.members[number].peer
		} else {
			next.peer = r.peers.Peer(m)
		}

		if number < 0 {
			number = slices.Index(v.members, nil)
		}
		if number < 0 {
			number = len(v.members)
			v.members = append(v.members, nil)
		}
		next.number = uint32(number)
		v.members[number] = next
		v.numbers = append(v.numbers, next.number)
	}
	return v
}

// placement determines which ingesters store each series of one tenant. Series are hashed into
// partitions, and each partition maps to a set of ingesters. A placement is valid for one version
// of the ring and one shuffle shard size.
type placement struct {
	epoch    uint32 // incremented for each new placement of the tenant; never 0
	shard    int
	snapshot *snapshot
	ring     *ring.Placement
}

// replicas finds the ingesters that store a partition (a group of series, by hash), and appends
// their indexes in snapshot.members to dst. It returns an error if too few ingesters accept writes.
func (p *placement) replicas(dst []uint32, partition uint16) ([]uint32, error) {
	found := p.ring.Replicas(partition)
	if found.Err != nil {
		return dst, found.Err
	}
	for _, slot := range found.Members {
		dst = append(dst, p.snapshot.numbers[slot])
	}
	return dst, nil
}

// placementFor returns the mapping from the tenant's series to ingesters, for ring snapshot v and
// the given shuffle shard size. It computes a new mapping if either has changed. Cached series are
// moved to their new ingesters when they are next written.
func (t *seriesCache) placementFor(v *snapshot, shard int) *placement {
	if p := t.placement.Load(); p != nil && p.snapshot == v && p.shard == shard {
		return p
	}

	t.placementMu.Lock()
	defer t.placementMu.Unlock()
	last := t.placement.Load()
	if last != nil && last.snapshot == v && last.shard == shard {
		return last
	}

	next := &placement{epoch: 1, shard: shard, snapshot: v, ring: v.ring.Placement(t.id, shard)}
	if last != nil {
		next.epoch = last.epoch + 1
	}
	t.placement.Store(next)
	return next
}

// placeEntry updates the list of ingesters that store the cached series e after a ring change. p is
// the new assignment of series to ingesters. Each ingester that stays in the list keeps its cached
// numeric ID for the series. The caller must hold the cache's write lock.
func (t *seriesCache) placeEntry(e *entry, replicas []replica, p *placement) error {
	if e.placementEpoch == p.epoch {
		return nil
	}

	var numbers [maxReplicas]uint32
	found, err := p.replicas(numbers[:0], e.partition)
	if err != nil {
		return err
	}

	var old [maxReplicas]replica
	found = found[:min(len(found), len(replicas))]
	known := old[:copy(old[:], replicas[:e.replicas])]
	for i, n := range found {
		replicas[i] = replica{member: n}
		for _, k := range known {
			if k.member == n {
				replicas[i] = k
			}
		}
	}
	e.replicas, e.placementEpoch = uint8(len(found)), p.epoch
	return nil
}
