package replication

import (
	"slices"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// tsdbEpoch detects that an ingester has reopened a tenant's TSDB. Reopening invalidates the cached
// series references (numeric IDs that replace the labels) for that ingester. The ingester signals
// this by reporting a new number, the epoch.
type tsdbEpoch struct {
	epoch uint64 // as reported by the member; 0 if unknown
	short uint32 // number of epoch changes, across all members that have had this number
	run   uint32 // the run of the member that reported epoch
	// failedIn is the placement epoch in which the last subrequest to the member failed, or 0 if
	// that subrequest succeeded. Failures are recorded per tenant, so that one tenant's errors do
	// not cause the replica to be skipped for other tenants.
	failedIn uint32
}

// accepts reports whether the ingester's numeric series ID that is cached in r is still valid. The
// ID becomes invalid when the ingester reopens the tenant's TSDB.
func (e *tsdbEpoch) accepts(r *replica) bool {
	return r.ref != 0 && r.shortTSDBEpoch == e.short && e.epoch != 0
}

// tsdbEpochOf returns the last known epoch of the tenant's TSDB on ingester m. An epoch is a number
// that changes when the TSDB is reopened, which invalidates cached series IDs. The epoch is 0 if
// the ingester has not responded since it joined or restarted. The caller must hold t.mu.
func (t *seriesCache) tsdbEpochOf(m *member) tsdbEpoch {
	if m == nil || int(m.number) >= len(t.tsdbEpochs) {
		return tsdbEpoch{}
	}
	known := t.tsdbEpochs[m.number]
	if known.run != m.run {
		known.epoch = 0
	}
	return known
}

// stateOf returns the record that tracks which incarnation of the tenant's TSDB is open on ingester
// m. It creates the record if necessary. The caller must hold the write lock of t.
func (t *seriesCache) stateOf(m *member) *tsdbEpoch {
	for int(m.number) >= len(t.tsdbEpochs) {
		t.tsdbEpochs = append(t.tsdbEpochs, tsdbEpoch{})
		t.charge(tsdbEpochBytes)
	}
	return &t.tsdbEpochs[m.number]
}

// setFailedIn records whether the write s to an ingester failed, so that the tenant's later writes
// can skip a failing ingester. Pass 0 as placementEpoch if the write succeeded. If it failed, pass
// the version number of the series-to-ingester mapping that the write used. The failure is ignored
// once that mapping changes.
func (t *seriesCache) setFailedIn(s *subrequest, placementEpoch uint32) {
	if s.tsdbEpoch.failedIn == placementEpoch {
		return
	}
	s.tsdbEpoch.failedIn = placementEpoch
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.closed {
		t.stateOf(s.to).failedIn = placementEpoch
	}
}

// updateRefs updates the cache of series references from an ingester's response to a write. A
// reference is a numeric ID that is sent in place of a series' labels. updateRefs stores new
// references and clears any that the ingester did not recognize. If the ingester has reopened its
// TSDB, all of its older references become invalid.
func (t *seriesCache) updateRefs(s *subrequest, res *ingesterapi.PushResult) {
	unchanged := !s.needsRefs && len(res.Stale) == 0 && res.TSDBEpoch == s.tsdbEpoch.epoch
	if res.TSDBEpoch == 0 || unchanged {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed || t.epoch != s.push.cacheEpoch {
		return
	}

	known := t.stateOf(s.to)
	sameRun := known.run == s.to.run
	switch {
	case known.run > s.to.run:
		return // The member has left or restarted since.
	case sameRun && known.epoch == res.TSDBEpoch:
	case sameRun && known.short != s.tsdbEpoch.short:
		return // Another response has reported a newer epoch since.
	default:
		*known = tsdbEpoch{epoch: res.TSDBEpoch, short: known.short + 1, run: s.to.run}
		t.restarts.Add(1)
	}

	stale := res.Stale
	for j := range s.batch.Series {
		sent, ref := s.batch.Series[j].Ref, uint64(0)
		switch {
		case len(stale) > 0 && stale[0] == j:
			stale = stale[1:]
		case sent == 0 && len(res.Refs) == len(s.batch.Series):
			ref = res.Refs[j]
		default:
			continue
		}
		_, replicas := t.find(s.push.handles[s.push.tracker.items[s.items[j]].series])
		for k := range replicas {
			if at := &replicas[k]; at.member == s.to.number && (sent == 0 || at.ref == sent) {
				at.ref, at.shortTSDBEpoch = ref, known.short
			}
		}
	}
}

// dropCreated removes the entries that a failed write added to the Replicator's series cache. They
// could never be used, because a caller receives the IDs of new entries only if the write succeeds.
// Without this cleanup, each retry would leak more entries.
func (p *push) dropCreated() {
	if len(p.created) == 0 {
		return
	}
	t := p.cache
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, h := range p.created {
		if e, _ := t.find(h); e != nil && t.epoch == p.cacheEpoch {
			t.drop(h.entryIndex())
		}
	}
}

// dropRejected removes rejected series from the Replicator's series cache, unless an ingester has
// stored them. It also clears their cached IDs in res.Refs.
//
// Otherwise, series over the tenant's limit would take up cache memory. Later requests would also
// send IDs that no ingester knows, and would have to be resent with labels.
func (p *push) dropRejected(res *ingesterapi.PushResult) {
	if len(res.Rejected) == 0 || len(p.labeled) == 0 {
		return
	}
	t := p.cache
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range res.Rejected {
		series := res.Rejected[i].Series
		h := p.handles[series]
		e, replicas := t.find(h)
		held := slices.ContainsFunc(replicas, func(r replica) bool { return r.ref != 0 })
		if e != nil && !held && t.epoch == p.cacheEpoch {
			t.drop(h.entryIndex())
			res.Refs[series] = 0
		}
	}
}
