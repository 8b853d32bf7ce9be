// Package ring owns what a cluster agrees on: who its members are, which ingesters hold a series, which of them must
// answer a query, and when a member may be forgotten. It is pure: it refuses goroutines, sockets, disks and clocks, so
// that hundreds of members fit in a test, and whoever calls it passes the time in. Read ring/docs/placement.md next,
// and ring/gossip for the part that talks to other processes.
package ring

import (
	"cmp"
	"encoding/binary"
	"flag"
	"fmt"
	"hash/fnv"
	"slices"
	"time"

	"github.com/duramendb/duramen/internal/duration"
)

// Ring is the cluster as one process sees it at one moment. It never changes and is safe for concurrent use.
type Ring struct {
	cfg     Config
	now     time.Time
	entries []Entry
	members []Member // of all entries that are members, by ID
	// forgotten holds the IDs of the tombstones, in order.
	forgotten []string
	layout    *layout
	digest    uint64
}

// New computes the ring of a table's entries. It costs no more than sorting them: replica sets are computed when they
// are first asked for.
func New(cfg Config, entries []Entry, now time.Time) *Ring {
	return build(cfg.withDefaults(), entries, now, nil)
}

// Next is New for a table that has changed since r, with the same settings. Replica sets are kept when the placement is
// the same, which it is for all changes but those of members, states, zones and addresses.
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
		}
	}
	r.layout = newLayout(cfg, r.members)
	if last != nil && last.version == r.layout.version {
		kept := *last // with the members' newest words
		kept.ingesters = r.layout.ingesters
		r.layout = &kept
	}
	return r
}

// Version names the placement: rings with equal versions place every series alike and number their ingesters alike.
// Heartbeats do not change it.
func (r *Ring) Version() uint64 { return r.layout.version }

// RF is the number of copies of each series.
func (r *Ring) RF() int { return r.cfg.ReplicationFactor }

// Quorum is the number of copies without which a write is not acknowledged.
func (r *Ring) Quorum() int { return r.cfg.quorum() }

func (c Config) quorum() int { return c.ReplicationFactor/2 + 1 }

// Config returns the settings with their defaults filled in.
func (r *Ring) Config() Config { return r.cfg }

// Entries returns every entry, by ID. It must not be changed.
func (r *Ring) Entries() []Entry { return r.entries }

// Forgotten returns the IDs of the forgotten members, in order. The slice must not be modified.
func (r *Ring) Forgotten() []string { return r.forgotten }

// Get returns the member of an ID.
func (r *Ring) Get(id string) (Member, bool) {
	i, ok := slices.BinarySearchFunc(r.members, id, func(m Member, id string) int { return cmp.Compare(m.ID, id) })
	if !ok {
		return Member{}, false
	}
	return r.members[i], true
}

// Members returns the members of a role that can take requests now: ACTIVE or READ_ONLY, and alive.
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

// Alive reports whether the member has a fresh heartbeat or is reachable.
func (r *Ring) Alive(m Member, now time.Time) bool {
	return m.State != Left && m.Reachable || r.HeartbeatFresh(m, now)
}

// HeartbeatFresh reports whether the member has not left and its entry advanced within the heartbeat
// timeout, by the clock of this process.
func (r *Ring) HeartbeatFresh(m Member, now time.Time) bool {
	return m.State != Left && m.Seen >= now.Add(-r.cfg.HeartbeatTimeout).UnixMilli()
}

// Owner returns the one usable member of a role that a key belongs to, or false when there is none. Another member's
// coming takes only the keys that it gets.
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

// Ingesters returns all ingesters that have not left, by zone, ordinal and ID. The index of one is its slot, which is
// the same for all rings of one version. It must not be changed.
func (r *Ring) Ingesters() []Member { return r.layout.ingesters }

// Placement returns where the series of a tenant go. shard is the number of ingesters that share them, over as many zones
// as there are copies; 0 is all.
func (r *Ring) Placement(tenant string, shardSize int) *Placement {
	return r.layout.placement(tenant, shardSize)
}

// Identity names the samples that an ingester may hold, by storage, instance ID and zone. A request carries the identity that
// it is meant for, so that another ingester at the same address refuses it.
func (m *Member) Identity() string { return m.StorageID + " of " + m.ID + " in zone " + m.Zone }

// Digest names what the ring knows of where samples are: the ingesters that may hold some which are nowhere else, what
// their disks may lack, and the floors of earlier ones. Heartbeats and most changes of state leave it as it is. A restart
// changes it: only then do readers notice a disk that was set back, before its owner does.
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
		if !holds && m.LostBefore == 0 && floor == 0 {
			continue
		}
		buf = append(buf[:0], m.ID...)
		buf = binary.AppendVarint(append(buf, 0), floor)
		buf = binary.AppendVarint(buf, m.LostBefore)
		if m.LostTailOnly {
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
	// defaultReplicationFactor is that of a cluster; a process alone keeps one copy and has no ring.
	defaultReplicationFactor = 3
	maxReplicationFactor     = 9
	defaultHeartbeatTimeout  = 30 * time.Second
	// defaultOutOfOrderWindow is the default of the limit of the same name.
	defaultOutOfOrderWindow = 3 * time.Hour
)

// Config holds what an operator may set about the ring.
type Config struct {
	// ReplicationFactor is the number of copies of each series. 0 is 3 in a cluster and 1 alone.
	ReplicationFactor int `yaml:"replication_factor"`
	// HeartbeatTimeout is the silence after which a member is taken for dead. Writes are not held up by that: they
	// notice a dead member by its connection.
	HeartbeatTimeout time.Duration `yaml:"heartbeat_timeout"`
	// OutOfOrderWindow is the largest such window of any tenant: how much older than another sample one may be that is
	// accepted after it. It is wiring; 0 is 3 h.
	OutOfOrderWindow time.Duration `yaml:"-"`
}

// RegisterFlags registers the settings and their defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.IntVar(&c.ReplicationFactor, "ring.replication-factor", 0,
		"Number of ingesters, each in another zone, that keep a copy of each series. 0 is 3 in a cluster and 1 in a "+
			"process alone.")
	duration.Var(f, &c.HeartbeatTimeout, "ring.heartbeat-timeout", defaultHeartbeatTimeout,
		"Silence after which a member counts as dead: it gets no work that another one can do. An ingester keeps its "+
			"place, because it may hold samples that are nowhere else. With more than 50 members, a member is also alive "+
			"while it responds to gossip probes.")
}

// Validate reports what is wrong with the settings.
func (c *Config) Validate() error {
	if c.ReplicationFactor < 0 || c.ReplicationFactor > maxReplicationFactor {
		return fmt.Errorf("ring.replication-factor is %d, must be 0 to %d", c.ReplicationFactor, maxReplicationFactor)
	}
	if c.HeartbeatTimeout < time.Second {
		return fmt.Errorf("ring.heartbeat-timeout is %s, must be 1s or more", duration.Text(c.HeartbeatTimeout))
	}
	return nil
}

// withDefaults fills what was left out.
func (c Config) withDefaults() Config {
	if c.ReplicationFactor <= 0 {
		c.ReplicationFactor = defaultReplicationFactor
	}
	if c.HeartbeatTimeout <= 0 {
		c.HeartbeatTimeout = defaultHeartbeatTimeout
	}
	if c.OutOfOrderWindow <= 0 {
		c.OutOfOrderWindow = defaultOutOfOrderWindow
	}
	return c
}
