package ring

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"slices"
	"strings"
	"sync"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring/record"
)

const (
	// Partitions is the number of hash partitions into which each tenant's series are divided.
	Partitions = 1 << 16
	// MaxOrdinal is the largest valid ordinal, the number of an ingester within its zone.
	MaxOrdinal = record.MaxOrdinal
	// maxPlacements limits the number of cached per-tenant mappings from series to ingesters. A
	// mapping uses a few hundred bytes and takes microseconds to recompute.
	maxPlacements = 10_000
)

// Replicas is a set of ingesters that store copies of the same series. A tenant's series are
// divided into partitions by hash, and each partition has one such set.
type Replicas struct {
	// Members holds indexes into Ring.Ingesters (slots), at most one per zone. The slice must not
	// be modified.
	Members []int32
	// Err is set if fewer zones than a quorum accept writes, so that no write can succeed. Its kind
	// is errkind.Unavailable.
	Err error
}

// layout is the part of a ring that determines which ingesters store which series: the ingesters,
// grouped by zone, and the replication factor. Heartbeats do not change it.
type layout struct {
	rf, quorum int
	version    uint64
	ingesters  []Member
	zones      []zone // zones with at least one writable ingester, sorted by name
	err        error

	cache *placementCache
}

// placementCache caches which ingesters store which series. It holds the default mapping, and a
// mapping for each tenant that uses shuffle sharding (a subset of the ingesters). Mappings are
// computed on first use, and are kept across ring updates that leave the ingesters unchanged.
type placementCache struct {
	once  sync.Once
	table []int32 // the replica slots of each partition, in partition order

	mtx     sync.Mutex
	tenants map[tenantKey]*Placement
}

type tenantKey struct {
	tenant    string
	shardSize int
}

// zone holds the ingesters of one zone that take part in series placement.
type zone struct {
	name       string
	hash       uint64
	members    []zoneMember // writable ingesters sorted by ordinal, or the result of shardOf in a shuffle shard
	allMembers []zoneMember // all ingesters with an ordinal, including the ones that are currently not writable
	shardSize  int          // number of leading members that form the shuffle shard; the rest are substitutes
}

// zoneMember is an ingester in a zone's member list. It holds the ingester's number within the zone
// (ordinal) and its index in Ring.Ingesters (slot).
type zoneMember struct {
	ordinal  int
	hash     uint64
	slot     int32
	writable bool
}

func newLayout(cfg Config, rec *record.Record, members []Member) *layout {
	l := &layout{
		rf: cfg.ReplicationFactor, quorum: cfg.quorum(), cache: &placementCache{tenants: map[tenantKey]*Placement{}},
	}
	for i := range members {
		if members[i].Has(RoleIngester) && members[i].State != Left {
			l.ingesters = append(l.ingesters, members[i])
		}
	}
	slices.SortFunc(l.ingesters, func(a, b Member) int {
		return cmp.Or(cmp.Compare(zoneOf(cfg, &a), zoneOf(cfg, &b)), cmp.Compare(a.Ordinal, b.Ordinal),
			cmp.Compare(a.ID, b.ID))
	})

	l.version = versionOf(cfg, rec, l.ingesters)
	if err := rec.CheckOpen(); err != nil {
		l.err = errkind.Wrap(errkind.Unavailable, err)
		return l
	}
	l.zones = zonesOf(cfg, l.ingesters)
	if len(l.zones) < l.quorum {
		l.err = l.noQuorumError(cfg)
	}
	return l
}

// zonesOf groups ingesters by zone, in preparation for assigning series to them. The input must be
// sorted by zone. Zones in which no ingester accepts writes are omitted.
func zonesOf(cfg Config, ingesters []Member) (zones []zone) {
	for i := range ingesters {
		m := &ingesters[i]
		// Another ingester may have taken the ordinal of a retired disk.
		succeeds := func(o Member) bool { return o.Zone == m.Zone && o.Ordinal == m.Ordinal && o.State != Leaving }
		if m.Ordinal < 0 || m.State == Leaving && slices.ContainsFunc(ingesters, succeeds) {
			continue
		}

		name := zoneOf(cfg, m)
		if len(zones) == 0 || zones[len(zones)-1].name != name {
			zones = append(zones, zone{name: name, hash: hashString(name)})
		}
		z, number := &zones[len(zones)-1], ordinalInZone(cfg, m)
		//nolint:gosec // the number of ingesters is small
		p := zoneMember{ordinal: number, hash: ordinalHash(number), slot: int32(i), writable: m.Writable()}
		z.allMembers = append(z.allMembers, p)
		if p.writable {
			z.members = append(z.members, p)
		}
	}
	return slices.DeleteFunc(zones, func(z zone) bool { return len(z.members) == 0 })
}

// versionOf computes the value of Ring.Version. It hashes the fence, and the fields that determine where
// series are placed or how an ingester is reached, and ignores heartbeats.
func versionOf(cfg Config, rec *record.Record, ingesters []Member) uint64 {
	h := fnv.New64a()
	buf := binary.AppendUvarint([]byte(rec.Cluster+string(rec.Phase)), rec.Fence)
	h.Write(buf)
	for i := range ingesters {
		m := &ingesters[i]
		buf = buf[:0]
		for _, s := range []string{m.ID, m.Zone, m.StorageID, m.Address, m.HTTPAddress} {
			buf = append(binary.AppendUvarint(buf, uint64(len(s))), s...)
		}
		buf = binary.AppendVarint(buf, int64(m.Ordinal))
		buf = binary.AppendUvarint(buf, m.Epoch)
		buf = append(buf, byte(m.State))
		h.Write(buf)
	}
	return mix(h.Sum64() + uint64(cfg.ReplicationFactor)) //nolint:gosec // positive
}

// noQuorumError returns the error that writes fail with when too few zones have a writable ingester
// to form a quorum.
func (l *layout) noQuorumError(cfg Config) error {
	var have, notWritable []string
	for _, z := range l.zones {
		have = append(have, z.name)
	}
	for i := range l.ingesters {
		if m := &l.ingesters[i]; !m.Writable() {
			notWritable = append(notWritable, fmt.Sprintf("%s (%s) in %s", m.ID, m.State, zoneOf(cfg, m)))
		}
	}

	text := fmt.Sprintf("not enough zones with ACTIVE ingesters: found %d [%s], but replication factor %d requires %d",
		len(have), strings.Join(have, ", "), l.rf, l.quorum)
	if len(notWritable) > 0 {
		text += "; not writable: " + strings.Join(notWritable[:min(len(notWritable), 10)], ", ")
	}
	return errkind.New(errkind.Unavailable, "%s", text)
}

// Placement maps the series of one tenant to ingesters. It is immutable and safe for concurrent
// use.
type Placement struct {
	layout *layout
	seed   uint64
	zones  []zone // the tenant's shuffle shard, or nil if the tenant uses all ingesters and the shared replica table
}

// placement returns the mapping of a tenant's series to ingesters. The result is cached per tenant
// and shard size.
func (l *layout) placement(tenant string, shardSize int) *Placement {
	key := tenantKey{tenant: tenant, shardSize: max(shardSize, 0)}
	l.cache.mtx.Lock()
	defer l.cache.mtx.Unlock()
	if p := l.cache.tenants[key]; p != nil {
		return p
	}

	p := &Placement{layout: l, seed: hashString(tenant)}
	if key.shardSize > 0 {
		p.zones = l.shardZones(p.seed, key.shardSize)
	}
	if len(l.cache.tenants) >= maxPlacements {
		clear(l.cache.tenants)
	}
	l.cache.tenants[key] = p
	return p
}

// Version returns the version of the ring from which this assignment of series to ingesters was
// computed. See Ring.Version.
func (p *Placement) Version() uint64 { return p.layout.version }

// Ingesters returns all ingesters. The numbers in Replicas.Members are indexes into this slice.
// Fields that do not affect series placement, such as Heartbeat, may be out of date.
func (p *Placement) Ingesters() []Member { return p.layout.ingesters }

// Partition returns the partition (hash bucket) that a series belongs to, given the
// labels.StableHash of the series.
func (p *Placement) Partition(stableHash uint64) uint16 {
	return uint16(mix(p.seed^mix(stableHash)) >> 48)
}

// Replicas returns the ingesters that store a partition (a hash bucket of the tenant's series). It
// selects one ingester per zone by rendezvous hashing. If there are more zones than replicas, it
// selects the zones in the same way.
//
// Ingesters are hashed by their number within the zone, so ingesters with the same number in
// different zones store the same series.
func (p *Placement) Replicas(partition uint16) Replicas {
	l := p.layout
	if l.err != nil {
		return Replicas{Err: l.err}
	}
	if p.zones != nil {
		return Replicas{Members: appendReplicas(make([]int32, 0, min(l.rf, len(p.zones))), p.zones, l.rf, partition)}
	}

	l.cache.once.Do(func() { l.cache.table = l.computeReplicaTable() })
	width := min(l.rf, len(l.zones))
	at := int(partition) * width
	return Replicas{Members: l.cache.table[at : at+width : at+width]}
}

// zoneOf returns the member's configured zone. An ingester without one is assigned a virtual zone
// based on its number (ordinal), so that consecutively numbered ingesters are in different zones.
// zoneOf returns "" if the member has neither a zone nor an ordinal.
func zoneOf(cfg Config, m *Member) string {
	if m.Zone != "" {
		return m.Zone
	}
	if m.Ordinal < 0 {
		return ""
	}
	return record.VirtualZone(m.Ordinal, cfg.ReplicationFactor)
}

// ordinalInZone returns an ingester's number within its zone. The number determines which series
// the ingester stores, and is normally m.Ordinal.
func ordinalInZone(cfg Config, m *Member) int {
	if m.Zone != "" || m.Ordinal < 0 {
		return m.Ordinal
	}
	// Ingesters without a configured zone are distributed round-robin over one virtual zone per
	// replica, and are renumbered from 0 within each virtual zone.
	return m.Ordinal / cfg.ReplicationFactor
}

// ZoneOf returns the availability zone of a ring member. An ingester without a configured zone gets
// a virtual zone, which is derived from its instance number (ordinal). ZoneOf returns "" if the
// member has neither a configured nor a virtual zone.
func (r *Ring) ZoneOf(m Member) string { return zoneOf(r.cfg, &m) }

// Share returns the fraction of the tenant's series, from 0 to 1, that the ingester with the given
// ID is expected to hold. Callers use it to convert a cluster-wide limit into a per-ingester limit.
// The result is 0 if the ingester receives none of the tenant's writes.
func (p *Placement) Share(id string) float64 {
	zones := p.zones
	if zones == nil {
		zones = p.layout.zones
	}
	for i := range zones {
		writable, found := 0, false
		for _, m := range zones[i].members {
			if m.writable {
				writable++
				found = found || p.layout.ingesters[m.slot].ID == id
			}
		}
		if found {
			// The tenant's writable ingesters in a zone hold equal fractions of that zone's series.
			return float64(min(p.layout.rf, len(zones))) / float64(len(zones)*writable)
		}
	}
	return 0
}

// seriesPerShardMember is the part of a tenant's series limit for which an automatic shard has one
// ingester per zone. It is a tenth or less of a large ingester, so that tenants spread evenly.
const seriesPerShardMember = 500_000

// AutoShardSize returns the default size of the shuffle shard of a tenant with the given series
// limit. It returns 0, which means all ingesters, for a tenant without a limit.
func (r *Ring) AutoShardSize(maxSeries int) int {
	if maxSeries <= 0 {
		return 0
	}
	return r.RF() * ((maxSeries-1)/seriesPerShardMember + 1)
}

// Shard returns the set of the IDs of the ingesters in the tenant's shuffle shard, including the
// substitutes of members that do not accept writes. It returns nil if the tenant uses all ingesters.
//
// A zone without a writable ingester has no shard. The result includes all of its ingesters.
func (r *Ring) Shard(tenant string, shardSize int) map[string]bool {
	if shardSize <= 0 {
		return nil
	}
	zones := r.Placement(tenant, shardSize).zones
	if zones == nil {
		return nil
	}

	ids := map[string]bool{}
	for _, z := range zones {
		for _, m := range z.members {
			ids[r.layout.ingesters[m.slot].ID] = true
		}
	}
	for i := range r.layout.ingesters {
		m := &r.layout.ingesters[i]
		if !m.Writable() && !slices.ContainsFunc(zones, func(z zone) bool { return z.name == zoneOf(r.cfg, m) }) {
			ids[m.ID] = true
		}
	}
	return ids
}
