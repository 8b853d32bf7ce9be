package protocolmodel

import (
	"fmt"
	"time"

	"github.com/duramendb/duramen/ring"
)

// setQuorums takes the zones and the quorums of v from package ring. All ingesters run, which is the worst case.
func (m *model) setQuorums(v *view) {
	rec := v.Next()
	var entries []ring.Entry
	for i := range rec.Disks {
		d := &rec.Disks[i]
		d.Unproven = false // The history has only the latest start of a disk. See observeResponses instead.
		if !m.enforces(readSkipsRetiredZone) {
			d.Retired = 0
		}
		entries = append(entries, ring.MemberEntry(ring.Member{
			ID: d.Instance, StorageID: d.StorageID, Roles: []ring.Role{ring.RoleIngester}, State: ring.Active,
			Reachable: true,
		}))
	}

	r := ring.New(ring.Config{}, rec, entries, time.Time{})
	for _, zone := range r.ReadZones() {
		var disks set
		for _, member := range zone.Members {
			disks.add(indexOf(member.StorageID))
		}
		if zone.Gap == "" {
			v.readZones = append(v.readZones, disks)
		}
	}

	v.replicas, v.writeQuorum = r.RF(), r.Quorum()
	switch m.disabled {
	case readNeedsMajority:
		v.readQuorum, _ = r.ReadQuorum()
	case readCountsExtraZones:
		_, v.readQuorum = rec.ReadQuorum(0)
	default:
		_, v.readQuorum = r.ReadQuorum()
	}
}

// observeResponses records the responses without the sample that a querier can get in state s.
func (m *model) observeResponses(s *state) {
	if !s.sample.acknowledged {
		return
	}
	for d := range len(m.zones) {
		i, missedAt := &s.ingesters[d], &s.sample.missedAt[d]
		if i.servesProven() && !i.hasSample && !missedAt.by(i.epoch) {
			*missedAt = i.epoch
		}
	}
}

// quorumLacksSample is rule 1. It reports whether enough zones can count for a query with record e without
// returning the sample.
func (m *model) quorumLacksSample(s *state, e epoch) bool {
	highestAccepted := e
	if !m.enforces(readChecksEpoch) {
		highestAccepted = s.record.latest
	}
	var missed set
	for d := range maxDisks {
		if s.sample.missedAt[d].by(highestAccepted) {
			missed.add(d)
		}
	}

	v, zones := m.view(s, e), 0
	for _, disks := range v.readZones {
		if missed.hasAll(disks) || missed&disks != 0 && !m.enforces(readNeedsWholeZone) {
			zones++
		}
	}
	return zones >= v.readQuorum
}

// partialRead describes a query that lacks the sample and has no warning. It returns "" if no such
// query exists.
func (m *model) partialRead(s *state) string {
	if m.isSingleNode(s) {
		return m.partialLocalRead(s)
	}
	if e := m.partialReadEpoch(s); e != 0 {
		return fmt.Sprintf("a query with epoch %d lacks the sample and has no warning", e)
	}
	return ""
}

// partialReadEpoch returns the first epoch with which a query can be silently partial, or 0.
func (m *model) partialReadEpoch(s *state) epoch {
	r := &s.record
	for e := r.opened; e.by(r.latest); e++ {
		if r.floor.by(e) || r.lostRange.by(e) {
			break // The query reads the sample from the bucket, or has a warning.
		}
		if m.quorumLacksSample(s, e) {
			return e
		}
	}
	return 0
}
