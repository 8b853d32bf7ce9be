// Package ring computes series placement and quorums. It determines which ingesters store a series, and
// which ingesters a query must read.
//
// A [Table] holds one gossiped [Entry] per instance, and [Merge] combines entries in any order with the
// same result. [New] builds an immutable [Ring] from the entries and the membership record, which package
// ring/record defines together with its terms. Writers use [Ring.Placement] and
// [QuorumOutcome], and readers use [Ring.ReadZones]. Series are hashed into partitions. Rendezvous
// hashing assigns each partition to one ingester per zone, based on the ingester's ordinal, its
// number within the zone.
//
// The package uses no goroutines, network, disk or clock, so tests can simulate hundreds of
// members. Callers pass in the current time. Package ring/gossip exchanges the entries between
// processes.
package ring

import (
	"cmp"
	"flag"
	"fmt"
	"slices"
	"time"

	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/ring/record"
)

// Ring is one process's snapshot of the cluster members. It is immutable and safe for concurrent
// use.
type Ring struct {
	cfg       Config // has the replication factor of the record
	now       time.Time
	record    *record.Record
	members   []Member // sorted by ID
	layout    *layout
	readZones []Zone
}

// New builds a ring from a membership record, which is nil if none is known, and the entries of the
// members. It takes about as long as sorting the entries, because replica sets are computed on first use.
func New(cfg Config, rec *record.Record, entries []Entry, now time.Time) *Ring {
	return build(cfg.withDefaults(), rec, entries, now, nil)
}

// Next is like New, with the configuration of r. It reuses the mapping from series to ingesters
// unless the Version changes.
func (r *Ring) Next(rec *record.Record, entries []Entry, now time.Time) *Ring {
	return build(r.cfg, rec, entries, now, r.layout)
}

func build(cfg Config, rec *record.Record, entries []Entry, now time.Time, last *layout) *Ring {
	if rec == nil {
		rec = &record.Record{Factor: cfg.ReplicationFactor}
	}
	cfg.ReplicationFactor = rec.WriteFactor()

	r := &Ring{cfg: cfg, now: now, record: rec}
	r.members = r.combine(entries)
	r.readZones = r.computeReadZones()
	r.layout = newLayout(cfg, rec, r.members)
	if last != nil && last.version == r.layout.version {
		kept := *last // Keep the cached replica sets, but use the latest announcements.
		kept.ingesters = r.layout.ingesters
		r.layout = &kept
	}
	return r
}

// Version returns a hash of the assignment of series to ingesters. Two rings with the same version
// send every series to the same ingesters, and their Ingesters methods return the same order.
// A fence changes the version, but heartbeats do not.
func (r *Ring) Version() uint64 { return r.layout.version }

// RF returns the replication factor of new samples.
func (r *Ring) RF() int { return r.cfg.ReplicationFactor }

// Quorum returns the number of replicas that must store a sample before the write is acknowledged.
func (r *Ring) Quorum() int { return r.cfg.quorum() }

func (c Config) quorum() int { return record.Majority(c.ReplicationFactor) }

// Config returns the ring's configuration with defaults applied.
func (r *Ring) Config() Config { return r.cfg }

// All returns all members, including dead members and members that have left, sorted by ID. The slice
// must not be modified.
func (r *Ring) All() []Member { return r.members }

// Get returns the member with the given instance ID, or false if it is unknown.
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

// Recipients returns the members that could receive a request for one of the roles, or for any role
// if roles is empty. The result includes unreachable members, because they can return at any time.
//
// It omits members that have left or were removed from the ring. It includes a LEAVING member only
// if that member is an ingester, which may still hold samples that are not in the bucket.
func (r *Ring) Recipients(roles ...Role) []Member {
	var members []Member
	for _, m := range r.members {
		gone := m.State == Left || m.State == Leaving && !m.Has(RoleIngester)
		if !gone && (len(roles) == 0 || slices.ContainsFunc(roles, m.Has)) {
			members = append(members, m)
		}
	}
	return members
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

const (
	// defaultReplicationFactor is the number of replicas of each series in a cluster if none is
	// configured. A single node always stores one replica.
	defaultReplicationFactor = 3
	defaultHeartbeatTimeout  = 30 * time.Second
)

// Config holds the ring settings.
type Config struct {
	// ReplicationFactor is the number of replicas of each series. 0 means 3 in a cluster and 1 on a
	// single node.
	ReplicationFactor int `yaml:"replication_factor"`
	// HeartbeatTimeout is the time without a heartbeat after which a member is considered dead.
	// Writes do not wait for this timeout, because they detect a dead ingester by its connection.
	HeartbeatTimeout time.Duration `yaml:"heartbeat_timeout"`
}

// RegisterFlags registers the ring flags and sets their defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.IntVar(&c.ReplicationFactor, "ring.replication-factor", 0,
		"Number of ingesters, each in a different zone, that store each series. 0 means 3 in a cluster and 1 on a "+
			"single node. An existing cluster keeps its factor until POST /ring/replication-factor changes it.")
	duration.Var(f, &c.HeartbeatTimeout, "ring.heartbeat-timeout", defaultHeartbeatTimeout,
		"Time without a heartbeat after which a ring member is considered dead and its work moves to other members. "+
			"In rings of more than 50 members, a member that still responds to gossip is not considered dead.")
}

// Validate returns an error if a ring setting is out of range.
func (c *Config) Validate() error {
	if c.ReplicationFactor < 0 || c.ReplicationFactor > record.MaxFactor {
		return fmt.Errorf("ring.replication-factor is %d, must be 0 to %d", c.ReplicationFactor, record.MaxFactor)
	}
	if c.HeartbeatTimeout < time.Second {
		return fmt.Errorf("ring.heartbeat-timeout is %s, must be 1s or more", duration.Text(c.HeartbeatTimeout))
	}
	return nil
}

// withDefaults returns a copy of c with defaults in place of unset fields.
func (c Config) withDefaults() Config {
	c.ReplicationFactor = c.ClusterFactor()
	if c.HeartbeatTimeout <= 0 {
		c.HeartbeatTimeout = defaultHeartbeatTimeout
	}
	return c
}

// ClusterFactor returns the configured replication factor of a cluster member.
func (c Config) ClusterFactor() int { return cmp.Or(c.ReplicationFactor, defaultReplicationFactor) }
