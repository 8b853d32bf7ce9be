// Package zoneproof decides whether one zone has all samples that a quorum of zones would return for a query. It
// has no clocks, goroutines or I/O, and test/protocolmodel checks it. See docs/concepts/cluster-reads.md#the-proof.
package zoneproof

import (
	"math"
	"slices"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring"
)

// Response is the response of one ingester to a Plan call.
type Response struct {
	Zone     string
	Ingester ring.Member
	Held     ingesterapi.Coverage
}

// StillHolds reports whether a Select response of the same ingester has all samples of the sums in r. A reopened
// TSDB may have lost samples that it had not synced, although two other zones have acknowledged them.
func (r Response) StillHolds(selected ingesterapi.Coverage) bool { return selected.Life == r.Held.Life }

// Round holds the responses of all ingesters that may hold the tenant, in a quorum of zones. The calls must have
// been sent after the query began, for a time range that includes each selector.
type Round []Response

// KnownFrom returns the first interval from which all sums are known. It returns math.MaxInt64 if r has no sums.
func (r Round) KnownFrom() int64 {
	from, hasSums := int64(math.MinInt64), false
	for i := range r {
		if sums := r[i].Held.Sums; sums != nil {
			from, hasSums = max(from, sums.From), true
		}
	}
	if !hasSums {
		return math.MaxInt64
	}
	return from
}

// Outcome is the result of Prove.
type Outcome int

const (
	// Undecided means that the zones differ. A write may be in flight, so another round can succeed.
	Undecided Outcome = iota
	// Impossible means that an ingester does not know its sums for the time range.
	Impossible
	// Proven means that the first zone has all samples.
	Proven
)

// Prove checks whether zones[0] has all samples in [mint, maxt] of the other zones. All rounds must be from these
// zones. After a proof, it returns the ingesters to read. Their responses must pass Response.StillHolds.
//
// A TSDB only gains samples, and each round follows the start of the query. The equal sums can therefore come from
// different rounds, which helps if one zone commits each write a little later than another.
func Prove(rounds []Round, zones []string, mint, maxt int64) (sources []Response, _ Outcome) {
	first, last := ingesterapi.StoredInterval(mint), ingesterapi.StoredInterval(maxt)
	if len(rounds) > 0 {
		first = max(first, rounds[0].firstNeeded())
	}

	for _, round := range rounds {
		want, known := round.total(zones[0], first, last)
		matches := true
		for _, zone := range zones[1:] {
			matches = matches && slices.ContainsFunc(rounds, func(other Round) bool {
				total, ok := other.total(zone, first, last)
				known = known && ok
				return total == want
			})
		}
		if !known {
			return nil, Impossible
		}
		if matches {
			return round.holders(zones[0]), Proven
		}
	}
	return nil, Undecided
}

// firstNeeded returns the first interval for which an ingester would return samples. The query reads all older
// samples from the bucket.
func (r Round) firstNeeded() int64 {
	first := int64(math.MaxInt64)
	for i := range r {
		for _, counts := range r[i].Held.Stored {
			first = min(first, counts.From)
		}
	}
	return first
}

// total adds the sums of a zone's ingesters for the intervals from first to last.
func (r Round) total(zone string, first, last int64) (total uint64, known bool) {
	for i := range r {
		held := &r[i].Held
		hasNoSamples := held.Stored != nil && len(held.Stored) == 0
		if r[i].Zone != zone || held.Sums == nil && hasNoSamples {
			continue
		}
		if held.Sums == nil {
			return 0, false
		}
		sum, known := held.Sums.Total(first, last)
		if !known {
			return 0, false
		}
		total += sum
	}
	return total, true
}

// holders returns the responses of the zone's ingesters that have a TSDB for the tenant.
func (r Round) holders(zone string) (holders []Response) {
	for i := range r {
		if r[i].Zone == zone && r[i].Held.Sums != nil {
			holders = append(holders, r[i])
		}
	}
	return holders
}
