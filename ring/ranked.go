package ring

import (
	"cmp"
	"slices"
)

// RankedOwners assigns a key to up to n of the candidates, in order of preference. It uses the same hash as
// Ring.Owner. A zone gets a second owner only after every zone has one. RankedOwners reorders candidates.
func RankedOwners(candidates []Member, key string, n int) []Member {
	hash := hashString(key)
	slices.SortFunc(candidates, func(a, b Member) int {
		return cmp.Compare(mix(hash^hashString(b.ID)), mix(hash^hashString(a.ID)))
	})
	var owners, others []Member
	for _, m := range candidates {
		if !slices.ContainsFunc(owners, func(owner Member) bool { return owner.Zone == m.Zone }) {
			owners = append(owners, m)
		} else if len(others) < n {
			others = append(others, m)
		}
	}
	return append(owners, others...)[:min(n, len(candidates))]
}
