// Package ring computes series placement and quorums from the table of cluster members. It
// determines which ingesters store a series, which ingesters a query must read, and when an
// unreachable member can be forgotten (removed from the ring).
//
// A [Table] holds one [Entry] per instance, and [Merge] combines entries in any order with the same
// result. [New] builds an immutable [Ring] from the entries. Writers use [Ring.Placement] and
// [QuorumOutcome], and readers use [Ring.ReadZones]. Series are hashed into partitions. Rendezvous
// hashing assigns each partition to one ingester per zone, based on the ingester's ordinal, its
// number within the zone.
//
// A zone has a loss if it may lack samples that are not in the bucket. Queries never use a zone with a
// hard loss, such as a replaced disk. They use a zone with a soft loss, such as a power failure, if too
// few other zones are available, and the result then has a warning.
//
// The package uses no goroutines, network, disk or clock, so tests can simulate hundreds of
// members. Callers pass in the current time. Package ring/gossip exchanges the entries between
// processes.
package ring

import (
	"cmp"
	"encoding/binary"
	"flag"
	"fmt"
	"hash/fnv"
	"slices"
	"time"

	"github.com/duramendb/duramen/internal/settings/duration"
)

// Ring is one process's snapshot of the cluster members. It is immutable and safe for concurrent
// use.
type Ring struct {
	cfg     Config
	now     time.Time
	entries []Entry
	members []Member // the entries that are not tombstones, sorted by ID
	// forgotten holds the IDs of the tombstones, in order.
	forgotten []string
	// forced holds the tombstones that record a loss.
	forced []*Tombstone
	layout *layout
	digest uint64
	// autoShards is true if all ingesters have the feature version.AutoShards.
	autoShards bool
}

// New builds a ring from a list of member entries, such as those of a Table. It takes about as long
// as sorting the entries, because replica sets are only computed on first use.
func New(cfg Config, entries []Entry, now time.Time) *Ring {
	return build(cfg.withDefaults(), entries, now, nil)
}

// Next returns a new ring with the configuration of r and the given entries. It is cheaper than
// New, because it can reuse the mapping from series to ingesters. The mapping is rebuilt if an
// ingester was added, removed or restarted, or if an ingester's disk, state, zone, ordinal or
// address changed.
func (r *Ring) Next(entries []Entry, now time.Time) *Ring {
	return build(r.cfg, entries, now, r.layout)
}

func build(cfg Config, entries []Entry, now time.Time, last *layout) *Ring {
	entries = slices.Clone(entries)
	slices.SortFunc(entries, func(a, b Entry) int { return cmp.Compare(a.ID(), b.ID()) })

	r := &Ring{cfg: cfg, now: now, entries: entries, digest: digestOf(entries)}
	r.members = make([]Member, 0, len(entries))
	for i := range entries {
		if entries[i].Forgotten == nil {
			r.members = append(r.members, entries[i].Member)
		} else {
			r.forgotten = append(r.forgotten, entries[i].ID())
			if entries[i].LostBefore() > 0 {
				r.forced = append(r.forced, entries[i].Forgotten)
			}
		}
	}

	r.layout = newLayout(cfg, r.members)
	r.autoShards = supportAutoShards(r.layout.ingesters)
	if last != nil && last.version == r.layout.version {
		kept := *last // Keep the cached replica sets, but use the latest announcements.
		kept.ingesters = r.layout.ingesters
		r.layout = &kept
	}
	return r
}

// Version returns a hash of the assignment of series to ingesters. Two rings with the same version
// send every series to the same ingesters, and their Ingesters methods return the same order.
// Heartbeats do not change the version.
func (r *Ring) Version() uint64 { return r.layout.version }

// RF returns the replication factor.
func (r *Ring) RF() int { return r.cfg.ReplicationFactor }

// Quorum returns the number of replicas that must store a sample before the write is acknowledged.
func (r *Ring) Quorum() int { return r.cfg.quorum() }

func (c Config) quorum() int { return c.ReplicationFactor/2 + 1 }

// Config returns the ring's configuration with defaults applied.
func (r *Ring) Config() Config { return r.cfg }

// Entries returns all entries, including tombstones, sorted by ID. The slice must not be modified.
func (r *Ring) Entries() []Entry { return r.entries }

// Forgotten returns the sorted IDs of the members that were removed from the ring after becoming
// unreachable. The slice must not be modified.
func (r *Ring) Forgotten() []string { return r.forgotten }

// Get returns the member with the given instance ID, or false if it is unknown or was removed from
// the ring.
func (r *Ring) Get(id string) (Member, bool) {
	i, ok := slices.BinarySearchFunc(r.members, id, func(m Member, id string) int { return cmp.Compare(m.ID, id) })
	if !ok {
		return Member{}, false
	}
	return r.members[i], true
}

// Members returns the members with the given role that can serve requests, which are the live
// members in state ACTIVE or READ_ONLY.
func (r *Ring) Members(role Role) []Member {
	var usable []Member
	for i := range r.members {
		if r.usable(&r.members[i], role) {
			usable = append(usable, r.members[i])
		}
	}
	return usable
}

func (r *Ring) usable(m *Member, role Role) bool {
	return m.Has(role) && (m.State == Active || m.State == ReadOnly) && r.Alive(*m, r.now)
}

// Alive reports whether the member is considered running. That is the case if it has sent a
// heartbeat within the heartbeat timeout or, in a large cluster, responds to gossip probes.
func (r *Ring) Alive(m Member, now time.Time) bool {
	return m.State != Left && m.Reachable || r.HeartbeatFresh(m, now)
}

// HeartbeatFresh reports whether this process has received a heartbeat from the member within the
// heartbeat timeout, measured by the local clock. It returns false for a member that has left.
func (r *Ring) HeartbeatFresh(m Member, now time.Time) bool {
	return m.State != Left && m.Seen >= now.Add(-r.cfg.HeartbeatTimeout).UnixMilli()
}

// Owner assigns a key to one of the ring members with the given role, using rendezvous hashing. The
// candidates are the result of Ring.Members. Owner returns false if there are none. When a member
// joins, keys move only to that member.
func (r *Ring) Owner(role Role, key string) (Member, bool) {
	var best *Member
	var highest uint64
	hash := hashString(key)
	for i := range r.members {
		m := &r.members[i]
		if !r.usable(m, role) {
			continue
		}
		if score := mix(hash ^ hashString(m.ID)); best == nil || score > highest {
			best, highest = m, score
		}
	}
	if best == nil {
		return Member{}, false
	}
	return *best, true
}

// Ingesters returns all ingesters that have not left the ring, sorted by zone, number within the
// zone, and ID. Rings with the same Version have each ingester at the same index, which is called
// its slot. The slice must not be modified.
func (r *Ring) Ingesters() []Member { return r.layout.ingesters }

// Placement returns the mapping from a tenant's series to ingesters. shardSize is the total number
// of ingesters in the tenant's shuffle shard, or 0 to use all ingesters. With a replication factor
// of N, the shard is spread over N zones.
func (r *Ring) Placement(tenant string, shardSize int) *Placement {
	return r.layout.placement(tenant, shardSize)
}

// Identity returns a string that identifies an ingester and its disk. It consists of the data
// directory's unique ID, the instance ID and the zone. Each request to an ingester carries the
// expected identity, so that a different ingester at the same address can reject the request.
func (m *Member) Identity() string { return m.StorageID + " of " + m.ID + " in zone " + m.Zone }

// Digest returns a hash of the ring's information about where samples are stored. A querier detects
// that its ring is outdated by comparing its digest with the digests of the ingesters.
//
// The hash covers:
//   - which ingesters may hold samples,
//   - which ingesters have lost data,
//   - which time ranges must be read from the bucket because an ingester has left.
//
// Heartbeats and most state changes do not affect the digest. An ingester restart changes it, so
// that queriers can notice early that the ingester's disk was restored from a snapshot.
func (r *Ring) Digest() uint64 { return r.digest }

func digestOf(entries []Entry) uint64 {
	h := fnv.New64a()
	var buf []byte
	for i := range entries {
		e := &entries[i]
		m, floor := &e.Member, e.Member.Floor
		if e.Forgotten != nil {
			floor = e.Forgotten.Floor
		}
		holds := m.Has(RoleIngester) && m.HoldsData()
		if !holds && e.LostBefore() == 0 && floor == 0 {
			continue
		}

		buf = append(buf[:0], m.ID...)
		buf = binary.AppendVarint(append(buf, 0), floor)
		buf = binary.AppendVarint(buf, e.LostBefore())
		if m.SoftLoss {
			buf = append(buf, 1)
		}
		if holds {
			buf = binary.AppendVarint(append(append(buf, m.Identity()...), m.RunID...), int64(m.Ordinal))
		}
		h.Write(buf)
	}
	return mix(h.Sum64())
}

const (
	// defaultReplicationFactor is the number of replicas of each series in a cluster if none is
	// configured. A single node always stores one replica.
	defaultReplicationFactor = 3
	maxReplicationFactor     = 9
	defaultHeartbeatTimeout  = 30 * time.Second
	// defaultOutOfOrderWindow matches the default of the per-tenant out-of-order window.
	defaultOutOfOrderWindow = 3 * time.Hour
)

// Config holds the ring settings.
type Config struct {
	// ReplicationFactor is the number of replicas of each series. 0 means 3 in a cluster and 1 on a
	// single node.
	ReplicationFactor int `yaml:"replication_factor"`
	// HeartbeatTimeout is the time without a heartbeat after which a member is considered dead.
	// Writes do not wait for this timeout, because they detect a dead ingester by its connection.
	HeartbeatTimeout time.Duration `yaml:"heartbeat_timeout"`
	// OutOfOrderTimeWindow is the largest out-of-order time window of any tenant. The application sets
	// it, not the operator. 0 means 3 hours.
	OutOfOrderTimeWindow time.Duration `yaml:"-"`
}

// RegisterFlags registers the ring flags and sets their defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.IntVar(&c.ReplicationFactor, "ring.replication-factor", 0,
		"Number of ingesters, each in a different zone, that store each series. 0 means 3 in a cluster and 1 on a "+
			"single node.")
	duration.Var(f, &c.HeartbeatTimeout, "ring.heartbeat-timeout", defaultHeartbeatTimeout,
		"Time without a heartbeat after which a ring member is considered dead and its work moves to other members. "+
			"In rings of more than 50 members, a member that still responds to gossip is not considered dead.")
}

// Validate returns an error if a ring setting is out of range.
func (c *Config) Validate() error {
	if c.ReplicationFactor < 0 || c.ReplicationFactor > maxReplicationFactor {
		return fmt.Errorf("ring.replication-factor is %d, must be 0 to %d", c.ReplicationFactor, maxReplicationFactor)
	}
	if c.HeartbeatTimeout < time.Second {
		return fmt.Errorf("ring.heartbeat-timeout is %s, must be 1s or more", duration.Text(c.HeartbeatTimeout))
	}
	return nil
}

// withDefaults returns a copy of c with defaults in place of unset fields.
func (c Config) withDefaults() Config {
	if c.ReplicationFactor <= 0 {
		c.ReplicationFactor = defaultReplicationFactor
	}
	if c.HeartbeatTimeout <= 0 {
		c.HeartbeatTimeout = defaultHeartbeatTimeout
	}
	if c.OutOfOrderTimeWindow <= 0 {
		c.OutOfOrderTimeWindow = defaultOutOfOrderWindow
	}
	return c
}
