// Package resultcache caches the results of range queries and determines which cached steps are
// still valid. A step stays valid until a sample that it read changes, so entries never expire by
// age.
//
// The caller looks up a [Result] in the [Cache], and passes a fingerprint of the currently stored
// data ([Content]) to [Result.Outdated]. It evaluates the outdated steps, and combines them with
// the cached steps by calling [Result.Join]. The package does not evaluate queries itself.
package resultcache

import (
	"cmp"
	"slices"
)

// Times is a time range in milliseconds since the Unix epoch. Both ends are inclusive.
type Times struct{ Mint, Maxt int64 }

// Part describes one source of samples, such as a block, and the time range that it covers. Parts
// with equal IDs must contain the same samples.
type Part struct {
	Times
	ID uint64
}

// Content holds fingerprints of a tenant's samples over time. Equal fingerprints mean equal
// samples, so comparing two Content values shows which time ranges of a cached result are outdated.
// Each element is a timestamp and the fingerprint that applies from then on. The elements are
// sorted by time.
type Content []change

// change is one step of a timeline that maps sample timestamps to a fingerprint of the data stored
// for them. It holds the timestamp at which a new fingerprint begins, and that fingerprint.
type change struct {
	at int64
	to uint64
}

// NewContent computes a fingerprint of the data that a query reads, so that the result cache can
// detect in which time ranges the data has changed. The "parts" argument lists the sources of
// samples, such as blocks, in any order.
func NewContent(parts []Part) Content {
	// The fingerprint has a value for every timestamp: the sum of the IDs of the sources that cover
	// it.
	all := make(Content, 0, 2*len(parts))
	for _, p := range parts {
		if p.Mint <= p.Maxt {
			all = append(all, change{p.Mint, p.ID}, change{p.Maxt + 1, -p.ID})
		}
	}
	slices.SortFunc(all, func(a, b change) int { return cmp.Compare(a.at, b.at) })

	sum, n := uint64(0), 0
	for i, c := range all {
		sum += c.to
		if i+1 == len(all) || all[i+1].at != c.at {
			all[n] = change{c.at, sum}
			n++
		}
	}
	return all[:n]
}

// fingerprintAt returns a hash that changes whenever the samples stored for timestamp t change. It
// also returns the end of the time range, starting at t, that has the same hash.
func (c Content) fingerprintAt(t int64) (fingerprint uint64, maxt int64) {
	next, found := slices.BinarySearchFunc(c, t, func(c change, t int64) int { return cmp.Compare(c.at, t) })
	if found {
		next++
	}
	if next > 0 {
		fingerprint = c[next-1].to
	}
	if next == len(c) {
		return fingerprint, 1<<63 - 1
	}
	return fingerprint, c[next].at - 1
}

// Changed compares two fingerprints of the stored data, c and other, and returns the sorted time
// ranges in which they differ. It ignores differences outside the given time range.
func (c Content) Changed(other Content, within Times) (changed []Times) {
	for t := within.Mint; t <= within.Maxt; {
		a, maxt := c.fingerprintAt(t)
		b, last := other.fingerprintAt(t)
		last = min(last, maxt, within.Maxt)
		if n := len(changed); a == b {
		} else if n > 0 && changed[n-1].Maxt == t-1 {
			changed[n-1].Maxt = last
		} else {
			changed = append(changed, Times{t, last})
		}
		if last == within.Maxt {
			break
		}
		t = last + 1
	}
	return changed
}
