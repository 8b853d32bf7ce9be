package ring

import "slices"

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
