package ring

import (
	"fmt"
	"slices"

	"github.com/duramendb/duramen/ring/record"
)

// Role is a component that a process runs, such as the ingester or the querier.
type Role string

// The roles that a ring member can announce.
const (
	RoleDistributor  Role = "distributor"
	RoleIngester     Role = "ingester"
	RoleQuerier      Role = "querier"
	RoleStoreGateway Role = "store-gateway"
	RoleCompactor    Role = "compactor"
	RoleRuler        Role = "ruler"
)

// NoOrdinal is the value of Member.Ordinal for a member that has no ordinal, the number that
// determines which series an ingester stores. That applies to members that are not ingesters, and
// to new ingesters that are not in the membership record yet.
const NoOrdinal = -1

// Member is the information that an instance announces about itself in the ring. Times are in
// milliseconds since the Unix epoch.
type Member struct {
	// ID is the instance ID. It stays the same across restarts and disk replacements.
	ID    string `json:"id"`
	Roles []Role `json:"roles"`
	// Zone is the availability zone. If it is empty, the ring derives a virtual zone from the
	// ordinal.
	Zone string `json:"zone"`
	// Ordinal is the ingester's number within its zone, which determines the series that it owns.
	// It may be NoOrdinal.
	Ordinal int `json:"ordinal"`
	// StorageID identifies the data directory. A different StorageID under the same ID means that
	// the disk was replaced.
	StorageID string `json:"storage_id,omitempty"`
	// Address and HTTPAddress are the host:port addresses of the gRPC and HTTP servers.
	Address     string `json:"address,omitempty"`
	HTTPAddress string `json:"http_address,omitempty"`
	State       State  `json:"state"`
	// Fresh is true for an ingester whose disk is not in the membership record. The Ring derives Fresh,
	// Generation and Ordinal from the record.
	Fresh bool `json:"fresh,omitempty"`
	// Generation is record.Disk.Generation of an ingester's disk.
	Generation uint64 `json:"-"`
	// Report is the evidence of an ingester for changes of the membership record.
	Report record.Report `json:"report,omitzero"`
	// Epoch increases with each start of the instance, and Counter with each announcement within an
	// epoch. Together they order the instance's entries. They are unrelated to the record's epoch.
	Epoch   uint64 `json:"epoch"`
	Counter uint64 `json:"counter"`
	// Heartbeat is the time of this announcement by the member's own clock. It is displayed and
	// compared with other clocks, but is not used to order entries.
	Heartbeat int64 `json:"heartbeat"`
	// Interval is the time until the member's next heartbeat in milliseconds, if a large cluster
	// uses a longer interval than the configured one. It is 0 otherwise.
	Interval int64 `json:"interval,omitempty"`
	// RunID identifies the process that made this announcement. It changes at every start.
	RunID string `json:"life,omitempty"`
	// Registered is the time of the first start with this data directory.
	Registered int64 `json:"registered,omitempty"`
	// ShippedUpTo is the ingester's upload progress. Every sample that it has accepted so far with
	// an earlier timestamp is in the bucket.
	ShippedUpTo int64 `json:"shipped_up_to,omitempty"`
	// EvaluatedUpTo is the ruler's progress. All evaluations before this time are complete for the
	// rule groups that the ruler owned at the announcement. 0 means unknown.
	EvaluatedUpTo int64 `json:"evaluated_up_to,omitempty"`
	// LeasedUntil is a timestamp after which this instance has leased no sample time to a replica of
	// an HA pair. It is 0 if the instance has never voted. See Ring.Voters.
	LeasedUntil int64 `json:"leased_until,omitempty"`
	// Version is the member's release. It is only displayed.
	Version string `json:"version,omitempty"`

	// Seen is the local time at which this process last received a newer entry of the member. For
	// the first entry of a member, it is the entry's Heartbeat, capped at the current time. It is
	// not gossiped.
	Seen int64 `json:"-"`
	// Reachable is true if the cluster is large and this process' failure detector reports the member
	// as alive. It is not gossiped.
	Reachable bool `json:"-"`
}

// heartbeatLag returns how far the last known heartbeat of m may lag behind the last one that m
// sent, in milliseconds. In a large cluster gossip can lose heartbeats, so the result is three
// heartbeat intervals. In a small cluster, m.Interval is not set and the result is 0.
func (m *Member) heartbeatLag() int64 { return 3 * m.Interval }

// Has reports whether the member runs the given role.
func (m *Member) Has(role Role) bool { return slices.Contains(m.Roles, role) }

// Writable reports whether the member's ring entry shows that it accepts new samples. It does not
// check that the member is reachable.
func (m *Member) Writable() bool { return m.State == Active && m.Ordinal >= 0 }

// HoldsData reports whether an ingester may hold samples that are not in the bucket, which is the case
// while its disk is in the membership record.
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

// State is the lifecycle state that a member announces.
type State uint8

// The member states, in lifecycle order. Only Active members receive writes.
const (
	// Joining means that the member is starting, for example replaying its WAL or waiting for other
	// ingesters. It accepts no writes.
	Joining State = iota
	// Active means that the member accepts writes and serves queries.
	Active
	// ReadOnly means that the member is draining. It rejects writes and serves queries.
	ReadOnly
	// Leaving means that the member is being removed. If an ingester runs, it serves queries until
	// all of its samples are in the bucket.
	Leaving
	// Left means that the member is gone and all of its samples are in the bucket.
	Left
	// Unknown stands for a state that only a newer version knows. Such a member receives no writes
	// and may hold samples.
	Unknown
)

// stateNames holds the name of each State, indexed by its value.
var stateNames = [...]string{"JOINING", "ACTIVE", "READ_ONLY", "LEAVING", "LEFT", "UNKNOWN"}

// String returns the name of the state as it appears in gossip and in the HTTP API.
func (s State) String() string {
	if int(s) < len(stateNames) {
		return stateNames[s]
	}
	return fmt.Sprintf("STATE(%d)", uint8(s))
}

// MarshalText implements encoding.TextMarshaler.
func (s State) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler. It decodes an unrecognized name as Unknown, so
// that the entries of members with a newer version are not dropped.
func (s *State) UnmarshalText(text []byte) error {
	*s = Unknown
	for i, name := range stateNames {
		if name == string(text) {
			*s = State(i)
		}
	}
	return nil
}
