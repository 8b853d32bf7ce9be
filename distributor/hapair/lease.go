// Package hapair decides which replica of a Prometheus HA pair has its samples stored. One ingester
// per zone runs a Voter, which leases ranges of sample time, called terms, to the replicas. A
// distributor's Tracker stores a sample only if a majority of voters has leased its timestamp to
// its replica.
//
// A voter never leases the same time twice, and any two majorities share a voter. The stored
// samples of two replicas therefore never interleave, and trackers can cache votes without
// invalidation. See docs/decisions/0041-ingesters-lease-sample-time-to-ha-replicas.md.
//
// Timestamps of type int64 are in milliseconds since the Unix epoch.
package hapair

import (
	"math"
	"slices"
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
)

const (
	// noFloor is the floor of a voter that may lease any time.
	noFloor = math.MinInt64
	// maxTerms limits the history of a pair, and thereby the number of replica names in it.
	maxTerms = 16
	// maxHistoryBytes limits the total length of these names. Names of up to 128 bytes never reach it.
	maxHistoryBytes = maxTerms * 128
	// maxTermsBytes is the memory of the longest list of terms.
	maxTermsBytes = 2*maxTerms*32 + maxHistoryBytes
	// MaxNameBytes limits the length of cluster and replica names, which voters keep in memory.
	MaxNameBytes = 512
)

// Limits provides the per-tenant limits for HA pairs.
type Limits interface {
	HAFailoverTimeout(tenantID string) time.Duration
	MaxHAClusters(tenantID string) int
}

// Source identifies one replica of one of a tenant's HA pairs.
type Source struct{ Cluster, Replica string }

// term is the sample time [From, Until] that a voter has leased to a replica.
type term struct {
	Replica string `json:"replica"`
	From    int64  `json:"from"`
	Until   int64  `json:"until"`
}

// claim requests a lease that covers the sample timestamp Time.
type claim struct {
	Source

	Tenant string
	Time   int64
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

// history is a voter's record of one pair. Its methods are pure and never modify Terms in place.
type history struct {
	Terms []term `json:"terms"`
	// Renewed is the time at which the last term began or grew.
	Renewed time.Time `json:"renewed"`
	// Elected is the time at which the current leader got its first term.
	Elected time.Time `json:"elected"`
	// Changes holds the election times of the most recent leaders, oldest first. It is not saved.
	Changes []time.Time `json:"-"`
	// Idle is true if the end of the last term is exact on disk. The term of an active pair grows
	// without a disk write.
	Idle bool `json:"idle,omitempty"`
}

// last returns the last term, or the zero value if there is none.
func (h history) last() term {
	if len(h.Terms) == 0 {
		return term{}
	}
	return h.Terms[len(h.Terms)-1]
}

// apply returns the history after a claim. It leases no time up to floor.
func (h history) apply(c claim, now time.Time, floor int64, timeout time.Duration) history {
	// A sample from the future counts as current, so that it cannot block a failover.
	until := min(c.Time, now.UnixMilli()) + lease
	last := h.last()
	if last.Replica == c.Replica {
		return h.extend(until, now, floor)
	}

	from := floor + 1
	if len(h.Terms) > 0 {
		leaderFailed := now.Sub(h.Renewed) >= timeout && c.Time >= last.Until+gap
		if !leaderFailed && !c.Elected {
			return h
		}
		from = max(from, last.Until+gap)
	}
	if c.Elected {
		// The old term usually ends after the claimed time. A minimal term still stops its growth.
		until = max(until, from)
	}
	if until < from || until > now.UnixMilli()+reach {
		return h
	}
	return history{
		Terms: appendTerm(h.Terms, term{c.Replica, from, until}), Renewed: now,
		Elected: now, Changes: appendBounded(h.Changes, now),
	}
}

// extend returns the history in which the leader holds the time up to until. It leases no time up
// to floor.
func (h history) extend(until int64, now time.Time, floor int64) history {
	last := h.last()
	switch {
	case until <= max(last.Until, floor):
		return h
	case last.Until < floor:
		h.Terms = appendTerm(h.Terms, term{last.Replica, floor + 1, until})
	default:
		h.Terms = slices.Clone(h.Terms)
		h.Terms[len(h.Terms)-1].Until = until
	}
	h.Renewed, h.Idle = now, false
	return h
}

// appendTerm returns a new slice that ends with t. It omits the oldest terms that exceed maxTerms or
// maxHistoryBytes.
func appendTerm(terms []term, t term) []term {
	from, bytes := len(terms), len(t.Replica)
	for ; from > 0; from-- {
		if bytes += len(terms[from-1].Replica); bytes > maxHistoryBytes {
			break
		}
	}
	return appendBounded(terms[from:], t)
}

// appendBounded returns a new slice with the last maxTerms elements of s followed by e.
func appendBounded[E any](s []E, e E) []E {
	return append(slices.Clip(s[max(0, len(s)+1-maxTerms):]), e)
}
