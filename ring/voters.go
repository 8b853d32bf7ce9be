package ring

// Voters returns the ingesters that elect the leaders of Prometheus HA pairs: in each of the first RF
// zones, the ingester with the lowest ordinal. A decision requires Ring.Quorum of them.
//
// The choice is designed to change rarely, because a new voter does not know the earlier decisions.
// Scaling adds and removes the highest ordinals. A voter that restarts, drains or is unreachable
// remains a voter until its disk is released.
func (r *Ring) Voters() []Member {
	var voters []Member
	lastZone := ""
	for i := range r.layout.ingesters {
		m := &r.layout.ingesters[i]
		if m.Ordinal < 0 || !m.HoldsData() {
			continue
		}
		if zone := zoneOf(r.cfg, m); zone != lastZone && len(voters) < r.RF() {
			voters, lastZone = append(voters, *m), zone
		}
	}
	return voters
}
