package replication

import (
	"time"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

const (
	// fullSubrequest is the size in bytes at which the batch for one ingester is full, so that
	// further series go into another subrequest. It is small relative to the limit for in-flight
	// bytes, but large enough for the overhead of a request to be negligible. The encoded batch is
	// smaller, and stays below ingesterapi.MaxSectionBytes.
	fullSubrequest = 4 << 20
	// maxPooledFloats is the capacity, in floats or series, above which a subrequest is not
	// returned to the pool.
	maxPooledFloats = 16 << 10
	// Memory in bytes that one series and one float sample use in a subrequest.
	seriesBytes, floatBytes = 52, 32
)

// subrequest is the part of a push that is sent to one ingester. Its batch shares no slices with
// the caller's batch, because a subrequest to a slow ingester outlives the call of Push.
type subrequest struct {
	push      *push
	to        *member
	batch     ingesterapi.Batch
	items     []int32   // indexes of tracker items: one per series of batch, in order, then one per metadata entry
	tsdbEpoch tsdbEpoch // the TSDB that the references in batch belong to
	hasLabels bool      // true if any series is sent with labels
	needsRefs bool      // true if such a series has a cache entry that needs the member's reference
	bytes     int64

	inflight bool // true while the subrequest awaits a response
	attempts int
	retryAt  time.Time // time of the next attempt after a failure
	err      error
	// previous has earlier samples of the first series, and waiting waits for this response. Both may be nil.
	previous, waiting *subrequest

	done func(*ingesterapi.PushResult, error) // s.handleResponse, bound once to avoid an allocation per send
}

// subrequestFor returns the subrequest that collects the series to be sent to one ingester. It
// starts a new subrequest if there is none or the current one is full. The "number" argument is the
// ingester's index in the ring snapshot.
func (p *push) subrequestFor(number uint32) *subrequest {
	if s := p.filling[number]; s != nil && s.bytes < fullSubrequest {
		return s
	}

	s, _ := p.r.subrequests.Get().(*subrequest)
	if s == nil {
		s = &subrequest{}
		s.done = s.handleResponse
	}

	s.push, s.to = p, p.placement.snapshot.members[number]
	s.tsdbEpoch = p.tsdbs[number]
	s.batch.TSDBEpoch, s.batch.InOrderOnly = s.tsdbEpoch.epoch, p.b.InOrderOnly
	s.batch.HasOrigins = p.b.HasOrigins
	s.batch.LastDeletion = p.sentDeletion
	s.batch.RecordEpoch = p.placement.snapshot.ring.Epoch()
	p.filling[number] = s
	p.subrequests = append(p.subrequests, s)
	return s
}

// add copies the samples of one series from batch b into s, a request to one ingester. If ref is
// nonzero, the request identifies the series by that numeric ID. Otherwise it carries the series'
// labels. This is a hot path.
func (s *subrequest) add(i int32, it *item, b *ingesterapi.Batch, ref uint64) {
	lset := labels.EmptyLabels()
	// The item locates the series' samples in b, and i is the item's index in the quorum tracker.
	s.items = append(s.items, i)
	s.bytes += seriesBytes + floatBytes*int64(it.floatsEnd-it.floats)
	if ref == 0 {
		lset = b.Series[it.series].Labels
		s.hasLabels = true
		s.needsRefs = s.needsRefs || s.push.handles[it.series] != 0
		s.bytes += int64(lset.ByteSize())
	}
	for n := it.histograms; n < it.histogramsEnd; n++ {
		s.bytes += int64(b.Histograms[n].Bytes())
	}
	for n := it.exemplars; n < it.exemplarsEnd; n++ {
		s.bytes += floatBytes + int64(b.Exemplars[n].Labels.ByteSize())
	}

	s.batch.Add(ref, lset, b.Floats[it.floats:it.floatsEnd], b.Histograms[it.histograms:it.histogramsEnd],
		b.Exemplars[it.exemplars:it.exemplarsEnd])
}

// send sends one ingester's share of a write to that ingester. The caller must not hold a lock.
// s.batch must not be modified until handleResponse is called.
func (s *subrequest) send() {
	s.to.sends.Inc()
	if err := s.admit(); err != nil {
		s.handleResponse(nil, unavailable(err))
		return
	}
	if s.previous != nil {
		s.transmitInOrder()
		return
	}
	s.transmit()
}

func (s *subrequest) transmit() { s.to.peer.Send(s.push.ctx, s.push.tenantID, &s.batch, s.done) }

// admit counts s as in flight until handleResponse. It returns an error if s must not be sent now.
func (s *subrequest) admit() error {
	r, p := s.push.r, s.push
	limit, own := r.cfg.MaxInflightBytes, &p.cache.inflight
	total, memberBytes, tenantBytes := r.inflight.Add(s.bytes), s.to.inflight.Add(s.bytes), own.Add(s.bytes)
	if tenantBytes-s.bytes >= r.tenantShare() {
		return errInflight
	}

	// The backlog of another tenant does not show that a member is slow for this tenant.
	var ignored int64
	if heavy := r.heavy.Load(); tenantBytes > limit/4 {
		r.heavy.Store(own)
	} else if heavy != nil && heavy != own {
		ignored = heavy.Load()
	}
	// If more than half of the remaining limit is used, skip members that have more in-flight bytes
	// than the average until they catch up. A stalled member must not fill the share of a tenant either.
	average := total / int64(len(p.placement.snapshot.numbers))
	fillsLimit := total-ignored > (limit-ignored)/2 && memberBytes > average
	fillsShare := tenantBytes > r.tenantShare()/2 && memberBytes*int64(len(p.placement.ring.Ingesters())) > 2*total
	if memberBytes > s.bytes && (fillsLimit || fillsShare) {
		return errBehind
	}
	return nil
}

// tenantShare returns the in-flight bytes at which a tenant may send no further subrequest.
func (r *Replicator) tenantShare() int64 { return r.cfg.MaxInflightBytes / 8 * 5 }

// handleResponse processes one ingester's response to a write, or the error if the write failed. It
// validates the response, caches the series IDs that the ingester returned, and records the outcome
// for the client's write request.
func (s *subrequest) handleResponse(res *ingesterapi.PushResult, err error) {
	p, r := s.push, s.push.r
	r.inflight.Add(-s.bytes)
	s.to.inflight.Add(-s.bytes)
	p.cache.inflight.Add(-s.bytes)

	if err == nil {
		if err = res.Check(&s.batch); err != nil {
			r.metrics.unaccounted.Inc()
			err = unavailable(err)
		}
	}

	if err == nil {
		p.cache.updateRefs(s, res)
		p.cache.setFailedIn(s, 0)
	} else {
		s.to.fails.Inc()
		if !permanent(err) {
			p.cache.setFailedIn(s, p.placement.epoch)
		}
	}

	p.mu.Lock()
	waiting := s.waiting
	s.inflight, s.waiting = false, nil
	if p.ended {
		r.metrics.countLate(res, err)
		s.release()
	} else {
		p.recordResponse(s, res, err)
	}
	p.mu.Unlock()
	if waiting != nil {
		go waiting.resume(err) // The peer must not be called from its own callback.
	}
	p.unref()
}

// release recycles s, the part of a write request that goes to one ingester. The caller must not
// use s afterwards.
func (s *subrequest) release() {
	r := s.push.r
	if cap(s.batch.Floats) > maxPooledFloats || cap(s.batch.Series) > maxPooledFloats {
		return
	}
	if !s.hasLabels {
		s.batch.Series = s.batch.Series[:0] // The series hold no labels, so Reset does not need to clear them.
	}
	s.batch.Reset()
	*s = subrequest{batch: s.batch, items: s.items[:0], done: s.done}
	r.subrequests.Put(s)
}

const (
	// prefetchBlock is the number of series whose cache entries are prefetched together to hide
	// memory latency.
	prefetchBlock = 16
	// maxItemFloats, maxItemHistograms and maxItemExemplars limit how much data of one series is
	// routed as a unit (an item). A larger series is split into several items, so that the size of
	// a request to an ingester stays bounded.
	maxItemFloats     = 16 << 10
	maxItemHistograms = 64
	maxItemExemplars  = 4 << 10
)

// labeledSeries identifies a series of a write that is sent with its full labels. Labels are needed
// if the distributor has not cached the numeric ID that normally replaces them.
type labeledSeries struct {
	series    int32
	partition uint16
}

// route splits the batch into one subrequest per ingester, so that each series goes to all of its
// replicas.
//
// A series may carry a cached numeric ID instead of its labels. If that ID is unknown or a replica
// needs the labels, route skips the series and reports the ID as stale. The distributor then
// resends the series with labels.
func (p *push) route() error {
	r := p.r
	v := r.snapshot()
	p.placement = p.cache.placementFor(v, r.shards.ShardSize(p.tenantID))

	if n := len(v.members); len(p.filling) < n {
		p.filling = append(p.filling, make([]*subrequest, n-len(p.filling))...)
	}

	p.routeKnown()
	if len(p.unplaced)+len(p.labeled) > 0 {
		for i := range p.labeled {
			l := &p.labeled[i]
			l.partition = p.placement.ring.Partition(labels.StableHash(p.b.Series[l.series].Labels))
		}
		if err := p.updateCache(); err != nil {
			return err
		}
		if err := p.routeLabeled(); err != nil {
			return err
		}
	}

	return p.routeMetadata()
}

// routeKnown is the fast path for assigning the series of a write to ingesters. It handles the
// series whose ingesters are already in the series cache, and takes only the cache's read lock. It
// sets all other series aside for slower handling.
func (p *push) routeKnown() {
	t := p.cache
	t.mu.RLock()
	defer t.mu.RUnlock()
	p.cacheEpoch = t.epoch
	p.tsdbs = p.tsdbs[:0]
	for _, m := range p.placement.snapshot.members {
		p.tsdbs = append(p.tsdbs, t.tsdbEpochOf(m))
	}

	known := p.b.TSDBEpoch == t.epoch
	series := p.b.Series
	for from := 0; from < len(series); from += prefetchBlock {
		to := min(from+prefetchBlock, len(series))
		for i := from; i < to; i++ {
			h := handle(series[i].Ref)
			p.handles = append(p.handles, h)
			p.prefetched += t.prefetch(h)
		}
		for i := int32(from); i < int32(to); i++ {
			if series[i].Ref == 0 {
				// The series was sent with labels instead of a reference.
				p.labeled = append(p.labeled, labeledSeries{series: i})
				continue
			}
			var e *entry
			var replicas []replica
			if known {
				e, replicas = t.find(p.handles[i])
			}
			switch {
			case e == nil:
				// The reference is unknown, so the series must be resent with labels.
				p.tracker.stale = append(p.tracker.stale, i)
			case e.placementEpoch != p.placement.epoch:
				// The ring has changed, so the ingesters of the series must be recomputed.
				p.unplaced = append(p.unplaced, i)
			default:
				if e.seen.Load() != p.minute {
					e.seen.Store(p.minute)
				}
				p.addByRef(i, replicas[:e.replicas])
			}
		}
	}
}

// updateCache updates the cache that maps each series to its ingesters. It reassigns the series of
// this push that are affected by a ring change, and adds new series if there is room. It is the
// slow path of routing, because it takes the cache's write lock.
func (p *push) updateCache() error {
	t := p.cache
	t.mu.Lock()
	defer t.mu.Unlock()
	if rf := p.placement.snapshot.ring.RF(); rf > t.rf { // The entries have no room for more replicas.
		t.reset()
		t.rf = rf
	}
	if t.epoch != p.cacheEpoch {
		return errReroute // The cache was reset, so the handles may belong to other series by now.
	}
	for _, i := range p.unplaced {
		e, replicas := t.find(p.handles[i])
		if e == nil { // Evicted since routeKnown.
			p.tracker.stale = append(p.tracker.stale, i)
			continue
		}
		if err := t.placeEntry(e, replicas, p.placement); err != nil {
			return err
		}
		e.seen.Store(p.minute)
		p.addByRef(i, replicas[:e.replicas])
	}
	for _, l := range p.labeled {
		h := p.entryFor(l)
		if t.epoch != p.cacheEpoch {
			return errReroute
		}
		p.handles[l.series] = h
		if e, replicas := t.find(h); e != nil {
			if err := t.placeEntry(e, replicas, p.placement); err != nil {
				return err
			}
		}
	}
	return nil
}

// entryFor adds a series that arrived with labels to the Replicator's series cache. It returns the
// ID of the cache entry, or 0 if the cache is full. The caller must hold the cache's write lock.
func (p *push) entryFor(l labeledSeries) handle {
	t := p.cache
	// If the distributor is resending a series that is already cached, reuse its entry.
	if previous := &p.b.Previous; previous.TSDBEpoch == t.epoch && len(previous.Refs) == len(p.b.Series) {
		h := handle(previous.Refs[l.series])
		if e, _ := t.find(h); e != nil {
			e.seen.Store(p.minute)
			return h
		}
	}
	h := t.add(l.partition, p.minute)
	if h != 0 {
		p.created = append(p.created, h)
	}
	return h
}

// routeLabeled adds each series that carries its full labels to the requests for the ingesters that
// store it. It does not handle series that carry only a reference (a cached numeric ID).
func (p *push) routeLabeled() error {
	var numbers [maxReplicas]uint32
	var replicas [maxReplicas]replica
	for _, l := range p.labeled {
		found, err := p.placement.replicas(numbers[:0], l.partition)
		if err != nil {
			return err
		}
		for k, number := range found {
			replicas[k].member = number
		}
		// Send the labels to all replicas, even if a reference is cached. That reference may be
		// outdated, and the distributor resends a series only once.
		p.add(l.series, replicas[:len(found)], 0)
	}
	return nil
}

// addByRef adds series i to the outgoing request for each ingester that stores it. The series is
// identified by the numeric ID (reference) that each ingester assigned to it, instead of by its
// labels. If any of these IDs is not cached, addByRef falls back to addWithMissingRefs. This is a
// hot path.
func (p *push) addByRef(i int32, replicas []replica) {
	for k := range replicas {
		if at := &replicas[k]; !p.tsdbs[at.member].accepts(at) {
			p.addWithMissingRefs(i, replicas)
			return
		}
	}
	p.add(i, replicas, 0)
}

// addWithMissingRefs routes a series that came without labels, when its reference (the numeric ID
// that replaces the labels) is unknown for at least one of its ingesters.
//
// Normally it marks the series to be resent with labels. If those ingesters are all down and the
// remaining ones form a quorum, it routes the series to the remaining ones instead.
func (p *push) addWithMissingRefs(i int32, replicas []replica) {
	var usable [maxReplicas]replica
	n := 0
	for k := range replicas {
		at := &replicas[k]
		switch tsdb := &p.tsdbs[at.member]; {
		case tsdb.accepts(at):
			usable[n] = *at
			n++
		case tsdb.failedIn == p.placement.epoch:
			// A replica that is down never returns a reference, so every request would have to be
			// resent with labels. Skip it for this series, but still send it a subrequest, which
			// may be empty. Once a subrequest succeeds, the replica is no longer skipped.
			p.subrequestFor(at.member)
		default:
			p.tracker.stale = append(p.tracker.stale, i)
			return
		}
	}
	if n < p.placement.snapshot.ring.Quorum() {
		p.tracker.stale = append(p.tracker.stale, i)
		return
	}
	p.add(i, usable[:n], uint8(len(replicas)-n))
}

// add appends the samples of series i to the outgoing request for each ingester in the replicas
// slice. The "skipped" argument is the number of ingesters that the caller left out of the slice
// because they are failing.
func (p *push) add(i int32, replicas []replica, skipped uint8) {
	s := &p.b.Series[i]
	f, h, x := p.b.Start(int(i))
	it := item{
		series: i, replicas: uint8(len(replicas)) + skipped, failed: skipped, skipsReplica: skipped > 0,
		floatsEnd: int32(f), histogramsEnd: int32(h), exemplarsEnd: int32(x),
	}

	// A series with very many samples is split into several parts.
	for first := true; first || int(it.floatsEnd) < s.FloatsEnd || int(it.histogramsEnd) < s.HistogramsEnd ||
		int(it.exemplarsEnd) < s.ExemplarsEnd; first = false {
		it.floats, it.histograms, it.exemplars = it.floatsEnd, it.histogramsEnd, it.exemplarsEnd
		it.floatsEnd = min(int32(s.FloatsEnd), it.floats+maxItemFloats)
		it.histogramsEnd = min(int32(s.HistogramsEnd), it.histograms+maxItemHistograms)
		it.exemplarsEnd = min(int32(s.ExemplarsEnd), it.exemplars+maxItemExemplars)

		n := int32(len(p.tracker.items))
		p.tracker.items = append(p.tracker.items, it)
		for k := range replicas {
			// If the ingester's numeric ID for the series is cached, it is sent in place of the
			// labels.
			if first {
				p.subrequestFor(replicas[k].member).add(n, &it, p.b, replicas[k].ref)
			} else {
				p.continuationFor(replicas[k].member).add(n, &it, p.b, replicas[k].ref)
			}
		}
	}
}

// routeMetadata adds the metadata of each metric family to the outgoing ingester requests. A hash
// of the family name selects the ingesters. They are in different zones, so a query that reads a
// quorum of zones finds the metadata. Delivery of metadata is best effort.
func (p *push) routeMetadata() error {
	if len(p.b.Metadata) == 0 {
		return nil
	}
	var numbers [maxReplicas]uint32
	for m := range p.b.Metadata {
		meta := p.b.Metadata[m]
		found, err := p.placement.replicas(numbers[:0], p.placement.ring.Partition(hashOf(meta.Family)))
		if err != nil {
			return err
		}

		i := int32(len(p.tracker.items))
		p.tracker.items = append(p.tracker.items, item{series: ^int32(m), replicas: uint8(len(found))})
		for _, n := range found {
			s := p.subrequestFor(n)
			s.items = append(s.items, i)
			s.bytes += int64(seriesBytes + len(meta.Family) + len(meta.Help) + len(meta.Unit))
			s.batch.Metadata = append(s.batch.Metadata, meta)
		}
	}
	return nil
}

// hashOf returns the FNV-1a hash of a metric family name. The hash uses no random seed, because all
// distributors must route a family to the same ingesters.
func hashOf(family string) uint64 {
	h := uint64(14695981039346656037)
	for i := range len(family) {
		h = (h ^ uint64(family[i])) * 1099511628211
	}
	return h
}
