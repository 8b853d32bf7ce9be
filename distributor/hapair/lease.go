// Package hapair decides which replica of a Prometheus HA pair has its samples stored. One ingester
// per zone runs a Voter, which leases ranges of sample time, called terms, to the replicas. A
// distributor's Tracker stores a sample only if a majority of voters has leased its timestamp to
// its replica.
//
// A voter never leases the same time twice, and any two majorities share a voter. The stored
// samples of two replicas therefore never interleave, and trackers can cache votes without
// invalidation. A replica gets only the time in which it has samples, so another replica can fill
// the holes. See docs/concepts/ha-leases.md.
//
// Timestamps of type int64 are in milliseconds since the Unix epoch.
package hapair

import (
	"math"
	"time"
)

// Durations in milliseconds of sample time.
const (
	// lease is how far a term extends beyond the newest claimed sample.
	lease = 10_000
	// gap is the minimum distance between the terms of two replicas. It absorbs the difference
	// between their clocks, so that a counter does not decrease at a failover.
	gap = 5_000
	// reach is how far a term can extend beyond the voter's clock.
	reach = lease + gap
	// unsavedGrowth is how far the last term can grow without a disk write. After a restart, the voter
	// must assume that it did.
	unsavedGrowth = 15_000
	// maxHoleAge is the age after which a hole is unlikely to be filled.
	maxHoleAge = int64(pairRetention / time.Millisecond)
)

const (
	// noFloor is the floor of a voter that may lease any time.
	noFloor = math.MinInt64
	// maxTerms limits the history of a pair, and thereby the number of replica names in it.
	maxTerms = 128
	// maxHoles limits the holes between two terms of one replica. The terms that fill them must fit into
	// the history too. It allows one outage every 2 minutes during the 2 hours that a standby can buffer.
	maxHoles = 60
	// maxChanges limits the recorded election times.
	maxChanges = 32
	// maxHistoryBytes limits the total length of these names. Names of up to 64 bytes never reach it.
	maxHistoryBytes = maxTerms * 64
	// reservedTermsBytes is charged for the terms of every pair, so that a failover rarely needs more memory. It
	// holds 16 terms with usual names. Reserving the longest history would leave room for too few pairs.
	reservedTermsBytes = 2 << 10
	// MaxNameBytes limits the length of cluster and replica names, which voters keep in memory.
	MaxNameBytes = 512
)

// Source identifies one replica of one of a tenant's HA pairs.
type Source struct{ Cluster, Replica string }

// term is the sample time [From, Until] that a voter has leased to a replica.
type term struct {
	Replica string `json:"replica"`
	From    int64  `json:"from"`
	Until   int64  `json:"until"`
}

// termsBytes returns the memory that is charged for a list of terms.
func termsBytes(terms []term) int64 {
	const bytesPerTerm = 2 * 32 // A slice may have twice the capacity that it needs.
	bytes := 0
	for _, t := range terms {
		bytes += bytesPerTerm + len(t.Replica)
	}
	return int64(max(bytes, reservedTermsBytes))
}

// claim requests a lease that covers the samples of a replica.
type claim struct {
	Source

	Tenant string
	Runs   []run // sorted
	// Elected is true if the voters have just disagreed and the replica has won (see
	// winsSplitVote). The voters in the minority then switch without waiting for the timeout.
	Elected bool
}

// vote is a voter's response to a claim.
type vote struct {
	// Terms is sorted by time. The slice is shared and must not be modified.
	Terms []term `json:"terms,omitempty"`
	// Floor is the timestamp up to which the voter will lease no further time.
	Floor int64 `json:"floor"`
	// TooManyClusters and TenantDeleted are the reasons for which a voter does not track a pair.
	TooManyClusters bool `json:"too_many_clusters,omitempty"`
	TenantDeleted   bool `json:"tenant_deleted,omitempty"`
}

// leader returns the replica of the last term, or "" if there is no term.
func (v *vote) leader() string {
	if len(v.Terms) == 0 {
		return ""
	}
	return v.Terms[len(v.Terms)-1].Replica
}
