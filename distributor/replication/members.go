package replication

import (
	"context"
	"slices"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/ring"
)

// Rings tells the ring as it is now. It never returns nil.
type Rings interface{ Ring() *ring.Ring }

// Peers finds the way to a member. It is asked again when the member's address or identity changes.
type Peers interface{ Peer(m ring.Member) Peer }

// Peer is an ingester, here or elsewhere.
type Peer interface {
	// Send sends a batch and calls done once: maybe before it returns. It never blocks. The batch must not change until done is
	// called, and the result is valid in done only. After the deadline of ctx done is called with an error.
	Send(ctx context.Context, tenantID string, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error))
}

// Limits answers with a tenant's limits.
type Limits interface {
	// IngestionTenantShardSize is how many ingesters share a tenant's series; 0 is all.
	IngestionTenantShardSize(tenantID string) int
}

// snapshot is the members of one version of the ring. Members have numbers that stay theirs from version to version, other
// than the ring's slots, so that what a cache knows of a member outlives changes of others. The number of one that has gone
// is given to the next that comes. It is immutable.
type snapshot struct {
	ring    *ring.Ring
	members []*member // by number; nil where one has gone
	numbers []uint32  // by slot
}

// member is an ingester of a snapshot.
type member struct {
	id       string
	epoch    uint64 // in the ring
	zone     string
	address  string
	identity string // ring.Member.Identity
	number   uint32
	run      uint32 // of the member from one start to the next: differs among all that had the number, and grows
	peer     Peer
	inflight *atomic.Int64 // bytes of subrequests of the run without an answer, over all snapshots
	sends    prometheus.Counter
	fails    prometheus.Counter
}

// snapshot returns the present members.
func (r *Replicator) snapshot() *snapshot {
	if v := r.current.Load(); v != nil && v.ring.Version() == r.rings.Ring().Version() {
		return v
	}
	r.snapshotMu.Lock()
	defer r.snapshotMu.Unlock()
	if old, now := r.current.Load(), r.rings.Ring(); old == nil || old.ring.Version() != now.Version() {
		r.current.Store(r.newSnapshot(old, now))
	}
	return r.current.Load()
}

// newSnapshot returns the members of a ring that follows that of old, which is nil for the first. The caller holds snapshotMu.
func (r *Replicator) newSnapshot(old *snapshot, now *ring.Ring) *snapshot {
	v, ingesters := &snapshot{ring: now}, now.Ingesters()
	if old != nil {
		v.members = slices.Clone(old.members)
	}
	for number, was := range v.members {
		if was != nil && !slices.ContainsFunc(ingesters, func(m ring.Member) bool { return m.ID == was.id }) {
			v.members[number] = nil
			r.metrics.sends.DeleteLabelValues(was.id)
			r.metrics.fails.DeleteLabelValues(was.id)
		}
	}
	for _, m := range ingesters {
		next := &member{
			id: m.ID, epoch: m.Epoch, zone: now.ZoneOf(m), address: m.Address, identity: m.Identity(),
			sends: r.metrics.sends.WithLabelValues(m.ID), fails: r.metrics.fails.WithLabelValues(m.ID),
		}
		number := slices.IndexFunc(v.members, func(was *member) bool { return was != nil && was.id == m.ID })
		if number >= 0 && v.members[number].epoch == m.Epoch {
			next.run, next.inflight = v.members[number].run, v.members[number].inflight
		} else {
			r.lastRun++
			next.run, next.inflight = r.lastRun, &atomic.Int64{}
		}
		// A second peer would have a stream of its own, which may overtake what is underway on the first.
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

// placement says where the series of one tenant go in one snapshot.
type placement struct {
	epoch    uint32 // differs when placement does; never 0
	shard    int
	snapshot *snapshot
	ring     *ring.Placement
}

// replicas appends the numbers of the members of a partition. The error is why there are too few.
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

// placementFor returns the placement of the tenant's series in v. Entries that were placed otherwise are placed anew when they
// are seen next.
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

// placeEntry places an entry. The caller holds the write lock.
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
