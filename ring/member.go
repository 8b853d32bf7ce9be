package ring

import (
	"fmt"
	"slices"
)

// Role is a part that a process plays.
type Role string

// The roles that members announce.
const (
	RoleDistributor  Role = "distributor"
	RoleIngester     Role = "ingester"
	RoleQuerier      Role = "querier"
	RoleStoreGateway Role = "store-gateway"
	RoleCompactor    Role = "compactor"
	RoleRuler        Role = "ruler"
)

// NoOrdinal is the ordinal of an ingester that has claimed none yet, and of members that are no ingesters.
const NoOrdinal = -1

// Member is what an instance announces of itself. Times are milliseconds since the Unix epoch.
type Member struct {
	// ID names the instance over restarts and over new disks.
	ID    string `json:"id"`
	Roles []Role `json:"roles"`
	// Zone is where it runs; "" when zones are not configured, and then the ordinal decides.
	Zone string `json:"zone"`
	// Ordinal is its number among the ingesters of its zone, or NoOrdinal.
	Ordinal int `json:"ordinal"`
	// StorageID names its data directory. Another one under the same ID is a new disk.
	StorageID string `json:"storage_id,omitempty"`
	// Address is where its gRPC listens, host:port; HTTPAddress the same for its pages.
	Address     string `json:"address,omitempty"`
	HTTPAddress string `json:"http_address,omitempty"`
	State       State  `json:"state"`
	// Fresh says that this storage has never been ACTIVE: a Joining member that is Fresh holds nothing.
	Fresh bool `json:"fresh,omitempty"`
	// Unintroduced is set while a Joining ingester has not yet introduced itself to a read quorum.
	// Queriers may not know it, so it cannot vouch for another new ingester.
	Unintroduced bool `json:"unintroduced,omitempty"`
	// Epoch counts its starts, Counter its announcements within one. Together they order its entries.
	Epoch   uint64 `json:"epoch"`
	Counter uint64 `json:"counter"`
	// Heartbeat is when it announced this, by its own clock. It is shown and compared with other clocks, and never
	// decides which of two entries is newer.
	Heartbeat int64 `json:"heartbeat"`
	// Interval is the time until the member's next heartbeat in milliseconds, if the size of the cluster
	// has stretched it. It is 0 if the member uses the configured interval.
	Interval int64 `json:"interval,omitempty"`
	// RunID names the process that announced this, other than any before or after it.
	RunID string `json:"life,omitempty"`
	// SavedCounter is the newest Counter that was on this member's own disk when it announced this. A disk that knows only older
	// ones was set back.
	SavedCounter uint64 `json:"saved,omitempty"`
	// Registered is the first start of this storage. Of two with one ordinal the one that registered first keeps it.
	Registered int64 `json:"registered,omitempty"`
	// ShippedUpTo: of all that it has accepted so far nothing with a timestamp below is outside the bucket.
	ShippedUpTo int64 `json:"shipped_up_to,omitempty"`
	// EvaluatedUpTo: of all rule groups that were this ruler's when it announced this, every slot before is evaluated. 0 says nothing.
	EvaluatedUpTo int64 `json:"evaluated_up_to,omitempty"`
	// LostBefore: of the samples with timestamps below that were accepted under this ID, this disk may lack some that are
	// not in the bucket: it is new, was set back, was replaced for a time, or is damaged. 0 is none.
	LostBefore int64 `json:"lost_before,omitempty"`
	// LostTailOnly says that it lacks no more than what came in the last moment before its machine stopped without writing it.
	LostTailOnly bool `json:"lost_moment,omitempty"`
	// Floor: what earlier lives of this instance accepted with timestamps below is in the bucket, and may be nowhere else.
	// Of one that has Left that is everything. 0 is none.
	Floor   int64  `json:"floor,omitempty"`
	Version string `json:"version,omitempty"`
	// ReplicationFactor is what this member places and reads by, 0 when it does not say. It has to be the same everywhere.
	ReplicationFactor int `json:"replication_factor,omitempty"`

	// BucketID is the identity of the bucket that this member uses, or has to use while another one is in its place; "" when it
	// is not known or does not say.
	BucketID string `json:"bucket_id,omitempty"`

	// Seen is when this process saw the member's entry advance, by its own clock. It is not gossiped. Of an entry
	// seen for the first time it is the heartbeat, when that is not in the future.
	Seen int64 `json:"-"`
	// Reachable is true if the cluster is large and this process' failure detector reports the member
	// as alive. It is not gossiped.
	Reachable bool `json:"-"`
}

// heartbeatLag bounds, in milliseconds, how long the member may have run after its last known
// heartbeat in addition to the heartbeat timeout. Gossip can lose heartbeats in a large cluster,
// so it allows for three intervals.
func (m *Member) heartbeatLag() int64 { return 3 * m.Interval }

// Has reports whether the member plays a role.
func (m *Member) Has(role Role) bool { return slices.Contains(m.Roles, role) }

// Writable reports whether the member takes new samples, by its own word.
func (m *Member) Writable() bool { return m.State == Active && m.Ordinal >= 0 }

// HoldsData reports whether the member may hold samples that exist nowhere else. It is false before a storage was first ACTIVE,
// and after it has shipped everything and left.
func (m *Member) HoldsData() bool {
	switch m.State {
	case Left:
		return false
	case Joining:
		return !m.Fresh
	default:
		return true
	}
}

// State is what a member says of itself. No other member can change it.
type State uint8

// The states of a member, in the order of its life. Only Active members are given new series.
const (
	// Joining is starting: it replays its log, or waits for an ordinal. It takes no writes.
	Joining State = iota
	// Active takes writes and answers queries.
	Active
	// ReadOnly is draining: it refuses writes and answers queries.
	ReadOnly
	// Leaving is on its way out and answers queries until everything that it holds is in the bucket.
	Leaving
	// Left is gone, and all that it had is in the bucket. Its entry stays for its floor.
	Left
	// Unknown is a state of a newer version: it is given nothing, and may hold data.
	Unknown
)

// stateNames are indexed by State.
var stateNames = [...]string{"JOINING", "ACTIVE", "READ_ONLY", "LEAVING", "LEFT", "UNKNOWN"}

// String returns the state as pages and gossip spell it.
func (s State) String() string {
	if int(s) < len(stateNames) {
		return stateNames[s]
	}
	return fmt.Sprintf("STATE(%d)", uint8(s))
}

// MarshalText implements encoding.TextMarshaler.
func (s State) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler. A name that this version does not know becomes Unknown: members of
// a newer version are no reason to drop an entry.
func (s *State) UnmarshalText(text []byte) error {
	*s = Unknown
	for i, name := range stateNames {
		if name == string(text) {
			*s = State(i)
		}
	}
	return nil
}
